package tee

import "time"

// readiness is whether the backup can replace the primary now.
type readiness uint8

const (
	unable readiness = iota
	catchingUp
	ready
)

// Advance applies the rules. The caller calls it after each event, and at Deadline.
func (t *Tee) Advance(now time.Time) {
	t.now = now
	t.deadline = time.Time{}
	t.paused = false
	primary, backup := t.roles()
	if backup.live {
		for t.compare(); t.release(); {
			t.compare()
		}
		t.checkBackup()
	}
	if t.result == Open {
		t.checkPrimary()
	}
	if !primary.live && t.result == Open {
		t.checkPrimary() // the new one may have ended already
	}
	if t.track(&t.endedSince, t.result != Open) {
		t.finish()
	}
	_, backup = t.roles()
	t.track(&t.behindSince, backup.live && t.isBehind() && !t.differs)
}

// checkBackup drops a backup that is dead or unwanted, or that keeps the client from sending.
func (t *Tee) checkBackup() {
	primary, backup := t.roles()
	isUnwanted := backup.aversion > primary.aversion && primary.live && !primary.hasDied()
	waitsForClient := t.isWriting() && backup.holdsOutput()
	if t.isStuck(backup, primary, waitsForClient) || isUnwanted || backup.hasDied() {
		backup.drop()
	}
}

// isStuck reports whether only a leg's full queue has kept the client from sending, for lag.limit.
func (t *Tee) isStuck(l, other *leg, excused bool) bool {
	otherWaits := other.live && !other.hasInput()
	return t.track(&l.stuckSince, l.isFull() && otherWaits && !excused) && t.elapsed(l.stuckSince, t.lagLimit)
}

// checkPrimary replaces the primary, or ends the client's output.
func (t *Tee) checkPrimary() {
	primary, backup := t.roles()
	isStuck, hangs := t.isStuck(primary, backup, t.isWriting()), t.primaryHangs()
	isUnwanted := backup.live && primary.aversion > backup.aversion && !primary.hasExited()
	// The reply to a request can be reported after the end of the program that it has started.
	hasEnded := primary.isDrained() && !t.isWriting() && !primary.lanes[Requests].sending
	hasDied := hasEnded && primary.hasDied()
	isAtEOF := hasEnded && primary.eof

	// The client waits for a backup as long as this makes progress.
	t.track(&t.awaitedSince, hasDied || isAtEOF || isUnwanted)
	waitingSince := latest(t.awaitedSince, backup.progressAt)

	isUseless := hasDied || isStuck || hangs
	switch {
	case (isUseless || isUnwanted) && t.readiness() == ready:
		t.failOver()
	case hasDied:
		if t.readiness() == unable || t.elapsed(waitingSince, Patience*t.lagLimit) {
			t.passOnDeath()
		}
	case isAtEOF:
		t.settleEOF(t.elapsed(waitingSince, t.lagLimit))
	case isUnwanted:
		t.paused = t.readiness() == catchingUp && !t.elapsed(waitingSince, t.lagLimit)
	}
}

// primaryHangs reports whether the backup has had output for lag.limit, while the primary's program has sent nothing.
// Error messages and a terminal's unrequested output do not count: a primary that works in silence is the better server.
func (t *Tee) primaryHangs() bool {
	primary, backup := t.roles()
	next := &backup.outputs[Stdout]
	isResponse := !t.unanswered.IsZero() && !next.heldAt.Before(t.unanswered)
	backupIsAhead := next.holds() && backup.end != Failed && (isResponse || !t.terminal)
	primaryIsBusy := t.isWriting() || primary.holdsOutput() || primary.eof
	return t.track(&t.aheadSince, backupIsAhead && !primaryIsBusy) && t.elapsed(t.aheadSince, t.lagLimit)
}

// settleEOF passes the primary's end of output on, when it is known to be no death.
func (t *Tee) settleEOF(waitedEnough bool) {
	primary, backup := t.roles()
	state := t.readiness()
	backupHasMore := state == ready && backup.outputs[Stdout].holds() && !t.terminal
	backupAgrees := state == ready && backup.isAtEOF()
	switch {
	case primary.hasExited(), state == unable, backupAgrees:
		t.eof = true
	case backupHasMore && (waitedEnough || primary.end == Closed):
		t.failOver()
		return
	case waitedEnough:
		t.eof = true
	}
	if t.eof && primary.end != Running {
		t.result = Complete
	}
}

// passOnDeath ends the channel, because no backup can replace the dead primary.
func (t *Tee) passOnDeath() {
	primary, backup := t.roles()
	switch {
	case primary.end == Killed:
		// the server itself reports the signal
		t.result = Complete
		t.eof = true
	case backup.live && t.readiness() == unable:
		t.result = OutputsDiffer
	default:
		t.result = ServerLost
	}
}

func (t *Tee) readiness() readiness {
	primary, backup := t.roles()
	switch {
	case !backup.live:
		return unable
	case t.eof && !backup.isAtEOF() && !t.differs:
		return catchingUp // the backup must end where the client's output has ended
	case t.terminal && !t.eof:
		return t.terminalReadiness()
	case t.differs:
		return unable
	case t.isBehind() || t.owesReply():
		return catchingUp
	case backup.outputs[Stdout].unordered != primary.outputs[Stdout].unordered:
		return unable
	}
	return ready
}

// terminalReadiness waits for the backup to handle all input, and to reach the client's position if it is going to.
func (t *Tee) terminalReadiness() readiness {
	primary, backup := t.roles()
	switch {
	case len(backup.paced) > 0 || t.owesReply():
		return catchingUp
	case t.isBehind() && !t.elapsed(latest(primary.readAt, backup.progressAt), t.lagLimit):
		return catchingUp
	}
	return ready
}

// failOver makes the backup the primary.
func (t *Tee) failOver() {
	primary, backup := t.roles()
	t.drifted = t.drifted || t.isBehind()
	primary.drop()
	for _, in := range backup.paced {
		backup.makeReady(in)
	}
	backup.paced = nil
	t.primary = 1 - t.primary
	t.awaitedSince = time.Time{}
}

// finish lets the servers handle the rest of their input after the channel has ended for the client.
func (t *Tee) finish() {
	for i := range t.legs {
		l := &t.legs[i]
		if !l.live {
			continue
		}
		l.discard(t.now, Stdout)
		l.discard(t.now, Stderr)
		hasEnded := l.end != Running && l.isDrained()
		if hasEnded || t.elapsed(latest(t.endedSince, l.progressAt), Patience*t.lagLimit) {
			l.drop()
		}
	}
}

func (l *leg) isAtEOF() bool { return l.eof && l.isDrained() }

func (l *leg) hasExited() bool { return l.end == Succeeded || l.end == Failed }

func (l *leg) hasDied() bool { return l.end == Killed || l.end == Lost }

// drop ends the use of a leg, and frees its queues.
func (l *leg) drop() {
	l.live = false
	l.paced = nil
	l.lanes = [Lanes]lane{}
	for s := range l.outputs {
		l.outputs[s].held = Piece{}
	}
}
