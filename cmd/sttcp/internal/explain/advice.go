package explain

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"

	"sttcp/configs"
	"sttcp/proxy/capture"
)

const (
	// maskReach is the number of a response's bytes that masks see without the gate: HEAD in proxy/bpf/core/limits.h.
	maskReach   = 16 << 10
	maxFields   = 100 // that are examined
	maxEvidence = 3   // examples of one cause
)

// firstRequests match the first bytes of a protocol's clients. Those of the servers alone are ambiguous.
var firstRequests = map[configs.Protocol]*regexp.Regexp{
	"ftp":      regexp.MustCompile(`\A(?i:USER|FEAT|SYST|OPTS|AUTH TLS)\b`),
	"hl7":      regexp.MustCompile(`\A\x0bMSH`),
	"http":     regexp.MustCompile(`\A[A-Z]+ [/*h]`),
	"imap":     regexp.MustCompile(`\A\S+ (?i:CAPABILITY|LOGIN|AUTHENTICATE|ID|STARTTLS|NOOP|SELECT)\b`),
	"modbus":   regexp.MustCompile(`(?s)\A.{1,2}\x00\x00\x00`),
	"postgres": regexp.MustCompile(`(?s)\A\x00\x00.{1,2}(?:\x00\x03\x00|\x04.\x16)`),
	"redis":    regexp.MustCompile(`\A\*\d+\r\n\$`),
	"smtp":     regexp.MustCompile(`\A(?i:EHLO|HELO) `),
	"telnet":   regexp.MustCompile(`\A\x{FFFD}{2}`),
}

var profiles = sync.OnceValue(configs.Profiles)

// protocol returns the protocol that the first bytes of both sides show, or "".
func (o *origin) protocol() configs.Protocol {
	for _, name := range slices.Sorted(maps.Keys(firstRequests)) {
		if firstRequests[name].Match(o.first[capture.Client]) && profiles()[name].FirstBytes.Match(o.first[capture.Primary]) {
			return name
		}
	}
	return ""
}

// advice is what follows from the samples.
type advice struct {
	protocol configs.Protocol // to name; "": no other one
	rules    rules            // with this protocol
	offers   []offer
	causes   []*cause
	evidence map[*cause][]string
	withheld int // uncertain masks that are not offered, because their differences may follow from a cause
}

// offer is a verified mask.
type offer struct {
	mask    *regexp.Regexp
	comment string
	doubt   string // what the operator must decide first; "": nothing
}

func (a *advice) certainOffers() []offer {
	return slices.DeleteFunc(slices.Clone(a.offers), func(o offer) bool { return o.doubt != "" })
}

func (a *advice) addCause(c *cause, evidence string) {
	known := a.evidence[c]
	if known == nil {
		a.causes = append(a.causes, c)
	}
	if len(known) < maxEvidence && !slices.Contains(known, evidence) {
		a.evidence[c] = append(known, evidence)
	}
}

// blame adds the cause of a difference in an exchange. Duplicate writes come first, if they can explain it.
func (a *advice) blame(e *exchange, c *cause, evidence string) {
	if a.hasCause(causeWrites) && e.isWrite() && slices.Contains(resultsOfWrites, c) {
		c = causeWrites
	}
	a.addCause(c, evidence)
}

func (a *advice) hasCause(c *cause) bool { return slices.Contains(a.causes, c) }

// isBeyondReach reports whether the responses differ at a place of which the process gets no copy.
func (e *exchange) isBeyondReach(r rules) bool {
	last := e.spans[len(e.spans)-1]
	return r.release != configs.ReleaseBoth && e.offset+max(last.end[0], last.end[1])-e.from > maskReach
}

// ownMasks returns the masks that the service has without a profile.
func (c *Comparison) ownMasks() []*regexp.Regexp {
	own := slices.Clone(c.rules.masks)
	for _, profile := range profiles() {
		for _, mask := range profile.Masks {
			own = slices.DeleteFunc(own, func(m *regexp.Regexp) bool { return m.String() == mask.String() })
		}
	}
	return own
}

// chooseProtocol returns a protocol whose profile recognises the traffic and covers more of it, with its rules.
func (c *Comparison) chooseProtocol() (configs.Protocol, rules) {
	uncovered := func(r rules) (n int) {
		for _, e := range c.samples {
			n += len(slices.DeleteFunc(e.spansUnder(r), func(s span) bool { return s.covered }))
		}
		for _, p := range c.times {
			if !p.isEqualUnder(r) {
				n++
			}
		}
		return n
	}
	if c.recognised == "" || c.recognised == c.settings.Protocol {
		return "", c.rules
	}
	profile, r := profiles()[c.recognised], c.rules
	r.masks = slices.Concat(profile.Masks, c.ownMasks())
	r.boundary = profile.Boundary
	if profile.Release == configs.ReleaseBoth {
		r.release = profile.Release
	}
	if uncovered(r) < uncovered(c.rules) {
		return c.recognised, r
	}
	return "", c.rules
}

func (c *Comparison) advise() *advice {
	a := &advice{evidence: map[*cause][]string{}}
	a.protocol, a.rules = c.chooseProtocol()
	// The order in which connections were cut into exchanges depends on ticks, but the advice must not.
	slices.SortStableFunc(c.samples, func(x, y *exchange) int { return cmp.Compare(x.request.record, y.request.record) })
	s := survey{advice: a, explained: map[*origin]*cause{}, random: map[*origin]place{}, lengths: map[string]bool{}}
	if c.write != "" {
		a.addCause(causeWrites, c.write)
	}
	for _, e := range c.samples {
		s.add(e)
	}
	for _, e := range c.samples {
		s.addIgnoredReply(e.origin)
	}
	fields := fieldsOf(s.places)
	for _, f := range fields[:min(len(fields), maxFields)] {
		s.decide(f, c.sent)
	}
	if certain := a.certainOffers(); len(a.causes) > 0 {
		a.offers, a.withheld = certain, len(a.offers)-len(certain)
	}
	return a
}

// survey finds the causes and the fields in exchanges.
type survey struct {
	*advice
	places    []place
	explained map[*origin]*cause // connections whose further differences follow from this cause
	random    map[*origin]place  // of each connection: the longest random value in the last response that had one
	rejected  []rejection
	lengths   map[string]bool // the keys of fields that give the length of other values
}

// rejection is a random value after which one server has not accepted the client's reply.
type rejection struct {
	place
	evidence string
}

func (s *survey) add(e *exchange) {
	spans := e.spansUnder(s.rules)
	isCovered := !slices.ContainsFunc(spans, func(s span) bool { return !s.covered })
	if e.origin.batch != "" && !isCovered && !e.origin.isHTTP2 {
		s.addCause(causeBatch, e.origin.batch)
		return
	}
	if cause := causeOfExchange(e); cause != nil && !isCovered {
		s.addExchangeCause(e, cause, spans)
		return
	}
	if s.explained[e.origin] != nil {
		return
	}
	var lengths []place
	for i, span := range spans {
		p := placeOf(e, spans[:i], span)
		if !p.covered && p.isLength(spans[i+1:]) {
			lengths = append(lengths, p)
			continue
		}
		isSmallNumber := p.class == binaryField && !p.isRandom()
		if isSmallNumber && slices.ContainsFunc(spans[i+1:], isUnexplained) {
			continue // it may be the length of what follows
		}
		s.places = append(s.places, p)
		if p.isRandom() && e.head == 0 {
			s.noteRandom(p)
		}
		if isUnexplained(span) {
			return // what follows may not correspond, and the lengths are those of different data
		}
	}
	for _, p := range lengths {
		s.places = append(s.places, p)
		s.lengths[p.key] = true
	}
}

func (s *survey) noteRandom(p place) {
	if last := s.random[p.in.origin]; last.in != p.in || len(p.value(0)) > len(last.value(0)) {
		s.random[p.in.origin] = p
	}
}

// challengeBefore returns the random value to which the request of a connection's nth exchange may reply.
func (s *survey) challengeBefore(o *origin, nth int) (value place, found bool) {
	const maxDistance = 2 // exchanges
	value, found = s.random[o]
	return value, found && nth-value.in.number <= maxDistance
}

// addIgnoredReply finds a challenge whose rejection was not seen. Servers delay that, and the client does not wait for it.
func (s *survey) addIgnoredReply(o *origin) {
	if o.ignored == nil || s.explained[o] != nil {
		return
	}
	if value, found := s.challengeBefore(o, o.ignored.exchange); found {
		evidence := fmt.Sprintf("The client replied with a digest, which only %s has answered: %s.", o.server(0), o.ignored.line)
		s.rejected = append(s.rejected, rejection{value, evidence})
		s.explained[o] = causeChallenge
	}
}

func (s *survey) addExchangeCause(e *exchange, cause *cause, spans []span) {
	hasFailed := cause == causeError || cause == causeClosed
	earlier := s.explained[e.origin]
	value, followsRandom := s.challengeBefore(e.origin, e.number)
	switch {
	case earlier != nil && hasFailed:
		s.addCause(earlier, "Then "+e.describeResponses(e.from))
	case earlier != nil:
	case hasFailed && followsRandom:
		s.rejected = append(s.rejected, rejection{value, "After the client's reply, " + e.describeResponses(e.from)})
		s.explained[e.origin] = causeChallenge
	case hasFailed, cause == causeOrder:
		s.blame(e, cause, e.describeRequest()+e.describeResponses(e.from))
		if hasFailed && e.head == 0 { // except in HTTP, later responses depend on this one
			s.explained[e.origin] = cause
		}
	case cause == causeHTTP2:
		s.addCause(cause, "The client sent "+quote([]byte(http2Preface))+".")
		s.explained[e.origin] = cause
	case cause == causeChunks:
		sizes, _ := e.findOtherChunks()
		s.addCause(cause, fmt.Sprintf("%s%s sent a chunk of %d bytes, and %s one of %d.",
			e.describeRequest(), e.origin.server(0), sizes[0], e.origin.server(1), sizes[1]))
		s.explained[e.origin] = cause
	case cause == causeChallenge && e.head > 0:
		s.addCause(cause, fmt.Sprintf("%s sent %s.", e.origin.server(0), quote(httpChallenge.Find(e.answer(0)))))
		s.explained[e.origin] = cause
	default:
		s.addCause(cause, e.describeRequest()+e.describeResponses(max(e.from, spans[0].begin[0])))
		s.explained[e.origin] = cause
	}
}

func (e *exchange) describeRequest() string {
	if e.offset > 0 && !isUnaskedLine(e) {
		return "Within a response, "
	}
	if e.request.length == 0 {
		return "Unasked, "
	}
	return "After " + e.quoteRequest() + ", "
}

func (e *exchange) quoteRequest() string {
	line, _, _ := bytes.Cut(e.request.data, []byte(" HTTP/1."))
	return quote(line)
}

// describeResponses returns what each server has sent from a position on.
func (e *exchange) describeResponses(from int) string {
	var parts [2]string
	for side, text := range e.text {
		parts[side] = e.origin.server(side) + " sent " + quote(text[min(from, len(text)):])
		if e.aborted[side] {
			parts[side] = e.origin.server(side) + " closed the connection"
		}
	}
	return parts[0] + ", and " + parts[1] + "."
}

// decide gives a field a mask or a cause.
func (s *survey) decide(f *field, sent []sentRequest) {
	first := f.places[0]
	what := "The servers differ in " + f.describe() + "."
	afterRequest := first.in.describeRequest() + "the servers differ in " + f.describe() + "."
	cause := causeOfPlace(first)
	isLength := s.lengths[first.key]
	rejected := slices.IndexFunc(s.rejected, func(r rejection) bool {
		return slices.ContainsFunc(f.places, func(p place) bool { return p.in == r.in && p.span == r.span })
	})
	if first.covered {
		if evidence := f.findSentBack(sent); evidence != "" && len(first.value(0)) >= minUnique {
			s.addCause(f.causeIfSentBack(), "A mask hides "+f.describe()+". "+evidence)
		} else if rejected >= 0 {
			s.addCause(causeChallenge, "A mask hides "+f.describe()+". "+s.rejected[rejected].evidence)
		}
		return
	}
	mayBeSentBack := cause == nil || cause == causeToken || cause == causeChallenge
	if mayBeSentBack && !isLength {
		if evidence := f.findSentBack(sent); evidence != "" {
			s.addCause(f.causeIfSentBack(), what+" "+evidence)
			return
		}
	}
	if rejected >= 0 {
		s.addCause(causeChallenge, what+" "+s.rejected[rejected].evidence)
		return
	}
	isIncidental := f.isIncidental()
	mask := f.mask()
	switch {
	case cause == causeUnknown:
		s.blame(first.in, cause, afterRequest)
	case cause != nil && cause != causeData:
		s.addCause(cause, what)
	case !isIncidental && !isLength && f.isRaced():
		s.blame(first.in, causeRace, what+" Each server gave the other one's values at another time.")
	case isLength && mask == nil:
	case cause != nil, mask == nil && !isIncidental:
		s.blame(first.in, causeData, afterRequest)
	case mask == nil:
		s.addCause(causeNoMask, what)
	case isLength:
		s.offers = append(s.offers, offer{mask, f.describe(), "It is the length of other values. If a server fails between " +
			"the length and these values, the client gets a wrong length. Better give the values a fixed length."})
	case s.rules.stateful && f.mayBeStoredTime():
		s.offers = append(s.offers, offer{mask, f.describe(), "If the servers store it, they hold different data."})
	case f.mayBeStoredTime() && !f.followsClock():
		s.offers = append(s.offers, offer{mask, f.describe(), "It may be a stored time, which a failover would change. " +
			"If it is data, make the servers equal instead."})
	case isIncidental:
		s.offers = append(s.offers, offer{mask, f.describe(), ""})
	default:
		s.offers = append(s.offers, offer{mask, f.describe(), "If it is data, make the servers equal instead."})
	}
}

func (c *Comparison) printAdvice() {
	p := &c.out
	if c.shown > 0 && !p.All {
		p.prose("", "%c marks a difference, and %c one that a mask covers. Each kind of difference was shown once.",
			markDiffers, markMasked)
		p.line("")
	}
	c.printSummary()
	if c.result.Exchanges == 0 && c.write == "" {
		p.prose("", "Nothing was compared. Use the service while this command runs. A connection needs two legs: "+
			"see `sttcp status` and `sttcp connections`.")
		return
	}
	a := c.advise()
	for _, cause := range a.causes {
		p.line("")
		p.prose("", "No mask can help. %s.", cause.title)
		p.prose("  Seen:    ", "%s", strings.Join(a.evidence[cause], " "))
		p.prose("  Why:     ", "%s", cause.why)
		remedy := cause.remedy
		if c.settings.Stateful {
			remedy = cmp.Or(statefulRemedies[cause], remedy)
		}
		if c.settings.IsUnordered && slices.Contains(causesByOrder, cause) {
			remedy = configs.SerializeAdvice + ". " + remedy
		}
		p.prose("  Instead: ", "%s", remedy)
	}
	hasKeys := c.printKeys(a)
	c.printEqualTime(a)
	c.printAboutHTTP(a)
	switch {
	case len(a.causes) > 0:
		c.printAfterCauses(a)
	case hasKeys:
		p.prose("Next: ", "Run this command again with all kinds of requests, also a login. Then try a failover with "+
			"`sttcp connections failover CLIENT`.")
	case c.result.Differing == 0:
		c.printNextSteps()
	}
}

// printAboutHTTP prints what the causes leave unsaid about a web application.
func (c *Comparison) printAboutHTTP(a *advice) {
	p := &c.out
	if c.sawHTTP2 && !a.hasCause(causeHTTP2) {
		p.line("")
		p.prose("", "A connection used HTTP/2, in which this command recognises no write and no time. %s", causeHTTP2.why)
	}
	mayUseOneLeg := c.recognised == configs.ProtocolHTTP && !c.settings.Stateful
	if mayUseOneLeg && len(a.causes) > 0 && !a.hasCause(causeWrites) && !a.hasCause(causeHTTP2) {
		p.line("")
		p.prose("", "With `protocol: http` and `legs: 1`, another server repeats a GET whose server fails. That needs "+
			"equal responses only if the client has got a part of one.")
	}
}

func (c *Comparison) printAfterCauses(a *advice) {
	next := "Change what \"Instead\" names, and run this command again."
	if a.withheld > 0 {
		next += fmt.Sprintf(" It has offered no mask for %s that may have the same cause.", count(a.withheld, "further difference"))
	}
	c.out.line("")
	c.out.prose("Next: ", "%s", next)
}

// printEqualTime warns of a time that was equal, but that no mask would cover.
func (c *Comparison) printEqualTime(a *advice) {
	for _, p := range c.times {
		if at := p.from + p.agreeing([2]int{p.from, p.from}); len(a.causes) == 0 && !p.isEqualUnder(a.rules.with(a.offers)) {
			before := p.text[0][max(p.from, at+1-anchorBytes/3) : at+1]
			c.out.line("")
			c.out.prose("", "A time was equal so far: %s. If it comes from the servers' clocks, it will differ now and then. "+
				"Watch more responses, until a mask is offered for it.", quote(before[bytes.LastIndexByte(before, '\n')+1:]))
			return
		}
	}
}

func (c *Comparison) printNextSteps() {
	p := &c.out
	p.line("")
	p.prose("", "The responses that were compared need no further keys. Other requests may still get different ones.")
	p.prose("Next: ", "Try a failover of one connection with `sttcp connections failover CLIENT`.")
	if !c.settings.Stateful {
		p.prose("      ", "If clients change data that each server keeps for itself, set %s. Otherwise a server "+
			"that returns with old data serves them again.", setStateful)
	}
	if c.settings.Session {
		return
	}
	how := "describe the service's `session` (docs/REFERENCE.md)"
	if c.recognised != "" && profiles()[c.recognised].HasSession && c.recognised != c.settings.Protocol {
		how = fmt.Sprintf("set `protocol: %s`, which brings a session", c.recognised)
		if c.losesLegWith(c.recognised) {
			how += ". That also means one leg, unless you add " + setTwoLegs
		}
	}
	p.prose("      ", "For a rolling restart, an open connection must be able to get a new leg. For that, %s.", how)
}

// losesLegWith reports whether the service would have one leg if it named a protocol, but not its legs.
func (c *Comparison) losesLegWith(name configs.Protocol) bool {
	return profiles()[name].Legs == 1 && !c.settings.Stateful
}

func (c *Comparison) printSummary() {
	p, r := &c.out, c.result
	p.line("Watched %s with %s.", count(r.Connections, "connection"), count(r.Exchanges, "exchange"))
	if r.Exchanges > 0 {
		p.line("Different: %d. Equal only under the masks: %d.", r.Differing, c.masked)
	}
	if c.unknown > 0 {
		p.prose("", "Not compared: %s of one server, because the other one's are not known. They are neither equal "+
			"nor different.", count(c.unknown, "byte"))
	}
	if c.gaps > 0 {
		p.prose("", "Not compared: the rest of %s, because bytes were missed. That happens if a service is busier "+
			"than this command can follow, and does not affect the gateway's own comparison.", count(c.gaps, "connection"))
	}
	if c.lacksKinds {
		p.prose("", "The responses differ in so many ways that the advice covers only the first ones.")
	}
	if c.unfollowed > 0 {
		p.prose("", "Not compared: %s, because %d were open already.", count(c.unfollowed, "connection"), maxConns)
	}
}

// with returns the rules with the masks of some offers.
func (r rules) with(offers []offer) rules {
	r.masks = slices.Clone(r.masks)
	for _, o := range offers {
		r.masks = append(r.masks, o.mask)
	}
	return r
}

// verify returns how many of the differing samples the gateway would find equal under some rules, and whether it needs
// the gate for that.
func (c *Comparison) verify(r rules) (covered, total int, needsGate bool) {
	for _, e := range c.samples {
		if !e.differs {
			continue
		}
		if total++; e.isEqualUnder(r) {
			covered++
			needsGate = needsGate || e.isBeyondReach(r)
		}
	}
	return covered, total, needsGate
}

// printKeys prints the keys to add as YAML, and reports whether there are any.
func (c *Comparison) printKeys(a *advice) bool {
	p := &c.out
	certain := a.certainOffers()
	covered, total, _ := c.verify(a.rules.with(certain))
	coveredByAll, _, needsGate := c.verify(a.rules.with(a.offers))
	if a.protocol == "" && len(a.offers) == 0 && !needsGate {
		return false
	}
	if helpsNothing := total > 0 && coveredByAll == 0; helpsNothing && len(a.causes) > 0 {
		return false // the causes come first
	}
	p.line("")
	lead := "Set these keys"
	if len(certain) < len(a.offers) {
		lead = "Decide on each mask in a comment. Then set these keys"
	}
	p.prose("", "%s in service %s, and run `sttcp reload`:", lead, escape([]byte(c.settings.Service)...))
	p.line("")
	if a.protocol != "" {
		p.line("    protocol: %s", a.protocol)
	}
	if c.losesLegWith(a.protocol) && !a.hasCause(causeWrites) {
		p.line("    legs: 2 # as now; %s", bothExecute)
	}
	if needsGate {
		p.line("    release: both # otherwise masks see only the first %d KiB of a response", maskReach>>10)
	}
	c.printMasks(a.offers, len(certain) > 0)
	p.line("")
	result := fmt.Sprintf("With these keys, the gateway's own comparison accepts %d of %s that it has kept.",
		covered, count(total, "differing exchange"))
	if total == 0 {
		result = "The profile covers a time that was equal so far, but will differ now and then."
	}
	if len(certain) < len(a.offers) {
		result += fmt.Sprintf(" With the masks in comments too, it accepts %d.", coveredByAll)
	}
	if coveredByAll < total {
		result += " So these keys alone do not protect the service."
	}
	p.prose("", "%s", result)
	if len(a.offers) > 0 {
		seen := "No client sent one of these values back during this watch, but one could do so later."
		if c.sentIsPart {
			seen = "Only a part of the requests was searched for these values, so a client may send one back."
		}
		p.prose("", "A mask is your word that the text does not matter: after a failover, a client gets the other server's. %s", seen)
	}
	return true
}

// printMasks prints the key compare with the service's own masks and the offers. Uncertain ones are comments.
func (c *Comparison) printMasks(offers []offer, hasCertain bool) {
	if len(offers) == 0 {
		return
	}
	p, own := &c.out, c.ownMasks()
	if hasCertain || len(own) > 0 {
		p.line("    compare:\n      mask:")
	} else {
		p.line("    # compare:\n    #   mask:")
	}
	for _, mask := range own {
		p.line("        - %s", yamlString(mask.String()))
	}
	for _, o := range offers {
		comment, sign := strings.ToUpper(o.comment[:1])+o.comment[1:]+".", ""
		if o.doubt != "" {
			comment = comment + " Your decision. " + o.doubt
			sign = "# "
		}
		p.wrap("        # ", "        # ", comment)
		p.line("        %s- %s", sign, yamlString(o.mask.String()))
	}
}

func yamlString(text string) string {
	if strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' }) {
		return fmt.Sprintf("%+q", text)
	}
	return "'" + strings.ReplaceAll(text, "'", "''") + "'"
}
