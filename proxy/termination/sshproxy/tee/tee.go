// Package tee has the rules for one SSH channel that runs on two servers. Both servers get the client's input, and the client
// gets the primary's output. The tee stores no output: it reads the backup's output only up to the primary's position, and
// compares keyed checksums. A leg is the channel at one server.
//
// The tee never sends an EOF that the client has not sent, because a program would treat its truncated input as complete. So
// the client waits for a slow program, and the tee gives up only a server that has stopped answering.
//
// The package is pure: it has no goroutine, socket or clock. The caller reports events, calls Advance, and then asks what to
// do. docs/design/termination.md has the rules in prose.
package tee

import (
	"hash/maphash"
	"time"
)

// Legs is the number of servers of a channel. A leg is an index below it.
const Legs = 2

// TimeoutFactor times lag.limit is the timeout for a server without progress when there is no alternative to waiting, for example
// for the backup of a dead primary.
const TimeoutFactor = 16

// Grace is how long a server may work in silence on a command that the other server has finished.
const Grace = time.Hour

// ChannelEnd is how a channel has ended at a server.
type ChannelEnd uint8

// The ends of a leg.
const (
	Running   ChannelEnd = iota
	Succeeded            // the program has exited with status 0
	Failed               // the program has exited with another status, or by a signal that the client can cause
	Closed               // the server has closed the channel without a status
	Killed               // the program was killed, or the server has not reached a tunnel's target
	Lost                 // the connection to the server has ended
)

// DriftReason is why the servers may have different data after a channel.
type DriftReason uint8

// The kinds of drift.
const (
	NoDrift     DriftReason = iota
	Absent                  // the channel has had no backup
	Interrupted             // a server has not run it to its end
	Late                    // the client has learnt of its end while a server still ran it
	OtherEnd                // it has succeeded at only one server
	OtherOutput             // it has had input, and the outputs have differed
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
	IsTunnel  bool // its ends are sockets, which have no exit status
	LagLimit  time.Duration
}

// Tee is the state of one channel. Its methods must not be called concurrently.
type Tee struct {
	lagLimit time.Duration
	isTunnel bool
	isAlone  bool      // it has never had a backup
	now      time.Time // of the last Advance
	deadline time.Time // when Advance must run again

	legs    [Legs]leg
	primary int
	result  Result

	terminal    bool
	differs     bool          // the backup's output is not the client's; in a terminal: since the last input
	hasDiffered bool          // the outputs have differed at some time
	isFramed    bool          // see SetFramed
	hasData     bool          // the client has sent data
	inputEnded  bool          // the client has ended them
	isOvertaken bool          // see Late
	writing     [Streams]bool // a piece is on its way to the client
	eof         bool          // the client gets the end of the output

	// Since when these conditions have held, or zero.
	behindSince, blockedSince, awaitedSince, endedSince time.Time
}

// leg is the channel at one server.
type leg struct {
	live     bool
	isSilent bool
	isCut    bool // it was dropped while its program ran, and the client has not asked for that
	end      ChannelEnd
	eof      bool // the server itself has ended the output

	outputs  [Streams]output
	paced    []*Input // inputs that wait for the backup's output
	lanes    [Lanes]inputQueueState
	fed      int64 // bytes of data sent
	gotEnd   bool  // the end of the data has been sent
	gotClose bool  // the close of the channel has been sent

	readAt     time.Time // of the last output
	progressAt time.Time // of the last input released or sent, or of the last output that the client had got before
}

// New returns the state of a channel that has not been opened at its servers yet.
func New(now time.Time, config Config) *Tee {
	t := &Tee{now: now, lagLimit: config.LagLimit, isTunnel: config.IsTunnel, isAlone: !config.HasBackup, primary: config.Primary}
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

// SetTerminal marks the channel as a terminal, which may fail over even if the servers' outputs differ.
func (t *Tee) SetTerminal() { t.terminal = true }

// SetFramed records that the input consists of requests with lengths, as in SFTP, so that the program can detect truncated
// input.
func (t *Tee) SetFramed() { t.isFramed = true }

// SetSilent records whether a server has stopped answering. The channel drops a silent server if the other server can
// continue.
func (t *Tee) SetSilent(leg int, isSilent bool) { t.legs[leg].isSilent = isSilent }

// ConfirmEOF reports that a server itself has ended its output. Pieces may still follow, until Drain.
func (t *Tee) ConfirmEOF(leg int) { t.legs[leg].eof = true }

// SetEnd reports how a leg has ended. Pieces may still follow, until Drain.
func (t *Tee) SetEnd(leg int, end ChannelEnd) {
	if l := &t.legs[leg]; l.live {
		l.end = end
	}
}

// Abandon reports that the client has closed the channel, or its connection. Its remaining input may still follow.
func (t *Tee) Abandon() {
	if t.result == Open {
		t.result = Abandoned
	}
}

// Primary returns the leg whose output the client gets.
func (t *Tee) Primary() int { return t.primary }

// Live reports whether the channel still uses a leg.
func (t *Tee) Live(leg int) bool { return t.legs[leg].live }

// IsCut reports whether the tee has dropped a server whose program was still running. Closing the channel would tell the
// program that its input is complete, so the caller closes the whole connection to that server instead.
func (t *Tee) IsCut(leg int) bool { return t.legs[leg].isCut }

// HasData reports whether the client has sent data.
func (t *Tee) HasData() bool { return t.hasData }

// HasGotEnd reports whether a leg has been sent the end of the client's data.
func (t *Tee) HasGotEnd(leg int) bool { return t.legs[leg].gotEnd }

// EndOf returns how a leg has ended.
func (t *Tee) EndOf(leg int) ChannelEnd { return t.legs[leg].end }

// Fed returns the bytes of data that a leg has been sent.
func (t *Tee) Fed(leg int) int64 { return t.legs[leg].fed }

// EOF reports whether the client gets the end of the output.
func (t *Tee) EOF() bool { return t.eof }

// Result returns how the channel has ended for the client.
func (t *Tee) Result() Result { return t.result }

// Done reports whether the channel has ended for the client and at all servers.
func (t *Tee) Done() bool { return t.result != Open && !t.legs[0].live && !t.legs[1].live }

// OutputsHaveDiffered reports whether the servers' outputs have differed at some time.
func (t *Tee) OutputsHaveDiffered() bool { return t.hasDiffered }

// Drift returns why this channel may have left a server with different data than the client expects, or NoDrift. The result
// can change until the channel is done.
func (t *Tee) Drift(leg int) DriftReason {
	own, other := &t.legs[leg], &t.legs[1-leg]
	isBackup := leg != t.primary
	switch {
	case isBackup && t.isAlone:
		return Absent
	case t.isAlone:
		return NoDrift
	case own.isInterrupted():
		return Interrupted
	case other.isInterrupted() || !isBackup:
		return NoDrift
	case t.isOvertaken:
		return Late
	case own.end != Running && other.end != Running && own.end != other.end:
		return OtherEnd
	case t.hasData && t.hasDiffered:
		return OtherOutput
	}
	return NoDrift
}

// Protected reports whether a backup could continue, as far as its output is known.
func (t *Tee) Protected() bool {
	return t.readiness() != unable
}

// Lag returns for how long the backup has been behind the client, or has kept it from sending.
func (t *Tee) Lag(now time.Time) time.Duration {
	if t.behindSince.IsZero() {
		return 0
	}
	return now.Sub(t.behindSince)
}

// Waiting reports whether the channel is waiting for a server, for example because the other server is ahead. Only then does
// the caller need to probe for a silent server.
func (t *Tee) Waiting() bool {
	primary, backup := t.roles()
	if !primary.live || !backup.live {
		return t.result != Open && !t.Done()
	}
	inputWaits := primary.hasInput() || backup.hasInput()
	outputWaits := backup.holdsOutput() || t.isBehind()
	areUnequal := t.differs || primary.end != backup.end
	return inputWaits || outputWaits || areUnequal
}

// Deadline returns when Advance must be called again without an event. It is zero if no time matters.
func (t *Tee) Deadline() time.Time { return t.deadline }

func (t *Tee) roles() (primary, backup *leg) { return &t.legs[t.primary], &t.legs[1-t.primary] }

// elapsed reports whether period has passed since the given time. If not, it makes sure that Deadline is no later than the
// period's end.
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
