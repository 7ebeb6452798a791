// Package tee has the rules for one SSH channel that runs on two servers: both get the client's input, and the client
// gets the primary's output. The tee stores no output. It accepts the backup's only as far as the primary has come, and
// compares keyed checksums.
//
// The package is pure: it has no goroutine, socket or clock. The caller reports events, calls Advance, and then asks what
// to do. docs/design/termination.md has the rules in prose.
package tee

import (
	"hash/maphash"
	"time"
)

// Legs is the number of servers of a channel. A leg is an index below it.
const Legs = 2

// Patience is the factor of lag.limit for which a leg may make no progress if nothing better is left to do.
const Patience = 16

// End is how a channel has ended at a server.
type End uint8

// The ends of a leg.
const (
	Running   End = iota
	Succeeded     // the program has exited with status 0
	Failed        // the program has exited with another status, or by a signal that the client can cause
	Closed        // the server has closed the channel without a status
	Killed        // the program was killed, or the server has not reached a tunnel's target
	Lost          // the connection to the server has ended
)

// Aversion orders the reasons to leave a server. A channel leaves the leg with the higher one, if it can.
type Aversion uint8

// The reasons to leave a server.
const (
	Wanted Aversion = iota
	Draining
	Down
	Silent
)

// Result is how the channel has ended for the client.
type Result uint8

// The results of a channel.
const (
	Open          Result = iota
	Complete             // the client has got all of the primary's output, and gets its exit status
	Abandoned            // the client has closed the channel first
	ServerLost           // the primary is lost, and no backup can continue
	OutputsDiffer        // the primary is lost, and the backup's output differs
)

// Config describes a new channel.
type Config struct {
	Primary   int
	HasBackup bool
	LagLimit  time.Duration
}

// Tee is the state of one channel. Its methods must not be called concurrently.
type Tee struct {
	lagLimit time.Duration
	now      time.Time // of the last Advance
	deadline time.Time // when Advance must run again

	legs    [Legs]leg
	primary int
	result  Result

	terminal   bool
	differs    bool          // the backup's output is not the client's; in a terminal: since the last input
	drifted    bool          // the outputs have differed at some time
	unanswered time.Time     // of the first input since the primary's last output
	writing    [Streams]bool // a piece is on its way to the client
	paused     bool          // the primary's output waits, so that the backup can catch up and replace it
	eof        bool          // the client gets the end of the output

	// Since when these conditions have held, or zero.
	behindSince, aheadSince, awaitedSince, endedSince time.Time
}

// leg is the channel at one server.
type leg struct {
	live     bool
	aversion Aversion
	end      End
	eof      bool // the server itself has ended the output

	outputs [Streams]output
	paced   []*Input // inputs that wait for the backup's output
	lanes   [Lanes]lane
	fed     int64 // bytes of data sent

	readAt     time.Time // of the last output
	progressAt time.Time // of the last input released or sent, or of the last output that the client had got before
	stuckSince time.Time
}

// New returns the state of a channel that has not been opened at its servers yet.
func New(now time.Time, config Config) *Tee {
	t := &Tee{now: now, lagLimit: config.LagLimit, primary: config.Primary}
	seed := maphash.MakeSeed()
	for i := range t.legs {
		l := &t.legs[i]
		l.live = i == config.Primary || config.HasBackup
		l.progressAt = now
		for s := range l.outputs {
			l.outputs[s].sum.SetSeed(seed)
		}
	}
	return t
}

// SetTerminal reports that the channel is a terminal, which may change servers although their outputs differ.
func (t *Tee) SetTerminal() { t.terminal = true }

// SetAversion reports how much the channel should leave a leg.
func (t *Tee) SetAversion(leg int, aversion Aversion) { t.legs[leg].aversion = aversion }

// ConfirmEOF reports that a server itself has ended its output. Pieces may still follow, until Drain.
func (t *Tee) ConfirmEOF(leg int) { t.legs[leg].eof = true }

// SetEnd reports how a leg has ended. Pieces may still follow, until Drain.
func (t *Tee) SetEnd(leg int, end End) { t.legs[leg].end = end }

// Abandon reports that the client has closed the channel, or its connection. Its remaining input may still follow.
func (t *Tee) Abandon() {
	if t.result == Open {
		t.result = Abandoned
	}
}

// Primary returns the leg whose output the client gets.
func (t *Tee) Primary() int { return t.primary }

// Live reports whether the channel still uses a leg. If not, the caller closes the channel at this server.
func (t *Tee) Live(leg int) bool { return t.legs[leg].live }

// EndOf returns how a leg has ended.
func (t *Tee) EndOf(leg int) End { return t.legs[leg].end }

// Fed returns the bytes of data that a leg has been sent.
func (t *Tee) Fed(leg int) int64 { return t.legs[leg].fed }

// EOF reports whether the client gets the end of the output.
func (t *Tee) EOF() bool { return t.eof }

// Result returns how the channel has ended for the client.
func (t *Tee) Result() Result { return t.result }

// Done reports whether the channel has ended for the client and at all servers.
func (t *Tee) Done() bool { return t.result != Open && !t.legs[0].live && !t.legs[1].live }

// Drifted reports whether the servers' outputs have differed at some time.
func (t *Tee) Drifted() bool { return t.drifted }

// Protected reports whether a backup could continue, as far as its output is known.
func (t *Tee) Protected() bool {
	return t.readiness() != unable
}

// Lag returns for how long the backup has been behind the client.
func (t *Tee) Lag(now time.Time) time.Duration {
	if t.behindSince.IsZero() {
		return 0
	}
	return now.Sub(t.behindSince)
}

// Waiting reports whether one server has done something that the other one has not. Only then can silence do harm.
func (t *Tee) Waiting() bool {
	primary, backup := t.roles()
	if !primary.live || !backup.live {
		return false
	}
	inputWaits := primary.hasInput() || backup.hasInput()
	outputWaits := backup.holdsOutput() || t.isBehind()
	areUnequal := t.differs || primary.end != backup.end
	return inputWaits || outputWaits || areUnequal
}

// Deadline returns when Advance must be called again without an event. It is zero if no time matters.
func (t *Tee) Deadline() time.Time { return t.deadline }

func (t *Tee) roles() (primary, backup *leg) { return &t.legs[t.primary], &t.legs[1-t.primary] }

// elapsed reports whether a period is over. If not, it makes its end a deadline.
func (t *Tee) elapsed(since time.Time, period time.Duration) bool {
	end := since.Add(period)
	if !t.now.Before(end) {
		return true
	}
	if t.deadline.IsZero() || end.Before(t.deadline) {
		t.deadline = end
	}
	return false
}

// track keeps the time since which a condition has held, and returns the condition.
func (t *Tee) track(since *time.Time, holds bool) bool {
	if !holds {
		*since = time.Time{}
	} else if since.IsZero() {
		*since = t.now
	}
	return holds
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
