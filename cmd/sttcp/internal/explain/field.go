package explain

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"sttcp/proxy/compare"
)

const (
	maxFields = 200
	minUnique = 6 // bytes from which a value does not occur by chance
)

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

// line returns the primary's line up to the value.
func (p place) line() []byte { return lastLine(p.text[0][:p.begin[0]]) }

// header returns the lower-case name of the HTTP header in which the place lies, or "".
func (p place) header() string { return strings.ToLower(compare.HeaderAt(p.text[0], p.begin[0])) }

// isAboutServer reports whether the place lies where servers describe themselves, and not a client's data: in a greeting that the
// client has answered, or in certain HTTP headers.
func (p place) isAboutServer() bool {
	return p.isGreeting && len(p.conn.sent) > 0 || serverHeader.MatchString(p.header())
}

var (
	serverHeader = regexp.MustCompile(`serve|via|host|node|backend|instance|request|trace|correlation|time|^age$`)
	hostLabel    = regexp.MustCompile(`(?i)(?:@|\b(?:host|server|served.by|node)(?:[_-]?name)?\W+)\z`)
	domainName   = prefix(`[\w-]+\.(?:[\w-]+\.)+[a-z]{2,}\z|[\w-]+\.(?:com|net|org|lan|local|localdomain|internal|example|test)\z`)
	number       = prefix(numberPattern + `\z`)
)

// mayBeHostName reports whether the values look like the servers' names. A program may choose another random name at its next start.
func (p place) mayBeHostName() bool {
	isChosen := func(name string) bool { return name != "" && isLetter(name[0]) && !isRandom(name) }
	names := p.values()
	hasEvidence := p.isAboutServer() || hostLabel.Match(p.line()) || domainName.MatchString(names[0])
	return p.class == wordValue && isChosen(names[0]) && isChosen(names[1]) && hasEvidence
}

// isRandom reports whether digits, small letters and capitals alternate more often than they do in names.
func isRandom(value string) bool {
	const kindBits, maxChanges = 0x60, 4 // these bits of ASCII tell the three kinds apart
	changes := 0
	for i := 1; i < len(value); i++ {
		if isAlphanumeric(value[i-1]) && isAlphanumeric(value[i]) && value[i-1]&kindBits != value[i]&kindBits {
			changes++
		}
	}
	return changes > maxChanges
}

// isTime reports whether both values are times: as a date, or as a number that is the current time.
func (p place) isTime() bool {
	isCurrentAt := func(side int) bool {
		if p.class == binaryValue {
			return isBinaryTime(p.value(side), p.at)
		}
		n, err := strconv.ParseFloat(string(p.value(side)), 64)
		return err == nil && isCurrent(n, p.at)
	}
	return p.class == timeValue || isCurrentAt(0) && isCurrentAt(1)
}

// isCurrent reports whether a number is the time since 1970, in seconds or down to nanoseconds, within a day of now.
func isCurrent(n float64, now time.Time) bool {
	return slices.ContainsFunc([]float64{1, 1e3, 1e6, 1e9}, func(perSecond float64) bool {
		return now.Sub(time.Unix(int64(n/perSecond), 0)).Abs() < 24*time.Hour
	})
}

func isBinaryTime(value []byte, now time.Time) bool {
	return slices.ContainsFunc([]binary.ByteOrder{binary.BigEndian, binary.LittleEndian}, func(order binary.ByteOrder) bool {
		return len(value) == 4 && isCurrent(float64(order.Uint32(value)), now) || len(value) == 8 && isCurrent(float64(order.Uint64(value)), now)
	})
}

// widen adds the bytes of a binary value that are equal today: those of a time, or a number's leading zeros. It stops at floor.
func (p place) widen(floor [2]int) place {
	for _, size := range []int{8, 4} {
		for back := range min(size-len(p.value(0)), p.begin[0]-floor[0]) + 1 {
			wide := p
			wide.begin = advance(p.begin, -back)
			wide.end = advance(wide.begin, size)
			if wide.end[0]-p.end[0] <= p.agreeing(p.end) && wide.isTime() {
				return wide
			}
		}
	}
	for len(p.value(0)) < 4 && p.begin[0] > floor[0] && p.text[0][p.begin[0]-1] == 0 {
		p.begin = advance(p.begin, -1)
	}
	return p
}

// clocks returns the current times within equal text. Two clocks that show whole seconds mostly agree, but not always, so they need a
// mask too. Only minutes and seconds are searched, because the time zone is unknown.
func (e *exchange) clocks(equal span) (found []span) {
	before := e.text[0][:equal.end[0]]
	from := min(max(equal.begin[0], e.from), len(before))
	for _, moment := range []time.Time{e.at, e.at.Add(-time.Second)} {
		for _, shown := range []string{moment.Format(":04:05"), strconv.FormatInt(moment.Unix(), 10)} {
			n := bytes.Index(head(before[from:], shortResponse), []byte(shown))
			if n < 0 {
				continue
			}
			at := advance(equal.begin, from+n-equal.begin[0])
			s, isValue := e.timeAt(at, before[equal.begin[0]:at[0]])
			if !isValue {
				s, isValue = e.wordAt(at, before[equal.begin[0]:at[0]])
			}
			p := place{span: s, exchange: e}
			if isValue && p.isTime() && p.header() != "last-modified" && !e.conn.trial.wasSent(p.value(0)) {
				found = append(found, s)
			}
		}
	}
	return found
}

// wasSent reports whether any client has sent a text.
func (t *Trial) wasSent(text []byte) bool {
	return slices.ContainsFunc(t.conns, func(c *Conn) bool { return bytes.Contains(c.sent, text) })
}

// places returns the differences of an exchange, and the clocks that the masks do not cover. It stops after limit places.
func (e *exchange) places(masks []*regexp.Regexp, limit int) (all []place) {
	var earlier []span
	var floor [2]int
	addClocks := func(end [2]int) {
		for _, s := range e.clocks(span{begin: floor, end: end}) {
			if p := (place{s, e, earlier}); !p.isCoveredBy(masks...) {
				all = append(all, p)
			}
		}
	}
	for s := range e.spans(masks) {
		if len(all) >= limit {
			return all
		}
		addClocks(s.begin)
		p := place{s, e, earlier}
		if s.class == binaryValue {
			p = p.widen(floor)
		}
		all = append(all, p)
		earlier = append(earlier, p.span)
		floor = s.end
	}
	addClocks(e.ends())
	return all
}

// field is one kind of difference: a value that differs at the same place of several exchanges.
type field struct {
	places     []place
	isHostName bool
	mask       *regexp.Regexp // covers all places; nil if no narrow mask does, or if the service has one already
	judgement
}

func (f *field) all(holds func(place) bool) bool {
	return !slices.ContainsFunc(f.places, func(p place) bool { return !holds(p) })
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
	hostNames := hostNamesIn(places)
	byKey := map[string]*field{}
	for _, p := range places {
		isHostName := p.class == wordValue && hostNames[p.values()]
		key := fmt.Sprint(p.values())
		if !isHostName {
			key = fmt.Sprint(p.class, p.label())
		}
		if byKey[key] == nil {
			byKey[key] = &field{isHostName: isHostName}
			fields = append(fields, byKey[key])
		}
		byKey[key].places = append(byKey[key].places, p)
	}
	if len(fields) > maxFields {
		t.Doubt(tooManyDifferences)
		fields = fields[:maxFields]
	}
	for _, f := range fields {
		f.mask = f.findMask()
		f.judgement = t.judge(f)
	}
	return fields
}

// hostNamesIn returns the pairs of values that look like the servers' names in more than one connection.
func hostNamesIn(places []place) map[[2]string]bool {
	names, seenIn := map[[2]string]bool{}, map[[2]string]*Conn{}
	for _, p := range places {
		if !p.mayBeHostName() {
			continue
		}
		if other := seenIn[p.values()]; other != nil && other != p.conn {
			names[p.values()] = true
		}
		seenIn[p.values()] = p.conn
	}
	return names
}
