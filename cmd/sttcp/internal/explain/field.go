package explain

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"sttcp/proxy/streams/compare"
)

const minUnique = 6 // a value of this many bytes is unlikely to occur by chance

// differenceLocation is a span in its exchange.
type differenceLocation struct {
	diffRange
	*exchange
	earlier []diffRange // the preceding differences in the exchange
}

func (l differenceLocation) value(side int) []byte { return l.text[side][l.begin[side]:l.end[side]] }

// values returns both values, without the punctuation that may surround a name.
func (l differenceLocation) values() [2]string {
	return [2]string{strings.Trim(string(l.value(0)), "./"), strings.Trim(string(l.value(1)), "./")}
}

// core returns the parts of both values that differ, as whole runs of letters and digits: 17 and 18 of /jobs/17 and /jobs/18.
func (l differenceLocation) core() [2][]byte {
	a, b := l.value(0), l.value(1)
	begin := compare.CommonPrefix(a, b)
	for begin > 0 && isAlphanumeric(a[begin-1]) {
		begin--
	}
	cut := 0
	for n := 1; n < min(len(a), len(b))-begin && a[len(a)-n] == b[len(b)-n]; n++ {
		if !isAlphanumeric(a[len(a)-n]) {
			cut = n
		}
	}
	return [2][]byte{a[begin : len(a)-cut], b[begin : len(b)-cut]}
}

// line returns the primary's line up to the value, as far as that line belongs to the exchange.
func (l differenceLocation) line() []byte {
	return lastLine(l.text[0][min(l.from, l.begin[0]):l.begin[0]])
}

// header returns the lower-case name of the HTTP header in which the place lies, or "".
func (l differenceLocation) header() string {
	return strings.ToLower(compare.HeaderAt(l.text[0], l.begin[0]))
}

// places returns the differences of an exchange. It stops after limit places.
func (e *exchange) places(masks []*regexp.Regexp, limit int) (all []differenceLocation) {
	var earlier []diffRange
	for s := range e.spans(masks) {
		if len(all) >= limit {
			break
		}
		all = append(all, differenceLocation{s, e, earlier})
		earlier = append(earlier, s)
	}
	return all
}

// differingField is one kind of difference: a value that differs at the same place of several exchanges.
type differingField struct {
	places []differenceLocation
	mask   *regexp.Regexp // covers all places; nil if no narrow mask does, or if the service already has one
	// equalValue, if not nil, is a value that was equal on both servers and that every candidate mask would hide. The field then has no
	// mask.
	equalValue []byte
	reasonedVerdict
}

func (f *differingField) all(holds func(differenceLocation) bool) bool {
	return !slices.ContainsFunc(f.places, func(p differenceLocation) bool { return !holds(p) })
}

// isConstant reports whether each server sent the same value at all places.
func (f *differingField) isConstant() bool {
	return f.all(func(p differenceLocation) bool { return p.values() == f.places[0].values() })
}

// fields returns the assessed fields of all exchanges, in the order of their first occurrence.
func (t *Trial) fields() (fields []*differingField) {
	var places []differenceLocation
	masks := t.masks()
	slices.SortStableFunc(t.exchanges, func(a, b *exchange) int { return a.event - b.event })
	for _, e := range t.exchanges {
		places = append(places, e.places(masks, maxSpans-len(places))...)
		if len(places) >= maxSpans && !e.isEqualUnder(masks) {
			t.Doubt(tooManyDifferences)
		}
	}
	byKey := map[string]*differingField{}
	for _, p := range places {
		p.differences = append(p.differences, textRange{p.begin[0], p.end[0]})
		key := fmt.Sprint(p.class, p.label())
		if byKey[key] == nil {
			byKey[key] = &differingField{}
			fields = append(fields, byKey[key])
		}
		byKey[key].places = append(byKey[key].places, p)
	}
	for _, f := range fields {
		f.mask, f.equalValue = t.findMask(f)
		f.reasonedVerdict = t.assess(f)
	}
	return fields
}
