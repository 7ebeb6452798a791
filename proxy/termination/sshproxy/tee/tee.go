package tee

import (
	"hash/maphash"
	"time"
)

// Legs is the number of servers per channel. A leg is identified by its index, 0 or 1.
const Legs = 2

// TimeoutFactor times lag.limit is the timeout for a server without progress when there is no alternative to waiting, for example
// for the backup of a dead primary.
const TimeoutFactor = 16

// Grace is how long a server may work silently on a command that the other server has finished.
const Grace = time.Hour

// ChannelEnd is how a channel ended on a server.
type ChannelEnd uint8

// The values of ChannelEnd.
const (
	Running   ChannelEnd = iota
	Succeeded            // the program exited with status 0
	Failed               // the program exited with another status, or on a signal that the client can cause
	Closed               // the server closed the channel without a status
	Killed               // the program was killed, or the server could not reach a tunnel's target
	Lost                 // the connection to the server has ended
)

// DriftReason is why the servers may have different data after a channel.
type DriftReason uint8

// The kinds of drift.
const (
	NoDrift     DriftReason = iota
	Absent                  // the channel had no backup
	Interrupted             // a server did not run it to completion
	Late                    // the client saw it end while a server was still running it
	OtherEnd                // it succeeded on only one server
	OtherOutput             // the outputs differed
)

// Result is how the channel ended for the client.
type Result uint8

// The results of a channel.
const (
	Open          Result = iota
	Complete             // the client received all of the primary's output, and is sent its exit status
	Abandoned            // the client closed the channel first
	ServerLost           // the primary is lost, and no backup can continue
	OutputsDiffer        // the primary is lost, and the backup's output differs
)

// comparison is what a difference between the outputs means for the backup.
type comparison uint8

const (
	// asDialogue: the backup cannot take over, and is starved: it gets no more input. Any program may be an interpreter. The client's
	// next command may name a folder that only the primary has printed, so `cd` would fail on the backup, and `rm *` would empty
	// another folder.
	asDialogue comparison = iota
	// asStream: the backup cannot take over, but still gets the input, so that a file's time or rsync's random seed does not truncate
	// an upload.
	asStream
	// byTurns: the difference is forgotten at the client's next input.
	byTurns
)

// Config describes a new channel.
type Config struct {
	Primary   int
	HasBackup bool
	IsTunnel  bool // its ends are sockets, which have no exit status
	// MayCloseAtEOF is set if the client may answer the EOF by closing the channel, although it wants the exit status.
	MayCloseAtEOF bool
	// HasTurns is set if the backup gets input after a difference. A terminal's comparison then restarts at each input, so that it
	// can still fail over.
	HasTurns bool
	LagLimit time.Duration
}

// Tee is the state of one channel. Its methods must not be called concurrently.
type Tee struct {
	lagLimit time.Duration
	isTunnel bool
	holdsEOF bool      // the EOF waits for the program's end; see checkPrimary
	hasTurns bool      // see Config
	isAlone  bool      // the channel never had a backup
	now      time.Time // time of the last Advance
	deadline time.Time // when Advance must run again

	legs    [Legs]leg
	primary int
	result  Result

	terminal    bool
	comparison  comparison
	differs     bool          // the backup's output differs; with byTurns, since the last input
	hasDiffered bool          // the outputs have differed at some point
	isFramed    bool          // see SetFramed
	hasData     bool          // the client has sent data
	inputEnded  bool          // the client has sent EOF
	isUnread    bool          // see StopReading
	isOvertaken bool          // see Late
	writing     [Streams]bool // a piece is being written to the client
	eof         bool          // EOF is to be sent to the client

	// When each of these conditions began to hold, or zero if it does not hold.
	behindSince, blockedSince, awaitedSince, endedSince time.Time
}

// leg is the channel on one server.
type leg struct {
	live     bool
	isSilent bool
	isCut    bool // dropped while its program was running, without the client asking for that
	end      ChannelEnd
	eof      bool // the server itself has ended the output

	outputs  [Streams]output
	paced    []*Input // inputs held back until the backup's output catches up
	lanes    [Lanes]inputQueueState
	fed      int64 // bytes of data sent
	gotEnd   bool  // the end of the data has been sent
	gotClose bool  // the close of the channel has been sent

	readAt     time.Time // time of the last output
	progressAt time.Time // when input was last released or sent, or output last caught up with the client's
	starvedAt  time.Time // when the tee stopped this leg's input for good, or zero; see starve
}

// New returns the state of a channel that has not been opened on its servers yet.
func New(now time.Time, config Config) *Tee {
	t := &Tee{now: now, lagLimit: config.LagLimit, isTunnel: config.IsTunnel, isAlone: !config.HasBackup, primary: config.Primary}
	t.holdsEOF = config.MayCloseAtEOF && !config.IsTunnel
	t.hasTurns = config.HasTurns
	if t.hasTurns {
		t.comparison = asStream
	}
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

// SetTerminal marks the channel as a terminal.
func (t *Tee) SetTerminal() {
	t.terminal = true
	if t.hasTurns {
		t.comparison = byTurns
	}
}

// SetTransfer records that the input belongs to a file transfer and holds no commands, so that the backup gets it after a difference
// too. Call it before the first data. It has no effect on a terminal.
func (t *Tee) SetTransfer() {
	if !t.terminal {
		t.comparison = asStream
	}
}

// SetFramed records that the input consists of requests with lengths, as in SFTP, so that the program can detect truncated
// input.
func (t *Tee) SetFramed() { t.isFramed = true }

// SetSilent records whether a server has stopped answering. The channel drops a silent server if the other server can
// continue.
func (t *Tee) SetSilent(leg int, isSilent bool) { t.legs[leg].isSilent = isSilent }

// ConfirmEOF reports that a server itself has ended its output. Pieces may still follow, until Drain.
func (t *Tee) ConfirmEOF(leg int) { t.legs[leg].eof = true }

// SetEnd reports how a leg ended. Pieces may still follow, until Drain.
func (t *Tee) SetEnd(leg int, end ChannelEnd) {
	if l := &t.legs[leg]; l.live {
		l.end = end
	}
}

// StopReading reports that the client wants no more output, as in `ssh host cat file | head`.
func (t *Tee) StopReading() { t.isUnread = true }

// Abandon reports that the client has closed the channel or its connection. Its remaining input may still follow.
func (t *Tee) Abandon() {
	if t.result == Open {
		t.StopReading()
		t.result = Abandoned
	}
}

// Primary returns the leg whose output the client receives.
func (t *Tee) Primary() int { return t.primary }

// Live reports whether the channel still uses a leg.
func (t *Tee) Live(leg int) bool { return t.legs[leg].live }

// IsCut reports whether the tee has dropped a server whose program was still running. Closing the channel would tell the
// program that its input is complete, so the caller closes the whole connection to that server instead.
func (t *Tee) IsCut(leg int) bool { return t.legs[leg].isCut }

// MayHoldPartialFile reports whether the tee has withheld input from a program that may have been storing it. Even a program that
// got no data may have truncated a file. A program that has exited without the input, and like the primary's, did not need it.
//
// What is typed at a terminal is not a file. A tunnel only loses its backup, like a connection to a service with two legs. Otherwise
// each tunnel to a web server would make a server stale by its Date header.
func (t *Tee) MayHoldPartialFile(leg int) bool {
	own, other := &t.legs[leg], &t.legs[1-leg]
	hasExitedAlike := own.hasExited() && own.end == other.end
	mayReadFile := !t.terminal && !t.isTunnel
	return mayReadFile && own.isStarved() && !own.live && !hasExitedAlike
}

// HasData reports whether the client has sent data.
func (t *Tee) HasData() bool { return t.hasData }

// HasGotEnd reports whether a leg has been sent the end of the client's data.
func (t *Tee) HasGotEnd(leg int) bool { return t.legs[leg].gotEnd }

// EndOf returns how a leg ended.
func (t *Tee) EndOf(leg int) ChannelEnd { return t.legs[leg].end }

// Fed returns the number of data bytes sent to a leg.
func (t *Tee) Fed(leg int) int64 { return t.legs[leg].fed }

// EOF reports whether the end of the output is to be sent to the client.
func (t *Tee) EOF() bool { return t.eof }

// Result returns how the channel ended for the client.
func (t *Tee) Result() Result { return t.result }

// Done reports whether the channel has ended for the client and on all servers.
func (t *Tee) Done() bool { return t.result != Open && !t.legs[0].live && !t.legs[1].live }

// OutputsHaveDiffered reports whether the servers' outputs have differed at any point.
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
	case !isBackup && other.isInterrupted():
		return NoDrift // the primary has got further, so it remains the reference
	case own.isInterrupted():
		return Interrupted
	case other.isInterrupted() || !isBackup:
		return NoDrift
	case t.isOvertaken:
		return Late
	case own.end != Running && other.end != Running && own.end != other.end:
		return OtherEnd
	case t.hasDiffered:
		return OtherOutput
	}
	return NoDrift
}

// Protected reports whether a backup could continue, as far as its output is known.
func (t *Tee) Protected() bool {
	return t.readiness() != unable
}

// Lag returns how long the backup has been behind the client, or has kept it from sending.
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

// Deadline returns when Advance must be called again without an event. It is zero if no timer is needed.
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

// track records when a condition began to hold, and returns the condition.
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
