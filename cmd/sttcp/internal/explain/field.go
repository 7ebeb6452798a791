package explain

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"sttcp/proxy/streams/compare"
)

const minUnique = 6 // bytes from which a value does not occur by chance

// place is a span in its exchange.
type place struct {
	span
	*exchange
	earlier []span // of the exchange
}

func (p place) value(side int) []byte { return p.text[side][p.begin[side]:p.end[side]] }

// values returns both values, without the punctuation that may surround a name.
func (p place) values() [2]string {
	return [2]string{strings.Trim(string(p.value(0)), "./"), strings.Trim(string(p.value(1)), "./")}
}

// core returns the parts of both values that differ, as whole runs of letters and digits: 17 and 18 of /jobs/17 and /jobs/18.
func (p place) core() [2][]byte {
	a, b := p.value(0), p.value(1)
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
func (p place) line() []byte { return lastLine(p.text[0][min(p.from, p.begin[0]):p.begin[0]]) }

// header returns the lower-case name of the HTTP header in which the place lies, or "".
func (p place) header() string { return strings.ToLower(compare.HeaderAt(p.text[0], p.begin[0])) }

// places returns the differences of an exchange. It stops after limit places.
func (e *exchange) places(masks []*regexp.Regexp, limit int) (all []place) {
	var earlier []span
	for s := range e.spans(masks) {
		if len(all) >= limit {
			break
		}
		all = append(all, place{s, e, earlier})
		earlier = append(earlier, s)
	}
	return all
}

// field is one kind of difference: a value that differs at the same place of several exchanges.
type field struct {
	places []place
	mask   *regexp.Regexp // covers all places; nil if no narrow mask does, or if the service has one already
	judgement
}

func (f *field) all(holds func(place) bool) bool {
	return !slices.ContainsFunc(f.places, func(p place) bool { return !holds(p) })
}

// isConstant reports whether each server has sent the same value at all places.
func (f *field) isConstant() bool {
	return f.all(func(p place) bool { return p.values() == f.places[0].values() })
}

// fields returns the judged fields of all exchanges, in the order of their first occurrence.
func (t *Trial) fields() (fields []*field) {
	var places []place
	masks := t.masks()
	slices.SortStableFunc(t.exchanges, func(a, b *exchange) int { return a.event - b.event })
	for _, e := range t.exchanges {
		places = append(places, e.places(masks, maxSpans-len(places))...)
		if len(places) >= maxSpans && !e.isEqualUnder(masks) {
			t.Doubt(tooManyDifferences)
		}
	}
	byKey := map[string]*field{}
	for _, p := range places {
		key := fmt.Sprint(p.class, p.label())
		if byKey[key] == nil {
			byKey[key] = &field{}
			fields = append(fields, byKey[key])
		}
		byKey[key].places = append(byKey[key].places, p)
	}
	for _, f := range fields {
		f.mask = f.findMask()
		f.judgement = t.assess(f)
	}
	return fields
}
