package explain

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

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

// line returns the primary's line up to the value.
func (p place) line() []byte { return lastLine(p.text[0][:p.begin[0]]) }

// header returns the lower-case name of the HTTP header in which the place lies, or "".
func (p place) header() string { return strings.ToLower(compare.HeaderAt(p.text[0], p.begin[0])) }

// isAboutServer reports whether the place lies where servers describe themselves: in certain HTTP headers, or in a greeting that the
// client has answered. A whole number in a greeting may still be a state, such as the next sequence number.
func (p place) isAboutServer() bool {
	return serverHeader.MatchString(p.header()) || p.isGreeting && len(p.conn.sent) > 0 && shapeOf(p.value(0)) != ""
}

var (
	serverHeader = regexp.MustCompile(`\b(?:server|served|via|host|hostname|node|backend|instance|request-id|trace|runtime|response-time)\b`)
	hostLabel    = regexp.MustCompile(`(?i)(?:@|\b(?:host|server|served.by|node)(?:[_-]?name| is)?\W+)\z`)
	serverLabel  = regexp.MustCompile(`(?i)\bserver\b`)
	minutes      = regexp.MustCompile(`(\d\d):?(\d\d)(?:[.,]\d+)?\z`) // and seconds, at the end of a time
	number       = prefix(numberPattern + `\z`)
)

// mayBeHostName reports whether the values look like the servers' names. A program may choose another random name at its next start.
func (p place) mayBeHostName() bool {
	isChosen := func(name string) bool { return name != "" && isLetter(name[0]) && !isRandom(name) }
	names := p.values()
	hasEvidence := p.isAboutServer() || hostLabel.Match(p.line())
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

// isClock reports whether both values are the current time, or a time that describes the server, such as that of its start.
func (p place) isClock() bool {
	isOfServer := p.class == timeValue && (p.isAboutServer() || serverLabel.Match(p.line()))
	return isOfServer || p.isCurrent(0) && p.isCurrent(1)
}

// isCurrent reports whether a value is the time of its exchange: as a date in any time zone, or in seconds or their fractions since 1970.
func (p place) isCurrent(side int) bool {
	const tolerance, zoneStep = 20 * time.Second, 15 * time.Minute
	if match := minutes.FindSubmatch(p.value(side)); match != nil && p.class == timeValue {
		shown, _ := time.ParseDuration(fmt.Sprintf("%sm%ss", match[1], match[2])) // both are digits
		hour := p.at.Add(-shown)
		return hour.Sub(hour.Round(zoneStep)).Abs() < tolerance
	}
	seconds, err := strconv.ParseInt(string(head(p.value(side), len("1700000000"))), 10, 64)
	return err == nil && number.Match(p.value(side)) && p.at.Sub(time.Unix(seconds, 0)).Abs() < tolerance
}

// clocks returns the current times within equal text. Two clocks that show whole seconds mostly agree, but not always, so they need a
// mask too. Only minutes and seconds are searched, because the time zone is unknown.
func (e *exchange) clocks(equal span) (found []span) {
	before := e.text[0][:equal.end[0]]
	from := min(max(equal.begin[0], e.from), len(before))
	searched, earlier := head(before[from:], shortResponse), e.at.Add(-time.Second)
	for _, shown := range []string{e.at.Format(":04:05"), earlier.Format(":04:05"), fmt.Sprint(e.at.Unix()), fmt.Sprint(earlier.Unix())} {
		at := advance(equal.begin, from-equal.begin[0])
		for part := range bytes.SplitAfterSeq(searched, []byte(shown)) {
			if !bytes.HasSuffix(part, []byte(shown)) {
				break
			}
			at = advance(at, len(part))
			lastDigit := advance(at, -1)
			s, isValue := e.timeAt(lastDigit, before[equal.begin[0]:lastDigit[0]])
			if !isValue {
				s, isValue = e.wordAt(lastDigit, before[equal.begin[0]:lastDigit[0]])
			}
			if p := (place{span: s, exchange: e}); isValue && p.isClock() && p.header() != "last-modified" {
				found = append(found, s)
			}
		}
	}
	return found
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
		all = append(all, place{s, e, earlier})
		earlier = append(earlier, s)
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
	for _, f := range fields {
		f.mask = f.findMask()
		f.judgement = t.assess(f)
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
