package explain

import (
	"bytes"
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"sttcp/configs"
)

const maxReasons = 3 // that follow the verdict

// Report returns the differences, the verdict with its reasons, and the service's YAML, as printable ASCII. It shows each kind of
// difference once, unless showsAll is true. Close all connections first.
func (t *Trial) Report(showsAll bool) (string, Verdict) {
	var out printer
	fields := t.fields()
	if !showsAll {
		fields = withoutConsequences(fields)
	}
	var masks []*regexp.Regexp
	var judgements []judgement
	for i, f := range fields {
		t.printField(&out, i+1, f, showsAll)
		if isNew := !slices.ContainsFunc(fields[:i], func(earlier *field) bool { return earlier.reason == f.reason }); isNew {
			judgements = append(judgements, judgement{f.verdict, fmt.Sprintf("Difference %d: %s", i+1, f.reason)})
		}
		if f.mask != nil {
			masks = append(masks, f.mask)
		}
	}
	t.verify(masks)
	judgements = slices.Concat([]judgement{t.obstacle}, t.doubts, judgements)
	verdict := slices.MaxFunc(judgements, func(a, b judgement) int { return cmp.Compare(a.verdict, b.verdict) }).verdict

	out.line("Compared %s with %s (%s), and found %s of difference.\n", count(t.connCount, "connection"), count(t.exchangeCount, "exchange"),
		count(t.compared, "byte"), count(len(fields), "kind"))
	out.line("Verdict: %s", verdict)
	if verdict >= Unsure {
		for _, j := range head(slices.DeleteFunc(judgements, func(j judgement) bool { return j.verdict != verdict }), maxReasons) {
			out.item(j.reason)
		}
	}
	for _, note := range t.notes(verdict, fields) {
		out.item(note)
	}
	t.printService(&out, verdict, fields)
	return out.String(), verdict
}

// withoutConsequences leaves out the rest of responses that have nothing in common, such as a page and an error.
func withoutConsequences(fields []*field) []*field {
	unrelated := map[*exchange]bool{}
	return slices.DeleteFunc(fields, func(f *field) bool {
		isConsequence := f.all(func(p place) bool { return unrelated[p.exchange] })
		for _, p := range f.places {
			unrelated[p.exchange] = unrelated[p.exchange] || f.verdict == CannotWork && f.mask == nil
		}
		return isConsequence
	})
}

func (t *Trial) printField(out *printer, number int, f *field, showsAll bool) {
	shown := f.places[:1]
	if showsAll {
		shown = f.places
	}
	out.line("Difference %d, seen %s", number, count(len(f.places), "time"))
	for _, p := range shown {
		cause := "greeting"
		if !p.isGreeting {
			cause = "after " + quote(p.request)
		}
		out.line("  connection %d, %s", p.conn.number, cause)
		out.difference([2]string{t.service.Servers[0].Name, t.service.Servers[1].Name}, p.pair, p.span)
	}
	out.line("%s\n", Wrap("  ", "  ", f.reason, width))
}

var httpSuccess = regexp.MustCompile(`HTTP/1\.[01] (?:101|2\d\d|304)`)

// verify doubts a trial that has seen too little, or whose exchanges the gateway would not accept with these further masks.
func (t *Trial) verify(masks []*regexp.Regexp) {
	masks = slices.Concat(t.masks(), masks)
	if slices.ContainsFunc(t.exchanges, func(e *exchange) bool { return !e.isEqualUnder(masks) }) {
		t.Doubt("Even with all masks, the gateway's comparison does not accept every exchange.")
	}
	if t.compared == 0 {
		t.Doubt("No response was compared. Use the service while this command runs.")
	}
	hasSucceeded := func(c *Conn) bool { return httpSuccess.Match(c.received) }
	if t.service.Protocol == configs.ProtocolHTTP && !slices.ContainsFunc(t.conns, hasSucceeded) {
		t.Doubt("No HTTP request has succeeded. If the servers refuse the name localhost, let the command --listen at another address.")
	}
	if slices.ContainsFunc(t.conns, func(c *Conn) bool { return bytes.HasPrefix(c.received, []byte("8=FIX")) }) {
		t.Doubt("Each FIX message has a time (52=) and a checksum (10=), and a failover between both gives the client a garbled message. " +
			"Each server also sends heartbeats by its own timer.")
	}
	if t.longestLag >= hold {
		t.Doubt(fmt.Sprintf("One server was %v behind the other server. The gateway gives a server up after lag.limit, which is %v by default.",
			t.longestLag.Round(time.Millisecond), hold))
	}
}

// notes returns what the operator must know beside the verdict.
func (t *Trial) notes(verdict Verdict, fields []*field) (notes []string) {
	add := func(applies bool, note string) {
		if applies {
			notes = append(notes, note)
		}
	}
	protocol, mayWork := t.service.Protocol, verdict <= Unsure && t.compared > 0
	challenge := slices.IndexFunc(fields, (*field).mayBeChallenge)
	add(challenge >= 0 && protocol != configs.ProtocolHTTP, fmt.Sprintf("Difference %d may be a challenge. "+
		"If a client computes its login from it, the backup refuses that login. Two legs need a login without a challenge.", challenge+1))
	add(verdict == WorksWithMasks, "The gateway's own comparison accepts all exchanges with the masks below. A mask hides a difference, "+
		"so use it only for text that no client relies on or sends back.")
	add(mayWork, "Both servers execute every request, so they must not share a database, a disk or a mail relay. If clients change data "+
		"of which each server keeps a copy, add `stateful: true`.")
	add(mayWork, fmt.Sprintf("Not seen: other requests and logins, clients that change the same data at once, and heartbeats after more "+
		"than %v of silence. To see those, leave a connection idle for some minutes, and then use it again.", t.longestIdle.Round(time.Second/10)))
	add(mayWork && t.connCount == 1, "Not seen: a second connection. Repeat the trial with two users.")
	add(mayWork && t.lacksRequests && len(fields) > 0, "Not seen: whether the later parts of long requests contain a value that differs.")
	add(mayWork && t.hasUnasked, "The servers send messages unasked. If a request crosses such a message, the connection can lose its backup.")
	add(protocol == "redis" || protocol == "postgres", "Two databases do not stay equal for long. Read docs/DATABASES.md.")
	add(protocol == configs.ProtocolHTTP, "With `legs: 1`, another server resumes a GET, but not a WebSocket or an event stream.")
	add(verdict >= Unsure && protocol != configs.ProtocolHTTP && t.obstacle != usesFTP, "With `legs: 1`, clients reconnect when their server dies, as with HAProxy.")
	return notes
}

// mayBeChallenge reports whether each connection gets another long value before the client has sent much.
func (f *field) mayBeChallenge() bool {
	isOnePerConn := len(f.places) > 1 && f.places[0].conn != f.places[1].conn
	return isOnePerConn && !f.isConstant() && f.all(func(p place) bool {
		before, _ := p.conn.sentAround(p.event)
		isLong := len(p.core()[0]) >= minUnique && len(p.core()[1]) >= minUnique
		return isLong && p.class != masked && !p.isTime() && len(before) < maxLine && len(before) < len(p.conn.sent)
	})
}

// printService prints the keys of the service. If the verdict is Unsure, the keys for two legs are comments.
func (t *Trial) printService(out *printer, verdict Verdict, fields []*field) {
	const indent = "        "
	s := t.service
	if s.Protocol == configs.ProtocolAuto || t.obstacle == usesTLS || t.obstacle == usesHTTP2 {
		s.Protocol = configs.ProtocolTCP
	}
	if s.IsConfigured {
		out.line("\nTake `protocol` and the keys from `legs` on into your file, and keep its other keys:\n")
	} else {
		out.line("\nPut this below `services:` in the gateway's file:\n")
	}
	out.line("      - name: %s", s.Name)
	out.line(indent+"ports: [%d]", s.Servers[0].Port)
	out.line(indent+"protocol: %s", s.Protocol)
	out.line(indent + "servers:")
	for i, server := range s.Servers {
		out.line(indent+"  - {name: s%d, address: %s, port: %d}", i+1, yamlString(server.Host), server.Port)
	}
	lead := indent
	if verdict >= Unsure {
		out.line(indent + "legs: 1")
		lead += "# "
	}
	if verdict > Unsure {
		return
	}
	if verdict == Unsure {
		out.line(lead + "If you can rule out the doubts above, write instead:")
	}
	out.line(lead + "legs: 2")
	if t.longestLag > noticeableLag {
		out.line(lead+"lag: {hold: %v} # one server was up to %v behind", hold, t.longestLag.Round(time.Millisecond))
	}
	for _, line := range t.maskKeys(fields) {
		out.line("%s%s", lead, line)
	}
}

// maskKeys returns the lines of the key compare, with the service's own masks and those of the fields.
func (t *Trial) maskKeys(fields []*field) (lines []string) {
	for _, mask := range t.service.Masks {
		lines = append(lines, "    - "+yamlString(mask.String()))
	}
	for i, f := range fields {
		if f.mask != nil {
			lines = append(lines, fmt.Sprintf("    - %s # difference %d", yamlString(f.mask.String()), i+1))
		}
	}
	if lines == nil {
		return nil
	}
	return append([]string{"compare:", "  mask:"}, lines...)
}

func yamlString(text string) string {
	if strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' }) {
		return fmt.Sprintf("%+q", text)
	}
	return "'" + strings.ReplaceAll(text, "'", "''") + "'"
}
