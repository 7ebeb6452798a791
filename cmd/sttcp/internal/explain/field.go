package explain

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"sttcp/proxy/compare"
)

const (
	anchorWords  = 3           // of literal text before a value
	anchorBytes  = 96          // within which these are searched
	quotedBefore = 10          // bytes before a value that its description shows
	binaryAround = 4           // bytes of context before and after a binary field
	hostKey      = "host name" // all places of the servers' names make one field
	lineStart    = `(?m)^`
	wordStart    = `\b`
	anyByte      = `[\x00-\xff]`
)

// place is one occurrence of a field.
type place struct {
	span
	in     *exchange
	anchor []string // the patterns of the words, values and signs before it in its line
	label  string   // the last of these words, such as the name of a header
	lead   string   // the anchor from the label on
	key    string   // equal for the places of one field
}

func (p place) value(side int) []byte { return p.in.value(p.span, side) }

// line returns the primary's line up to the value.
func (p place) line() []byte {
	before := p.in.text[0][max(p.in.from, p.begin[0]-maxContext):p.begin[0]]
	return before[bytes.LastIndexByte(before, '\n')+1:]
}

// header returns the lower-case name of the HTTP header in which the place lies, or "".
func (p place) header() string {
	name, _, found := bytes.Cut(p.line(), []byte(":"))
	if !found || p.begin[0] >= p.in.head {
		return ""
	}
	return string(bytes.ToLower(name))
}

func (p place) isBinary() bool { return p.class == binaryField || p.class == binaryTime }

var labelPattern = regexp.MustCompile(`\A[A-Za-z][\w-]*`)

// placeOf describes a span, given the earlier ones of its exchange.
func placeOf(e *exchange, earlier []span, s span) place {
	p := place{span: s, in: e}
	if p.isBinary() {
		p.key = fmt.Sprintf("%d bytes at %d", s.end[0]-s.begin[0], s.begin[0]-e.from)
		return p
	}
	text := e.text[0][:s.begin[0]]
	at := len(text) - min(len(p.line()), anchorBytes)
	if at == 0 || text[at-1] == '\n' {
		p.anchor = []string{lineStart}
	}
	var words []int // indexes in the anchor
	afterValue := 0 // the number of words before the last value that differs
	for at < len(text) {
		pattern, length := variableAt(text, at, earlier)
		if slices.ContainsFunc(earlier, func(s span) bool { return s.contains(at) }) {
			afterValue = len(words)
		}
		if label := labelPattern.Find(text[at:]); length == 0 && label != nil {
			p.label = string(label)
			words = append(words, len(p.anchor))
			pattern = p.label
			length = len(label)
		} else if length == 0 {
			pattern = literal(text[at])
			length = 1
		}
		p.anchor = append(p.anchor, pattern)
		at += length
	}
	fromLabel := p.anchor
	if len(words) > 0 {
		fromLabel = p.anchor[words[len(words)-1]:]
	}
	if first := min(max(len(words)-anchorWords, afterValue), len(words)-1); first > 0 {
		p.anchor = p.anchor[words[first]:]
	}
	p.lead = strings.Join(fromLabel, "")
	switch {
	case s.covered:
		p.key = "masked " + p.lead
	case s.class == nil:
		p.key = "other text"
	case slices.Contains([]*class{word, address, hexID, token}, s.class) && p.isHostName():
		p.key = hostKey
	default:
		p.key = p.lead
	}
	return p
}

var replyCode = regexp.MustCompile(`\A\d{3}[ -]`)

// variableAt returns a pattern for the text at a position if that may be different next time, and the text's length.
func variableAt(text []byte, at int, earlier []span) (pattern string, length int) {
	for _, s := range earlier {
		if s.contains(at) {
			pattern = `[^\r\n]*?`
			if s.class != nil && s.class.prefix != nil {
				pattern = s.class.pattern
			}
			return pattern, s.end[0] - at
		}
	}
	if isLineStart := at == 0 || text[at-1] == '\n'; isLineStart && replyCode.Match(text[at:]) {
		return string(text[at : at+3]), 3
	}
	for _, c := range []*class{mailDate, unixDate, isoDate, bareDate, clock, uuid, number, token} {
		if n := c.lengthAt(text, at); n > 0 {
			return c.pattern, n
		}
	}
	return "", 0
}

// literal returns the pattern for one byte.
func literal(b byte) string {
	if isPrintable(b) {
		return regexp.QuoteMeta(string(b))
	}
	return escape(b)
}

var (
	hostLabel  = regexp.MustCompile(`(?i)(?:host|server|served-by|node|backend|instance|upstream|via)(?:[_-]?name)?\z`)
	domainName = regexp.MustCompile(`\A(?:[\w-]+\.)+[a-z]{2,}\z`)
)

// isHostName reports whether both words are probably the names of the servers.
func (p place) isHostName() bool {
	containsName := func(side int) bool {
		name := p.in.origin.servers[side]
		return len(name) > 1 && bytes.Contains(p.value(side), []byte(name))
	}
	isLabelled := hostLabel.MatchString(p.label) && p.header() != "server"
	isNumbered := shapeOf(p.value(0)) == shapeOf(p.value(1))
	isSender := 0 < len(p.line()) && len(p.line()) <= len("250 ") // as in IRC and SMTP
	isInAddress := bytes.HasSuffix(p.line(), []byte("@"))
	looksLikeHost := isLabelled || isNumbered || isSender
	isGreeter := (isNumbered || isInAddress) && p.in.isGreeting()
	switch {
	case containsName(0) && containsName(1):
		return true
	case p.isDomain():
		return looksLikeHost || p.in.isGreeting()
	case isGenerated(p.value(0)), isGenerated(p.value(1)):
		return false
	}
	return isLabelled || isGreeter
}

func (p place) isDomain() bool { return domainName.Match(p.value(0)) && domainName.Match(p.value(1)) }

// isGenerated reports whether a program has probably made up a name. It may choose another one at its next start.
func isGenerated(name []byte) bool {
	const maxChosen = 32 // bytes of a name that a person chooses
	return isRandom(name) || len(name) > maxChosen
}

func (e *exchange) isGreeting() bool { return e.number == 1 && e.request.length == 0 && !e.origin.late }

// field is a value that differs at the same place of several exchanges.
type field struct {
	places []place
	isHost bool
}

// fieldsOf groups places by their keys, in the order of their first occurrence. A word that is a host's name at one
// place is one at all places.
func fieldsOf(places []place) (fields []*field) {
	hosts := map[string]bool{}
	for _, p := range places {
		if p.key == hostKey || p.covered && p.isHostName() {
			hosts[string(p.value(0))] = true
			hosts[string(p.value(1))] = true
		}
	}
	byKey := map[string]*field{}
	for _, p := range places {
		isHost := hosts[string(p.value(0))] && hosts[string(p.value(1))]
		if isHost && p.covered {
			p.key = "masked " + hostKey
		} else if isHost {
			p.key = hostKey
		}
		if byKey[p.key] == nil {
			byKey[p.key] = &field{isHost: isHost}
			fields = append(fields, byKey[p.key])
		}
		byKey[p.key].places = append(byKey[p.key].places, p)
	}
	return fields
}

// class returns the first class that has all values of the field, or nil. An id may consist of digits by chance.
func (f *field) class() *class {
	first := f.places[0].class
	if !slices.ContainsFunc(f.places, func(p place) bool { return p.class != first }) {
		return first
	}
	if f.places[0].isBinary() {
		return binaryField
	}
	for _, c := range textClasses {
		if c == unixTime {
			continue // some of the values are not the current time
		}
		lacks := func(p place) bool {
			return len(c.prefix.Find(p.value(0))) < len(p.value(0)) || len(c.prefix.Find(p.value(1))) < len(p.value(1))
		}
		if !slices.ContainsFunc(f.places, lacks) {
			return c
		}
	}
	return nil
}

// mask returns a mask that covers the field at all its places, or nil if there is no narrow one.
func (f *field) mask() *regexp.Regexp {
	var pattern string
	switch c := f.class(); {
	case f.isHost:
		pattern = f.hostPattern()
	case c == nil:
	case f.places[0].isBinary():
		pattern = f.binaryPattern()
	default:
		pattern = f.textPattern(c)
	}
	mask, err := regexp.Compile(pattern)
	if pattern == "" || err != nil || slices.ContainsFunc(f.places, func(p place) bool { return !p.isCoveredBy(mask) }) {
		return nil
	}
	return mask
}

func (p place) isCoveredBy(mask *regexp.Regexp) bool {
	match := compare.UnderMasks([]*regexp.Regexp{mask}, p.in.text, p.begin, true)
	return match.Equal[0] >= p.end[0] && match.Equal[1] >= p.end[1]
}

// hostPattern lets each name stand for another one, and for nothing else. It does so only after the text that preceded
// the names, because they may occur in data too. A domain name outside a header is distinct enough by itself.
func (f *field) hostPattern() string {
	names, anchors, byLead := map[string]bool{}, map[string]bool{}, map[string][]place{}
	for _, p := range f.places {
		names[regexp.QuoteMeta(string(p.value(0)))] = true
		names[regexp.QuoteMeta(string(p.value(1)))] = true
		if p.isDomain() && p.header() == "" {
			anchors[wordStart] = true
		} else {
			byLead[p.lead] = append(byLead[p.lead], p)
		}
	}
	for _, places := range byLead {
		anchors[cmp.Or(strings.Join(commonAnchor(places), ""), wordStart)] = true
	}
	anchor := anyOf(anchors)
	if len(anchors) > 1 {
		anchor = "(?:" + anchor + ")"
	}
	return anchor + "(?P<masked>" + anyOf(names) + `)\b`
}

// anyOf joins patterns as alternatives.
func anyOf(patterns map[string]bool) string {
	longestFirst := func(a, b string) int { return cmp.Or(len(b)-len(a), cmp.Compare(a, b)) }
	return strings.Join(slices.SortedFunc(maps.Keys(patterns), longestFirst), "|")
}

// commonAnchor returns the end that the anchors of all places share.
func commonAnchor(places []place) []string {
	anchor := places[0].anchor
	for _, p := range places {
		n := 0
		for n < min(len(anchor), len(p.anchor)) && anchor[len(anchor)-1-n] == p.anchor[len(p.anchor)-1-n] {
			n++
		}
		anchor = anchor[len(anchor)-n:]
	}
	return anchor
}

// textPattern puts the class between the text that all places have before it, and the byte that they have after it.
func (f *field) textPattern(c *class) string {
	anchor, after := commonAnchor(f.places), f.places[0].following(1)
	for _, p := range f.places {
		if !bytes.Equal(after, p.following(1)) {
			after = nil
		}
	}
	isDistinct := c == uuid || c.isTime()
	if f.places[0].label == "" && !isDistinct && !slices.ContainsFunc(anchor, isReplyCode) {
		return ""
	}
	pattern := strings.Join(anchor, "") + "(?P<masked>" + c.pattern + ")"
	if len(after) > 0 {
		pattern += literal(after[0])
	}
	return pattern
}

func isReplyCode(pattern string) bool { return replyCode.MatchString(pattern + " ") }

// following returns up to n of the primary's bytes after the value.
func (p place) following(n int) []byte {
	rest := p.in.text[0][p.end[0]:]
	return rest[:min(n, len(rest))]
}

// binaryPattern puts the field between the bytes around it. Those that vary may have any value, and are still compared.
func (f *field) binaryPattern() string {
	const minLiterals = 2
	first, literals := f.places[0], 0
	byteAt := func(distance int) string {
		pattern := ""
		for _, p := range f.places {
			for side, text := range p.in.text {
				i := p.begin[side] + distance
				if i < p.in.from || i >= len(text) {
					return ""
				}
				varies := slices.ContainsFunc(p.in.spans, func(s span) bool { return s.contains(p.begin[0] + distance) })
				if next := fmt.Sprintf(`\x%02x`, text[i]); !varies && (pattern == "" || pattern == next) {
					pattern = next
				} else {
					pattern = anyByte
				}
			}
		}
		if pattern != anyByte {
			literals++
		}
		return pattern
	}
	width := len(first.value(0))
	var before, after string
	for distance := -binaryAround; distance < 0; distance++ {
		before += byteAt(distance)
	}
	for distance := range binaryAround {
		after += byteAt(width + distance)
	}
	if literals < minLiterals {
		return ""
	}
	return fmt.Sprintf("%s(?P<masked>%s{%d})%s", before, anyByte, width, after)
}

// describe returns the field's first values, and their place.
func (f *field) describe() string {
	p := f.places[0]
	where := fmt.Sprintf("at byte %d of a response", p.in.offset+p.begin[0]-p.in.from)
	switch {
	case p.header() != "":
		where = "in the header " + shorten(escape([]byte(p.header())...), anchorBytes)
	case len(p.line()) > 0 && !p.isBinary():
		where = "after " + quote(p.line()[max(0, len(p.line())-quotedBefore):])
	}
	return fmt.Sprintf("%s of %s and %s of %s %s", p.show(0), p.in.origin.server(0), p.show(1), p.in.origin.server(1), where)
}

func (p place) show(side int) string {
	switch {
	case len(p.value(side)) == 0:
		return "nothing"
	case p.isBinary():
		return shorten(fmt.Sprintf("0x%x", p.value(side)), 40)
	}
	return quote(p.value(side))
}
