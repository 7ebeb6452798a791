package tee

import (
	"slices"
	"time"
)

const (
	// QueueLimit is the number of bytes of input that may wait in one lane of one leg.
	QueueLimit = 1 << 20
	// inputOverhead is the approximate memory use of an input without its payload, in bytes.
	inputOverhead = 256
	// quiet is the pause after which a terminal's output is considered finished.
	quiet = 50 * time.Millisecond
)

// InputQueue identifies one of a leg's two input queues, or lanes. Requests overtake data that a server is not reading, as they
// do in SSH. Data never overtakes a request, because sshd discards data that arrives before its program has been requested.
type InputQueue uint8

// The lanes of a leg.
const (
	Data InputQueue = iota // data, its end, and the close of the channel
	Requests
	Lanes
)

// Reply is a server's reply to an input.
type Reply uint8

// The replies to an input.
const (
	NoReply Reply = iota // none is wanted, none has arrived yet, or the channel has ended
	Accepted
	Refused
)

// Input is something that the client has sent.
type Input struct {
	InputQueue InputQueue
	Size       int  // bytes of payload
	Ends       bool // it is the end of the data
	Closes     bool // it closes the channel
	// Send is for the caller of NextInput. The tee never calls it.
	Send func(leg int) Reply

	at         time.Time
	seen       [Streams]outputPosition // what the client had received when it sent this
	isBoundary bool                    // a terminal's comparison restarts here
	replies    [Legs]Reply
}

type inputQueueState struct {
	ready   []*Input // the first input may be in flight
	sending bool
	bytes   int // including the leg's paced inputs
}

// HasRoom reports whether Add may be called for a lane.
func (t *Tee) HasRoom(inputQueue InputQueue) bool {
	return t.legs[0].lanes[inputQueue].bytes < QueueLimit && t.legs[1].lanes[inputQueue].bytes < QueueLimit
}

// Add queues an input for all legs.
//
// If the gateway itself has closed the client's channel, Add drops a command's EOF. The client may have had more to send, and
// the command must not mistake its truncated input for complete input.
func (t *Tee) Add(now time.Time, in *Input) {
	isEndedByGateway := t.result != Open && t.result != Abandoned
	endsCommandsData := (in.Ends || in.Closes) && !t.isTunnel && !t.isFramed
	if endsCommandsData && isEndedByGateway {
		return
	}
	primary, backup := t.roles()
	in.at = now
	in.isBoundary = t.comparison == byTurns
	for s := range primary.outputs {
		in.seen[s] = primary.outputs[s].position()
		if in.isBoundary {
			primary.outputs[s].sum.Reset()
		}
	}
	t.hasData = t.hasData || in.InputQueue == Data && in.Size > 0
	t.inputEnded = t.inputEnded || in.Ends
	if primary.live {
		primary.lanes[in.InputQueue].bytes += in.Size + inputOverhead
		primary.makeReady(in)
	}
	if backup.live && !backup.isStarved() {
		backup.lanes[in.InputQueue].bytes += in.Size + inputOverhead
		backup.paced = append(backup.paced, in)
	}
}

// NextInput returns the input that the caller must now send to a leg, or nil. The caller then calls Sent.
func (t *Tee) NextInput(leg int, which InputQueue) *Input {
	l := &t.legs[leg]
	inputQueueState := &l.lanes[which]
	if inputQueueState.sending || len(inputQueueState.ready) == 0 {
		return nil
	}
	if which == Data && len(l.lanes[Requests].ready) > 0 {
		return nil
	}
	inputQueueState.sending = true
	return inputQueueState.ready[0]
}

// Sent reports that the input from NextInput has been sent, along with the server's reply.
func (t *Tee) Sent(now time.Time, leg int, which InputQueue, reply Reply) {
	l := &t.legs[leg]
	if !l.live {
		return
	}
	inputQueueState := &l.lanes[which]
	in := pop(&inputQueueState.ready)
	inputQueueState.sending = false
	inputQueueState.bytes = inputQueueState.bytes - in.Size - inputOverhead
	l.progressAt = now
	l.gotEnd = l.gotEnd || in.Ends
	l.gotClose = l.gotClose || in.Closes
	if which == Data {
		l.fed += int64(in.Size)
	}
	if in.Closes && l.fed == 0 {
		l.drop() // the server has nothing to store, and its program may run for a long time
	}
	in.replies[leg] = reply
	if other := in.replies[1-leg]; reply != NoReply && other != NoReply {
		if _, backup := t.roles(); reply != other {
			backup.drop()
		}
	}
}

// ReplyTo returns the reply to send to the client for an input.
func (t *Tee) ReplyTo(in *Input) Reply { return in.replies[t.primary] }

// release passes the backup its oldest delayed input if mayRelease allows it, and reports whether it did.
func (t *Tee) release() bool {
	_, backup := t.roles()
	if len(backup.paced) == 0 || !t.mayRelease(backup.paced[0]) {
		return false
	}
	in := pop(&backup.paced)
	backup.makeReady(in)
	backup.progressAt = t.now
	if in.isBoundary {
		t.hasDiffered = t.hasDiffered || !backup.hasReached(in.seen)
		t.differs = false
		for s := range backup.outputs {
			backup.outputs[s].count = in.seen[s].count
			backup.outputs[s].sum.Reset()
		}
	}
	return true
}

// mayRelease reports whether the backup has sent as much as the client had received before an input. Otherwise a slow backup
// would receive a password before its prompt and discard it. A backup may never send as much, so the wait is bounded.
func (t *Tee) mayRelease(in *Input) bool {
	_, backup := t.roles()
	reached := backup.hasReached(in.seen)
	switch {
	case t.needsEqualOutput(in):
		return reached && !t.differs && !t.backupHasExtraOutput() // hasLostDialogue bounds the wait
	case in.Ends && !reached && !t.terminal:
		return t.elapsed(latest(in.at, latest(backup.readAt, backup.progressAt)), t.patienceBeforeEnd())
	case t.differs && t.comparison != byTurns, reached && !t.differs:
		return true
	case t.differs && t.backupEndsLike(in.seen) && t.elapsed(backup.readAt, quiet):
		return true // the terminal's output is longer or shorter, and has ended too
	case in.Closes && !t.terminal:
		return false // a close would end the program; finish bounds the wait
	}
	slowsClient := backup.lanes[Data].bytes >= QueueLimit/2 || backup.lanes[Requests].bytes >= QueueLimit/2
	return slowsClient || t.elapsed(in.at, t.lagLimit)
}

// needsEqualOutput reports whether the backup may get an input only after it has sent exactly what the client had seen.
func (t *Tee) needsEqualOutput(in *Input) bool {
	return t.comparison == asDialogue && in.InputQueue == Data && in.Size > 0
}

// starve stops the backup's input for good, including the EOF and the close, which would make a partial file look complete. The
// backup's program continues, and its output is discarded.
func (t *Tee) starve() {
	_, backup := t.roles()
	for _, in := range backup.paced {
		backup.lanes[in.InputQueue].bytes -= in.Size + inputOverhead
	}
	backup.paced = nil
	backup.starvedAt = t.now
	backup.progressAt = t.now
	t.differs = true // so it never takes over, even if it was only late
	backup.discard(t.now, Stdout)
	backup.discard(t.now, Stderr)
}

// patienceBeforeEnd returns how long the client's EOF is withheld from a lagging backup that makes no progress. An early EOF
// would lose data, because OpenSSH's SFTP server then exits and discards the requests that it has not executed yet.
func (t *Tee) patienceBeforeEnd() time.Duration {
	if t.differs {
		return t.lagLimit // it may never send as much
	}
	return TimeoutFactor * t.lagLimit
}

// owesReply reports whether the client has received a reply that the backup has not sent yet.
func (t *Tee) owesReply() bool {
	_, backup := t.roles()
	isAnswered := func(in *Input) bool { return t.ReplyTo(in) != NoReply }
	return slices.ContainsFunc(backup.lanes[Requests].ready, isAnswered) || slices.ContainsFunc(backup.paced, isAnswered)
}

func (l *leg) makeReady(in *Input) {
	l.lanes[in.InputQueue].ready = append(l.lanes[in.InputQueue].ready, in)
}

func (l *leg) isStarved() bool { return !l.starvedAt.IsZero() }

func (l *leg) hasInput() bool { return l.lanes[Data].bytes+l.lanes[Requests].bytes > 0 }

// hasUnsentInput reports whether the server, and not the tee, holds up some input.
func (l *leg) hasUnsentInput() bool { return len(l.lanes[Data].ready)+len(l.lanes[Requests].ready) > 0 }

func (l *leg) isFull() bool {
	return l.lanes[Data].bytes >= QueueLimit || l.lanes[Requests].bytes >= QueueLimit
}

// pop removes the first input of a queue. An empty queue holds no memory.
func pop(queue *[]*Input) *Input {
	in := (*queue)[0]
	(*queue)[0] = nil
	*queue = (*queue)[1:]
	if len(*queue) == 0 {
		*queue = nil
	}
	return in
}
