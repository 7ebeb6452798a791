//go:build cgo

package model

import "sttcp/proxy/types/conn"

// Times of the link between the gateways, in milliseconds, as in package cluster with `timing: lan`.
const (
	replicationTakes = 2
	syncPromiseEvery = 50  // how often the standby asks for a sync promise
	syncPromiseLasts = 400 // how long no gate opens without a confirmation
	evidenceTakes    = 150 // from the active gateway's death to the standby's check of the virtual IP
)

// standby describes the trouble of the second gateway before its takeover.
type standby struct {
	delay  int64 // it applies each update so much later, in ms
	absent span  // it hangs, or has not started yet, and misses all updates
}

// replication simulates the ordered stream from the first gateway to the second one, with the confirmations and sync promises of
// cluster/insync. An update that is on its way is lost if the first gateway dies.
type replication struct {
	world *world

	record    coreConn // the latest replicated state of the connection
	applied   coreConn // the last record that the standby has applied
	sending   timer    // sends the record
	appliedAt int64    // when the standby applies the last update of the stream
	recordAt  int64    // when it applies the last record
	hasMissed bool     // the standby has missed an update, so it needs a snapshot

	asking       timer // the standby's next request for a sync promise
	pledgedUntil int64 // until then the first gateway waits for confirmations
	trustsUntil  int64 // until then the standby relies on its record
	isDistrusted bool  // the standby has taken over after that time
	mayLackMask  bool  // and the first gateway's daemon may have outlived the sync promise

	requested *conn.Command // the confirmation that the gate waits for

	held      []packet // the bytes that the standby keeps for a paused client
	restoring timer
}

func (r *replication) start(w *world) {
	r.world = w
	r.sending.run, r.asking.run = r.sendRecord, r.askForSyncPromise
	if w.standby.absent.from > 0 || w.standby.absent.to == 0 { // the cluster has been running
		r.pledgedUntil, r.trustsUntil = syncPromiseLasts, syncPromiseLasts-syncPromiseEvery-w.standby.delay
	}
	w.set(&r.asking, 1)
	w.after(w.takeover.at-w.now, r.takeOver)
}

// isReplaced reports whether the first gateway has died, or has become a standby.
func (r *replication) isReplaced() bool { return r.world.now >= r.world.takeover.at }

// needsConfirmation is needs_confirmation in replicate.h, for the first gateway.
func (r *replication) needsConfirmation() bool {
	return r.world != nil && (r.isReplaced() || r.world.now < r.pledgedUntil)
}

// send sends an update, and calls apply when the standby has it.
func (r *replication) send(apply func()) {
	w := r.world
	r.appliedAt = max(r.appliedAt, w.now+1+w.standby.delay)
	w.after(r.appliedAt-w.now, func() {
		switch {
		case w.takeover.dead && r.isReplaced():
		case w.standby.absent.has(w.now):
			r.hasMissed = true
		default:
			apply()
		}
	})
}

// recordStep schedules a record if the first gateway's last step has changed the replicated state.
func (r *replication) recordStep() {
	if r.world == nil || phaseOf(&r.world.plane.conn) == conn.PhaseOpening {
		return
	}
	if r.world.hostility != nil && r.world.plane.conn.client.lacks_syn_ack != 0 {
		return // like record_change() in tc/replicate.h. Honest clients survive even the record of a half-open connection
	}
	was := r.record
	r.world.checkTransitions(copyReplicated(&r.record, &r.world.plane.conn))
	// Like hash_replicated(), ignore the numbers that move with each packet.
	was.proof.equal_to, was.sent.ack = r.record.proof.equal_to, r.record.sent.ack
	for l := range uint8(2) {
		if freeProgress(&was, l) == freeProgress(&r.record, l) {
			was.leg[l].acked = r.record.leg[l].acked
		}
	}
	if r.record != was && r.sending.due == 0 {
		r.world.set(&r.sending, replicationTakes-1)
	}
}

// flush sends a scheduled record at once, so that it lacks the later steps of the same millisecond.
func (r *replication) flush() {
	if r.sending.due != 0 {
		r.sending.stop()
		r.sendRecord()
	}
}

// sendRecord sends the connection's record, which the second gateway applies until it gets packets itself. Without a daemon only
// a connection's first record is sent, as if the connection were older than the daemon's absence.
func (r *replication) sendRecord() {
	w, second, record := r.world, r.world.second, r.record
	if w.isDaemonAway() && phaseOf(&second.conn) != conn.PhaseNew && second.conn.client.iss == record.client.iss {
		r.hasMissed = true
		return
	}
	var id conn.ID
	if w.plane.joiner != nil {
		id = w.plane.joiner.id
	}
	r.send(func() {
		if second.served && second.knows() {
			return
		}
		if second.joiner != nil {
			second.joiner.id = id
		}
		second.conn, r.applied = record, record
		r.applyDistrust()
	})
	r.recordAt = r.appliedAt
}

// askForSyncPromise is the standby's request, and the first gateway's answer after its changes.
func (r *replication) askForSyncPromise() {
	w, askedAt := r.world, r.world.now
	if r.isReplaced() {
		return
	}
	w.set(&r.asking, syncPromiseEvery+w.standby.delay)
	if w.standby.absent.has(w.now) || w.isDaemonAway() {
		return
	}
	r.pledgedUntil = w.now + syncPromiseLasts
	r.afterChanges(func() { r.trustsUntil = askedAt + syncPromiseLasts })
}

// afterChanges calls then when the standby has applied all changes so far, unless it misses one of them.
func (r *replication) afterChanges(then func()) {
	if (r.hasMissed || r.sending.due != 0) && phaseOf(&r.record) != conn.PhaseNew {
		r.sendRecord()
	}
	r.hasMissed = false
	r.send(func() {
		if !r.hasMissed {
			then()
		}
	})
}

// confirm sends the first gateway's data plane a command when the standby has the record, or its sync promise has expired.
func (r *replication) confirm(command conn.Command) {
	w := r.world
	if r.isReplaced() || r.requested != nil && *r.requested == command {
		return
	}
	r.requested = &command
	answer := func() {
		if r.requested != &command {
			return
		}
		if r.requested = nil; !w.isDaemonAway() && !r.isReplaced() {
			w.plane.verdict(&command)
		}
	}
	r.afterChanges(func() { w.after(1, answer) })
	w.after(max(1, r.pledgedUntil-w.now), answer)
}

// takeOver decides how far the standby trusts its record. It needs evidence that the first data plane has stopped in time.
func (r *replication) takeOver() {
	w := r.world
	knownAt := w.now
	if w.takeover.dead {
		knownAt += evidenceTakes
	}
	wasWatching := w.standby.absent.to <= w.now || w.standby.absent.from > knownAt
	hasDaemonEnded := w.isDaemonAway() && w.daemonAway.from < r.trustsUntil
	r.isDistrusted = !w.trustsBlindly && (!wasWatching || knownAt >= r.trustsUntil)
	r.mayLackMask = w.masked && !hasDaemonEnded
	r.applyDistrust()
	r.keepHeld()
}

// keepHeld gives the standby the bytes that the store has for a client which has paused for a while, like addHeld in
// proxy/dataplane/datapath.
func (r *replication) keepHeld() {
	w, first := r.world, r.world.plane
	c := &first.conn
	if !w.pause.has(w.now) || rawConn(c).HasRoom() {
		return
	}
	for l := range uint8(2) {
		from, to := uint32(c.sent.end), uint32(c.proof.stream[l].contiguous_end)
		if !conn.Before(from, to) {
			continue
		}
		if data := first.Stored(&conn.CompareEvent{Epoch: uint8(c.proof.epoch)}, int(l), from, to); data != nil {
			header := segment{seq: from - uint32(c.leg[l].from_server.after), length: to - from, flags: flagACK}
			r.held = append(r.held, packet{segment: header, data: data, from: l})
		}
	}
	r.restoring.run = r.restoreHeld
	w.set(&r.restoring, recheckEvery)
}

// restoreHeld passes the held bytes to the second gateway's data plane when that knows the connection's numbers.
func (r *replication) restoreHeld() {
	w, second := r.world, r.world.second
	if !phaseOf(&second.conn).IsOpen() || conn.TakeoverState(second.conn.takeover) == conn.TakeoverEstimated {
		w.set(&r.restoring, recheckEvery)
		return
	}
	for i := range r.held {
		second.decide(&r.held[i], originRestored)
	}
}

func (r *replication) applyDistrust() {
	c := &r.world.second.conn
	if !r.isDistrusted || phaseOf(c) != conn.PhaseRecovering {
		return
	}
	e := entryOf(c)
	e.Stateful = conn.Flag(r.world.stateful)
	e.Distrust(r.mayLackMask)
	var record coreConn
	copy(bytesOf(&record), bytesOf(&e.Conn))
	r.world.checkTransitions(copyReplicated(c, &record)) // like begin_takeover_epoch in replicate.h
}

// isApplied reports whether the last record has had the time to reach the standby.
func (r *replication) isApplied() bool {
	return r.world == nil || r.sending.due == 0 && r.recordAt < r.world.now
}
