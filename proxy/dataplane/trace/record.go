// Package trace reads the data plane's flight recorder (proxy/dataplane/bpf/tc/trace.h), saves its records in files, and prints them as a
// timeline. It reads the pinned maps directly, so a trace continues while the daemon is reloading or down.
//
// For `sttcp trace`, the data plane records each step of the selected connections. A record contains the step's input and output,
// and the connection's state before and after it. The model (e2e/model) can thus replay any step, even after a gap.
//
// The reader erases all digests, because the digests of single keystrokes would reveal these keystrokes. A replay therefore
// cannot find a bug in the digest arithmetic.
package trace

import (
	"fmt"
	"strings"
	"time"

	"sttcp/proxy/types/conn"
)

// Record is a step of the core, a dropped packet, or a gap. It contains neither payload nor digests.
type Record struct {
	At     time.Time
	Missed uint64 // if not 0, the record is a gap: this many records were overwritten before they were read
	conn.RawTraceRecord
}

// IsStep reports whether the core has run, so that Before, After and Step are valid.
func (r *Record) IsStep() bool { return r.Missed == 0 && r.Kind == conn.TraceStep }

// Sends reports whether a step sends a segment to a leg's server, or to conn.Client.
func (r *Record) Sends(end int) bool { return r.Step.Effects.Send>>end&1 != 0 }

func (r *Record) isCommand() bool { return r.From > conn.Client }

// Digests returns all digests in a connection and a step.
func Digests(c *conn.RawConn, s *conn.RawStep) []*uint64 {
	return []*uint64{
		&c.Proof.Balance, &c.Delivered.Sum, &c.Delivered.AheadSum,
		&s.Command.Balance, &s.Command.Digest, &s.RxPlan.Balance, &s.Digest.Sum, &s.Effects.Tap.Digest,
	}
}

// Redact erases the digests. They are linear, so they would reveal short payloads such as keystrokes, and known payloads would reveal their
// key. It also erases what earlier packets, possibly from other clients, left in unused fields.
func (r *Record) Redact() {
	if !r.IsStep() {
		r.Before = conn.RawConn{}
		r.After = conn.RawConn{}
		r.Step = conn.RawStep{}
	}
	if r.HasEntry == 0 {
		clear(r.Leg[:])
	}
	if !r.isCommand() {
		r.Step.Command = conn.RawCommand{}
	}
	for end := range r.Step.Out {
		if !r.Sends(end) {
			r.Step.Out[end] = conn.RawSegment{}
		}
		clearAbsentOptions(&r.Step.Out[end])
	}
	for _, c := range []*conn.RawConn{&r.Before, &r.After} {
		for _, digest := range Digests(c, &r.Step) {
			*digest = 0
		}
	}
}

// clearAbsentOptions erases the values of the TCP options that are absent from a segment. The core does not always write them.
func clearAbsentOptions(s *conn.RawSegment) {
	options := conn.Option(s.Options)
	if options&conn.OptMss == 0 {
		s.Mss = 0
	}
	if options&conn.OptWscale == 0 {
		s.Wscale = 0
	}
	if options&conn.OptTs == 0 {
		s.Tsval = 0
		s.Tsecr = 0
	}
	clear(s.Sack[min(2*int(s.Sacks), len(s.Sack)):])
}

// Names holds the names of services and servers by their IDs in the data plane. Without a name, an address is printed.
type Names struct {
	Services map[uint16]string `json:"services"`
	Servers  map[uint16]string `json:"servers"`
}

// end returns the name of a leg's server, of the client, or of the daemon.
func (n Names) end(r *Record, end int) string {
	switch {
	case end == conn.Client:
		return "the client"
	case end > conn.Client:
		return "the daemon"
	case n.Servers[r.Server[end]] != "":
		return n.Servers[r.Server[end]]
	}
	_, server := r.Leg[end].AddrPorts()
	return server.String()
}

// Describe returns a line for a record's packet or command, and a line for each segment that the core sent.
func (n Names) Describe(r *Record) []string {
	input := describeSegment(&r.In)
	switch {
	case r.isCommand():
		input = "command " + conn.CommandKindNames[r.Step.Command.Kind]
	case r.Step.Origin != conn.OriginWire:
		input += " (injected by the daemon)"
	}
	lines := []string{fmt.Sprintf("from %s: %s", n.end(r, int(r.From)), input)}
	for end := range r.Step.Out {
		if r.Sends(end) {
			lines = append(lines, fmt.Sprintf("  to %s: %s", n.end(r, end), describeSegment(&r.Step.Out[end])))
		}
	}
	return lines
}

// The flags of a TCP header (RFC 9293, 3.1).
const (
	flagFIN = 1 << iota
	flagSYN
	flagRST
)

// describeSegment formats a segment like `tcpdump -S`, with the numbers that are on the wire.
func describeSegment(s *conn.RawSegment) string {
	var flags, options strings.Builder
	for i, letter := range "FSRP.UEW" {
		if s.Flags>>i&1 != 0 {
			flags.WriteRune(letter)
		}
	}
	for i := range min(int(s.Sacks), len(s.Sack)/2) {
		fmt.Fprintf(&options, " sack %d:%d", s.Sack[2*i], s.Sack[2*i+1])
	}
	if conn.Option(s.Options)&conn.OptTs != 0 {
		fmt.Fprintf(&options, " ts %d echo %d", s.Tsval, s.Tsecr)
	}
	return fmt.Sprintf("[%s] seq %d ack %d win %d length %d%s", &flags, s.Seq, s.Ack, s.Window, s.Len, &options)
}
