package ordinarydays

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"sttcp/proxy/operator/status"
)

// record is all that was observed in a trial. The oracle needs nothing else.
type record struct {
	trial
	pairs      []*pair
	struck     span          // from the event's beginning until its command has returned
	refusal    error         // of that command
	log        []logLine     // of the gateways, since they were ready
	unverified string        // why the service is unverified at the end, if it is
	leftovers  error         // what the gateway has kept after the last client
	hiccup     time.Duration // the longest time for which the machine did not run the test

	isStrict         bool // times are judged closely
	hasPatientTimers bool
}

// pair is one script's two connections.
type pair struct {
	*dialogue
	direct, gateway view
	samples         []sample  // what the status has said about the connection, oldest first
	lines           []logLine // what the log says about the connection
}

// view is what the client and the servers of a connection have seen.
type view struct {
	address  string   // the client's
	bytes    int      // correct bytes that the client has read
	end      end      // stillOpen if the client has left without seeing an end
	timings  []timing // of each move that the client has begun
	receipts []serverRead

	hasUnacknowledged bool // the client has left with bytes that it has not seen acknowledged
}

// end is how a stream has ended for its reader.
type end string

const (
	stillOpen end = ""
	byFIN     end = "FIN"
	byRST     end = "RST"
	byRefusal end = "its own refusal" // of a server, to read on
	hanging   end = "a hang"
	wrongByte end = "a wrong byte"
)

// serverRead says that a server has read a complete request, or else the end of a connection.
type serverRead struct {
	Host    string
	Script  int
	Request int
	Bytes   int // so far
	End     end
}

// clock returns the time since the beginning of a trial.
type clock func() time.Duration

func newClock() clock {
	began := time.Now()
	return func() time.Duration { return time.Since(began) }
}

type span struct{ from, to time.Duration }

func (s span) length() time.Duration    { return s.to - s.from }
func (s span) overlaps(other span) bool { return s.from <= other.to && other.from <= s.to }
func (s span) contains(other span) bool { return s.from <= other.from && other.to <= s.to }

type timing struct {
	span
	longestWait time.Duration // without any progress
}

type sample struct {
	span // of the question
	status.Connection
}

// pairOf returns the connection that a line of the log concerns, or nil.
func (r *record) pairOf(line logLine) *pair {
	for _, p := range r.pairs {
		if slices.Contains(p.lines, line) {
			return p
		}
	}
	return nil
}

// lastSample returns the last sample within a span.
func (p *pair) lastSample(within span) (last sample, exists bool) {
	for _, s := range p.samples {
		if within.contains(s.span) {
			last, exists = s, true
		}
	}
	return last, exists
}

// endLine returns the connection's line in the connection log, or "". A successor can log the connection once more.
func (p *pair) endLine() logLine {
	for _, line := range p.lines {
		if line.field("msg") == "connection ended" {
			return line
		}
	}
	return ""
}

func (p *pair) hasLogged(words string) bool {
	return slices.ContainsFunc(p.lines, func(line logLine) bool { return strings.Contains(string(line), words) })
}

// lastMove returns the last move that the client of a view has begun.
func (p *pair) lastMove(v view) move { return p.moves[len(v.timings)-1] }

func (v view) life() span { return span{v.timings[0].from, v.timings[len(v.timings)-1].to} }

func (v view) longestWait() (longest time.Duration) {
	for _, t := range v.timings {
		longest = max(longest, t.longestWait)
	}
	return longest
}

// executions returns the servers that have read a request completely.
func (v view) executions(request int) (hosts []string) {
	for _, r := range v.receipts {
		if r.End == stillOpen && r.Request == request {
			hosts = append(hosts, r.Host)
		}
	}
	return hosts
}

// serverEnds returns the last receipt of each server's connection.
func (v view) serverEnds() []serverRead {
	return slices.DeleteFunc(slices.Clone(v.receipts), func(r serverRead) bool { return r.End == stillOpen })
}

func (v view) String() string {
	return fmt.Sprintf("%d bytes and %s at %.2fs", v.bytes, cmp.Or(v.end, "no end"), v.life().to.Seconds())
}

// logLine is a line of a gateway's log.
type logLine string

// field returns the value of a key, or "".
func (l logLine) field(key string) string {
	_, rest, _ := strings.Cut(" "+string(l), " "+key+"=")
	if quoted, err := strconv.QuotedPrefix(rest); err == nil {
		return strings.Trim(quoted, `"`)
	}
	value, _, _ := strings.Cut(rest, " ")
	return value
}

// waitForData returns the client's longest wait for bytes of a response through the gateway.
func (p *pair) waitForData() (longest time.Duration) {
	for i, t := range p.gateway.timings {
		if p.moves[i].verb.isAmong(read, sip) {
			longest = max(longest, t.longestWait)
		}
	}
	return longest
}
