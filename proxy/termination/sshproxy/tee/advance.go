package tee

import (
	"time"

	"sttcp/proxy/support/wait"
)

// failoverReadiness is whether the backup can replace the primary now.
type failoverReadiness uint8

const (
	unable failoverReadiness = iota
	catchingUp
	ready
)

// Advance applies the rules. Call it after each event and at Deadline.
func (t *Tee) Advance(now time.Time) {
	if wait.HasOverslept(now, t.deadline) { // the worker stalled, and has not been reading the primary's output
		t.blockedSince = time.Time{}
	}
	t.now = now
	t.deadline = time.Time{}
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
		t.checkPrimary() // the new primary may have ended already
	}
	if t.track(&t.endedSince, t.result != Open) {
		t.finish()
	}
	_, backup = t.roles()
	lacksOutput := t.isBehind() && !t.differs
	t.track(&t.behindSince, backup.live && (lacksOutput || t.backupHoldsUpClient()))
}

// checkBackup starves a backup that cannot follow a dialogue, and drops a backup that is dead, silent or waiting in vain.
//
// A program that cannot write its output may stop reading. If the backup has more output than the primary, it could wait for
// the primary, which waits for the client, which waits for the backup. To break this deadlock, the outputs are treated as
// different.
func (t *Tee) checkBackup() {
	primary, backup := t.roles()
	isBlocked := backup.holdsOutput() && backup.hasUnsentInput()
	waitsForPrimary := isBlocked && t.backupHoldsUpClient() && !t.isWriting() && !primary.hasFailed()
	if t.track(&t.blockedSince, waitsForPrimary) && t.elapsed(t.blockedSince, t.lagLimit) {
		t.recordDifference()
		backup.discard(t.now, Stdout)
		backup.discard(t.now, Stderr)
	}
	if t.hasLostDialogue() {
		t.starve()
	}
	if backup.hasDied() || t.backupWaitsInVain() || backup.isSilent && !primary.hasFailed() {
		backup.drop()
	}
}

// hasLostDialogue reports whether data waits for a backup that will never get it: its output differs, or has been shorter or
// longer than the primary's for too long. Without a terminal the tee waits much longer, because the backup would become stale.
func (t *Tee) hasLostDialogue() bool {
	_, backup := t.roles()
	if len(backup.paced) == 0 || !t.needsEqualOutput(backup.paced[0]) {
		return false
	}
	timeout := TimeoutFactor * t.lagLimit
	if t.terminal {
		timeout = t.lagLimit
	}
	return t.differs || t.elapsed(latest(backup.paced[0].at, backup.progressAt), timeout)
}

// backupWaitsInVain reports whether a starved program seems to need its input. It has a moment to exit, because clients also send
// input that nobody reads, as in `yes | ssh host uptime`. A terminal is kept, so that a job there can run to its end.
func (t *Tee) backupWaitsInVain() bool {
	_, backup := t.roles()
	return backup.isStarved() && !t.terminal && !backup.hasExited() && t.elapsed(backup.starvedAt, t.lagLimit/4)
}

// backupHoldsUpClient reports whether only the backup's full queue keeps the client from sending.
func (t *Tee) backupHoldsUpClient() bool {
	primary, backup := t.roles()
	return backup.isFull() && primary.live && !primary.hasInput()
}

// checkPrimary replaces the primary, or ends the client's output.
func (t *Tee) checkPrimary() {
	primary, backup := t.roles()
	isSilent := primary.isSilent && !backup.isSilent && !primary.hasExited()
	// The reply to a request can be reported after the end of the program that it started.
	hasEnded := primary.isDrained() && !t.isWriting() && !primary.lanes[Requests].sending
	hasDied := hasEnded && primary.hasDied()
	// A session's EOF waits for the program's end. Many clients answer the EOF by closing the channel, and the SSH library confirms
	// the close at once. No exit status could follow, and these clients would report success while the program still runs.
	isAtEOF := hasEnded && primary.eof && (!t.holdsEOF || primary.end != Running)

	// The timeout restarts whenever the backup makes progress.
	t.track(&t.awaitedSince, hasDied || isAtEOF)
	waitingSince := latest(t.awaitedSince, backup.progressAt)

	switch {
	case (hasDied || isSilent) && t.readiness() == ready:
		t.failOver()
	case hasDied:
		if t.readiness() == unable || t.elapsed(waitingSince, TimeoutFactor*t.lagLimit) {
			t.passOnDeath()
		}
	case isAtEOF && t.exitWaitsForBackup() && !t.elapsed(waitingSince, t.exitTimeout()):
		// Withhold both the EOF and the exit status from the client for now.
	case isAtEOF:
		t.decideEOF(t.elapsed(waitingSince, t.lagLimit))
	}
}

// exitWaitsForBackup reports whether the primary's program has exited and the backup's program has not. If the client learned
// of the exit, its next command could overtake this one on the backup. A tunnel has no program that exits, and the shell of a
// starved terminal never gets the command to exit.
func (t *Tee) exitWaitsForBackup() bool {
	primary, backup := t.roles()
	isStarvedTerminal := t.terminal && backup.isStarved()
	return primary.hasExited() && backup.live && backup.end == Running && !isStarvedTerminal
}

// exitTimeout returns how long an exit status waits for a backup that makes no progress. The wait is short for a person at a
// terminal. A script that uses `ssh -t` is recognized because it types nothing or closes its input.
func (t *Tee) exitTimeout() time.Duration {
	if t.terminal && t.hasOpenInput() {
		return t.lagLimit
	}
	return TimeoutFactor * t.lagLimit
}

// hasOpenInput reports whether the client has sent data and may send more.
func (t *Tee) hasOpenInput() bool { return t.hasData && !t.inputEnded }

// decideEOF decides whether the primary's EOF is a regular end or a crash. It passes the EOF on to the client, fails over, or keeps
// waiting.
func (t *Tee) decideEOF(waitedEnough bool) {
	primary, backup := t.roles()
	state := t.readiness()
	backupHasMore := state == ready && backup.outputs[Stdout].holds() && !t.terminal
	targetHasDied := t.isTunnel && waitedEnough // sshd reports that only by the end of the output
	backupAgrees := state == ready && backup.isAtEOF()
	switch {
	case primary.hasExited(), state == unable, backupAgrees:
		t.eof = true
	case backupHasMore && (primary.end == Closed || targetHasDied):
		t.failOver()
		return
	case waitedEnough:
		t.eof = true
	}
	if t.eof && primary.end != Running {
		t.result = Complete
		t.isOvertaken = t.exitWaitsForBackup()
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
	case t.differs, backup.live && t.readiness() == unable:
		t.result = OutputsDiffer
	default:
		t.result = ServerLost
	}
}

func (t *Tee) readiness() failoverReadiness {
	primary, backup := t.roles()
	switch {
	case !backup.live:
		return unable
	case t.eof && !backup.isAtEOF() && !t.differs:
		return catchingUp // the backup must end where the client's output ended
	case t.comparison == byTurns && !t.eof:
		return t.turnReadiness()
	case t.differs:
		return unable
	case t.isBehind() || t.owesReply():
		return catchingUp
	case backup.outputs[Stdout].unordered != primary.outputs[Stdout].unordered:
		return unable
	}
	return ready
}

// turnReadiness is readiness for a comparison byTurns. The backup must have received all input. Its output
// must also have reached the client's position, or have stalled for lag.limit.
func (t *Tee) turnReadiness() failoverReadiness {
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
	t.hasDiffered = t.hasDiffered || t.isBehind()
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
		if !t.comparesAtInput(l) {
			l.discard(t.now, Stdout)
			l.discard(t.now, Stderr)
		}
		hasEnded := l.end != Running && l.isDrained()
		if hasEnded || l.isSilent || t.elapsed(latest(t.endedSince, l.progressAt), t.timeToFinish(i)) {
			l.drop()
		}
	}
}

// timeToFinish returns how long a server may go without progress after the channel has ended for the client. A command that the
// other server has finished is given at least Grace, unless it may be waiting for input that will never come. A
// starved terminal only gets the time by which a backup may lag.
func (t *Tee) timeToFinish(leg int) time.Duration {
	if t.legs[leg].isStarved() {
		return t.lagLimit
	}
	mayAwaitInput := t.hasOpenInput() || t.terminal && t.hasData // no EOF reaches a terminal's program
	if t.legs[1-leg].hasExited() && !mayAwaitInput && !t.legs[leg].gotClose {
		return max(Grace, TimeoutFactor*t.lagLimit)
	}
	return TimeoutFactor * t.lagLimit
}

func (l *leg) isAtEOF() bool { return l.eof && l.isDrained() }

func (l *leg) hasExited() bool { return l.end == Succeeded || l.end == Failed }

func (l *leg) hasDied() bool { return l.end == Killed || l.end == Lost }

// hasFailed reports whether the program has died, or its server has stopped answering.
func (l *leg) hasFailed() bool { return l.hasDied() || l.isSilent }

func (l *leg) isInterrupted() bool {
	return l.isCut || l.end == Lost || l.isStarved() && !l.hasExited()
}

// drop stops using a leg and frees its queues.
func (l *leg) drop() {
	l.isCut = l.isCut || l.live && l.end == Running && !l.gotClose
	l.live = false
	l.paced = nil
	l.lanes = [Lanes]inputQueueState{}
	for s := range l.outputs {
		l.outputs[s].held = OutputChunk{}
	}
}
