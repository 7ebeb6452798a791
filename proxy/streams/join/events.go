package join

import (
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/support/panics"
	"sttcp/proxy/types/conn"
)

// This file handles the data plane's events for individual connections.

// Tap passes payload copied by the data plane to the connection's session. It does not retain t.Data.
func (j *Joiner) Tap(t *conn.Tap) {
	j.mu.Lock()
	defer j.mu.Unlock()
	c := j.table.find(t.ID)
	if c == nil {
		r := j.table.connSets[t.Service]
		if r == nil {
			j.releaseUnknown(t)
			return
		}
		if r.isStandby[j.table.shardOf(t.ID)] {
			return
		}
		c = j.table.add(t.ID, r, t.First)
		j.recordNew(c, t)
	}
	defer panics.Contain(func() { j.table.giveUpAfterPanic(c) })
	c.recordTap(t)
	j.table.keepWithinBudget(c)
	c.updateStateCounts()
	j.table.recordChange(c)
	if c.service.Resumes() {
		c.http.RecordTap(t)
	}
	isWatched := c.attempt != nil || !c.conn.Held.IsEmpty() || c.service.StopsClients()
	if t.HasChanged || isWatched || c.awaitsBoundary && c.conn.CanJoinNow() {
		c.conn.MarkDue()
	}
}

// releaseUnknown releases a held connection whose service no longer has the key `session` after a reload. A detached connection
// is closed, because it could never be given a server again.
func (j *Joiner) releaseUnknown(t *conn.Tap) {
	if t.Kind == conn.TapHeld || t.HasChanged {
		for _, kind := range []conn.CommandKind{conn.CommandRelease, conn.CommandClose} {
			_ = j.config.Plane.SendCommand(t.ID, conn.Command{Kind: kind}) // the next tap repeats it
		}
	}
}

// recordNew begins to follow a connection at its first tap. It schedules advance only if the connection already needs another
// leg, or the gateway is stopping, so that a healthy new connection causes no further work.
func (j *Joiner) recordNew(c *trackedConn, first *conn.Tap) {
	st, exists := j.config.Plane.Progress(c.conn.ID)
	c.conn.BeginAt(first, &st)
	c.recordPeers(&st)
	if exists && c.need(&st).IsWanted || c.service.ClosesIdle {
		c.conn.MarkDue()
	}
}

// Lost records that the data plane has dropped a connection's leg. The next join is delayed, unless the leg had been working or
// an operator dropped it. Without this backoff, a server that closes idle connections early, or always lags, would cause an
// endless loop of joins.
func (j *Joiner) Lost(now time.Time, id conn.ID, serverID uint16, why conn.LostReason) {
	j.mu.Lock()
	defer j.mu.Unlock()
	c := j.table.find(id)
	if c == nil || c.service.Config.Stateful {
		return
	}
	st, _ := j.config.Plane.Progress(id)
	hasServerFailed := why != conn.LostLags && why != conn.LostDiffers && why != conn.LostManual
	switch {
	case hasServerFailed && (st.HasProof || c.conn.Joins == 0):
		c.choice.Retry.ResetFailures()
	case why == conn.LostManual:
		c.choice.Retry.Allow(serverID)
	case why == conn.LostLags:
		c.choice.Retry.PauseAfterLag(now)
	default:
		c.choice.Retry.Pause(now)
	}
	c.conn.MarkDue()
}

// Differed records that a connection's responses differ. Call it before telling the data plane. If this is a new leg's first
// response, the replay did not rebuild the whole session, so the leg is dropped.
func (j *Joiner) Differed(id conn.ID) {
	j.mu.Lock()
	defer j.mu.Unlock()
	c := j.table.find(id)
	if c == nil || c.service.Config.Stateful {
		return
	}
	st, exists := j.config.Plane.Progress(id)
	if exists && c.isTrial && !st.HasProof && st.BackupLeg().Up {
		c.conn.Send(conn.ForLeg(conn.CommandLeave, 1-st.Primary))
		c.failure = FirstResponseDiffers
		c.count(st.BackupLeg().Server, FirstResponseDiffers)
	}
	c.isTrial = false
}

// Diverged records that a difference between a connection's responses is final. Call it before telling the data plane, which then
// drops the backup. A stateful server joins only with a fresh copy of the data, so an earlier difference does not matter there.
func (j *Joiner) Diverged(id conn.ID) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if c := j.table.find(id); c != nil && !c.service.Config.Stateful {
		c.conn.Session.RecordDivergence()
		c.updateStateCounts()
		j.table.recordChange(c)
	}
}

// PortChecked records the result of a port check after a server has closed a leg. A single refusal is taken as evidence of a
// crash for all connections, because their own checks can miss it: a program with many connections closes them long before its
// listening socket, and may restart at once.
func (j *Joiner) PortChecked(id conn.ID, serverID uint16, refuses bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	c := j.table.find(id)
	if c == nil {
		return
	}
	mirror := c.mirror()
	if mirror == nil {
		return
	}
	if mirror.hasOutlived(serverID) {
		c.conn.MarkDue()
	}
	r := j.table.connSets[c.service.ID]
	if found := c.service.Member(serverID); found != nil && r.setGone(found, refuses) {
		r.markAllDue()
	}
}

// EndRequests logs the remaining requests of a connection that has ended. Call it before Ended.
func (j *Joiner) EndRequests(finalState *conn.FinalState) {
	if j.config.Requests == nil {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if c := j.table.find(finalState.ID); c != nil {
		c.meter.Log.EndRequests(c.conn, finalState)
	}
}

// HasLostRequest reports whether a connection's server is known to have closed it, or died, while it owed a response. Call it
// before Ended.
func (j *Joiner) HasLostRequest(finalState conn.FinalState) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	c := j.table.find(finalState.ID)
	switch {
	case c == nil, !c.isClientWaiting():
		return false
	case finalState.End == conn.EndKilled:
		return c.http.IsGivenUp()
	case !finalState.HasAsked && !c.conn.HasHeldRequest(): // the server owed only its greeting
		return false
	}
	hasMissedResponse := c.conn.Lacks(session.Responses, finalState.ResponseEnd-1) // the FIN occupies the last sequence number
	return finalState.ServerClosedFirst && !hasMissedResponse
}

// Ended removes a connection that has ended.
func (j *Joiner) Ended(id conn.ID) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if c := j.table.find(id); c != nil {
		j.table.remove(c)
	}
}
