package join

import (
	"slices"
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/streams/join/pool"
	"sttcp/proxy/types/conn"
)

// This file drives the join of one connection. Whenever the connection is woken, advance records what has happened, works out
// how the legs must change, and takes the next step. It never blocks: if it has to wait, it returns and runs again later.
//
// The required change is a pool.LegChange, called n throughout:
//   - n.IsWanted: the connection needs a new leg, at one of n.Servers.
//   - n.Replaces: the new leg replaces the only leg, instead of becoming a backup.
//   - n.Leaves: a live leg must be dropped first.
//   - n.Repeats (HTTP): the new server must retry the requests that are in progress.
//   - n.Detaches (HTTP): the connection must give up its leg at the next boundary, and stay without a server while it is idle.
//   - n.Rebalances (HTTP): the next request must wait until a server is chosen for it, which may be the current server.
//
// An attempt is one try at a join (attempt.go). begin starts it, and recordEnd, fail or cancelUnwanted ends it. Before it starts,
// the connection may have to wait in two different queues:
//   - The "line" (WaitInLine, LeaveLine) belongs to the service. HTTP requests wait in it until a server is below its maxconn.
//   - The "queue" (QueueAt, LeaveQueue) belongs to the chosen server, and limits how many joins log in there at once.
//
// A join may have to pause the connection (hold.go). A hold diverts the client's new data to the daemon. Parking stops new data
// in both directions, and hides the server's close from the client. After the join, a backup that has replayed a login is on
// trial: in a stateless service it is dropped if its first live response differs from the primary's (Joiner.Differed).

// recheckFull is how long a connection waits before it looks again for a server that is below its maxconn.
const recheckFull = time.Second

// advance reconciles one connection. From the data plane's state, it works out whether the connection needs a new leg, and
// starts, continues or cancels the join and the hold accordingly. It is safe to call at any time.
func (c *trackedConn) advance(now time.Time, st *conn.StreamState) {
	// Bring the daemon's view of the connection up to date.
	c.recordEnd(now, st)
	c.recordLostBackup(st)
	c.recordReset(now, st)
	c.requests.RecordState(st)
	c.requests.RecordProgress(now)
	c.recordFailure(now, st)
	c.hold.recordParking(now, st)
	c.choice.RecordDrain(st)
	c.recordSuitability(st)
	n := c.need(st)
	// After a takeover, a join, a detach or a freeze needs the sequence numbers, which an idle connection reveals only if probed.
	if st.IsSeqUnknown && (n.IsWanted || n.Detaches || c.service.StopsClients()) {
		c.conn.Probe(now)
	}
	// Cancel, start or continue the attempt.
	c.cancelUnwanted(now, st, n)
	if c.attempt == nil && n.IsWanted {
		c.begin(now, st, n)
	}
	if c.attempt != nil {
		if failure := c.attempt.step(now, st, c.hold.isHeldTooLong(now)); failure != "" {
			c.fail(now, failure)
		}
	}
	// Leave the maxconn queue if there is no server to wait for, or if one has been chosen.
	if len(n.Servers) == 0 || c.attempt != nil || c.choice.IsQueued() {
		c.choice.LeaveLine()
	}
	// Between HTTP requests, give up the leg if n.Detaches or a graceful stop requires it.
	if c.service.Resumes() {
		c.http.MarkIdleOrDetach(now, st, n, c.attempt != nil)
	}
	if c.service.ClosesIdle {
		c.http.DetachForStop(now, st, c.attempt != nil)
	}
	// Finally, pause or release the connection to match the decisions above.
	c.hold.reconcile(now, st, n, c.attempt, c.failure)
}

// recordLostBackup notifies the session if a working server was dropped before its responses were proven equal. Unproven
// responses are treated as different.
func (c *trackedConn) recordLostBackup(st *conn.StreamState) {
	if lost := st.BackupLeg().Lost; c.mirror() != nil && (lost == conn.LostLags || lost == conn.LostDiffers) {
		c.conn.Session.RecordDivergence()
	}
}

// recordReset delays the join of a new backup when a server has just reset its leg. The LegLost event may arrive too late for
// this purpose.
func (c *trackedConn) recordReset(now time.Time, st *conn.StreamState) {
	mirror := c.mirror()
	if mirror == nil {
		return
	}
	wasReset := mirror.isBackupReset
	mirror.isBackupReset = st.BackupLeg().Lost == conn.LostReset
	if mirror.isBackupReset && !wasReset {
		c.choice.Retry.PauseAfterReset(now)
	}
}

// recordFailure records whether the connection's only server has failed. A new failure resets the backoff, because the client
// is now waiting for the next join.
func (c *trackedConn) recordFailure(now time.Time, st *conn.StreamState) {
	hadFailed := c.conn.HasFailed
	c.conn.HasFailed = c.policy.WatchServer(now, st)
	if c.conn.HasFailed && !hadFailed {
		c.choice.Retry.EndPause()
	}
}

// recordEnd finishes the running attempt if the data plane reports that the join has succeeded or failed.
func (c *trackedConn) recordEnd(now time.Time, st *conn.StreamState) {
	a := c.attempt
	if a == nil || st.Attempt != a.number {
		return
	}
	switch st.Join {
	case conn.JoinSwitchedOn:
		c.conn.Joins++
		if mirror := c.mirror(); mirror != nil {
			mirror.recordNewLeg(a.server.ID)
		}
		a.server.IsGone = false
		c.isTrial = a.replay.logins > 0 && !a.replaces
		c.failure = ""
		c.count(a.server.ID, "")
		c.http.RecordMoved(a.prev, a.server.ID, a.replay.received > 0)
		c.requests.RecordResumed()
		c.conn.Parking = follow.ParkState{}
		c.conn.HasFailed = false
		c.dropAttempt()
	case conn.JoinRefused:
		c.fail(now, ServerRefuses)
	case conn.JoinUnsuitable:
		c.fail(now, OptionsDiffer)
	case conn.JoinEnded:
		c.requests.RecordFailedServer(st)
		c.fail(now, ServerEnded)
	case conn.JoinNone, conn.JoinCancelled:
		c.fail(now, Interrupted)
	}
}

// cancelUnwanted cancels a join that the connection no longer needs or permits, or that another daemon started.
func (c *trackedConn) cancelUnwanted(now time.Time, st *conn.StreamState, n pool.LegChange) {
	a := c.attempt
	switch {
	case a == nil && st.Join.IsRunning():
		// The data plane is running a join that this daemon does not know.
		c.conn.Send(conn.CancelJoin(st.Attempt))
	case a == nil:
	case c.conn.Session.Position() == session.Unknown:
		c.fail(now, NoBoundary)
	case n.IsWanted && c.http.IsResumingAtBusyServer(a.server.ID, now.Sub(a.replay.changedAt)):
		// Keep the attempt: the server may be failing its checks only because it is busy with the retried request.
	case !n.IsWanted, !slices.Contains(n.Servers, a.server):
		if c.service.StateOf(a.server.ID).IsFailing() {
			c.requests.RecordFailedServer(st)
		}
		c.conn.Send(conn.CancelJoin(a.number))
		c.dropAttempt()
	}
}

// mayJoin reports whether the session permits a join, now or at its next boundary.
func (c *trackedConn) mayJoin(st *conn.StreamState) bool {
	return c.conn.Session.Obstacle() == "" || c.requests.MayResume(st)
}

// begin starts a join if possible. Otherwise it prepares for the join: it drops the leg to be replaced, queues the
// connection, or schedules a retry.
func (c *trackedConn) begin(now time.Time, st *conn.StreamState, n pool.LegChange) {
	if !c.mayJoin(st) {
		// The session has an obstacle. Look again at its next boundary.
		c.awaitsBoundary = true
		c.requests.AwaitRepair(now, st)
		return
	}
	if n.Leaves {
		// Drop the old leg now. A later call starts the join.
		c.conn.Send(conn.ForLeg(conn.CommandLeave, n.Leg))
		c.conn.WakeAt(now.Add(follow.RecheckLater))
		return
	}
	if len(n.Servers) == 0 || c.choice.IsQueued() {
		return
	}
	// A response in progress may get time to finish, which makes the retry unnecessary.
	if n.Repeats && !c.requests.IsResumeDue(now, st, n.Replaces) {
		return
	}
	target := c.choice.Choose(now, st, n)
	// If the only failure so far was a missed boundary, retry at the next boundary without waiting for the backoff to end.
	hasMissedOneBoundary := c.failure == NoBoundary && c.choice.Retry.Failures() == 1
	maySkipPause := hasMissedOneBoundary && c.conn.CanJoinNow()
	switch {
	case now.Before(c.choice.Retry.PausedTo()) && !maySkipPause:
		// The connection is still backing off.
		c.awaitsBoundary = hasMissedOneBoundary
		c.conn.WakeAt(c.choice.Retry.PausedTo())
	case st.IsSeqUnknown || st.PrimaryLeg().Ended && !n.Replaces:
		// A takeover is still recovering the sequence numbers, or the primary that would get a backup has ended its leg.
		c.conn.WakeAt(now.Add(follow.RecheckLater))
	case n.Rebalances && (target == nil || st.IsOwnServer(target.ID)):
		// The balancer chose the current server again, or found none, so the connection does not move.
		c.choice.Stay(n, target)
	case c.service.Resumes() && (target == nil || c.choice.HasEarlierWaiter(now)):
		// No server is below its maxconn, or another client has waited longer: wait in the maxconn queue.
		c.choice.WaitInLine(now)
	case target == nil:
		// No server is available, and only HTTP requests use the maxconn queue, so poll.
		c.conn.WakeAt(now.Add(recheckFull))
	case c.config.StandbysKnow != nil && !c.config.StandbysKnow(now, c.conn.ID):
		// The standbys must know the current legs first, or they could confuse the new leg with the previous one.
		c.conn.WakeAt(now.Add(follow.RecheckSoon))
	case target.Room(now) <= 0:
		// The server has too many logins in progress, or is backing off: wait in its login queue.
		c.choice.QueueAt(n, target)
	default:
		c.choice.BeginLogin(n, target)
		c.attempt = c.newAttempt(now, st, target, n.Replaces)
		if c.config.Header != nil {
			c.attempt.replay.write(c.config.Header(c.service.ID, st.Client, st.Destination))
		}
	}
}

// newAttempt prepares a join at target. The new leg takes the index that the primary does not use, unless it reconnects to the
// primary's own server.
func (c *trackedConn) newAttempt(now time.Time, st *conn.StreamState, target *pool.Server, replaces bool) *attempt {
	a := &attempt{
		conn: c.conn, service: c.service, requests: c.requests, http: c.http, log: c.meter.Log,
		number: st.Attempt%255 + 1, server: target, leg: 1 - st.Primary, replaces: replaces, stage: Connecting,
		prev: st.PrimaryLeg().Server, uses: st.Uses, began: now, timeout: firstTimeout, retransmitAt: now,
	}
	if target.ID == st.PrimaryLeg().Server {
		a.leg = st.Primary
	}
	if a.leg == st.Primary && st.Phase == conn.PhaseParked {
		a.timeout = clearingTimeout
	}
	_, epoch := c.conn.Session.Journal()
	a.replay = replay{masks: c.service.Config.Compare.Mask, epoch: epoch}
	return a
}

// fail cancels the running join, counts the failure, and sets the backoff.
func (c *trackedConn) fail(now time.Time, reason FailureReason) {
	a := c.attempt
	c.conn.Send(conn.CancelJoin(a.number))
	if r := c.requests.CatchUp(); r != nil && r.Difference() != "" {
		c.counters.Differences = ResumeMismatches{Count: c.counters.Differences.Count + 1, Last: r.Difference(), LastAt: now}
	}
	c.count(a.server.ID, reason)
	c.failure = reason
	c.choice.MustRebalance = false

	if a.forbidsRetry(reason) {
		c.choice.Retry.StopRetrying(a.server.ID)
	}
	if isServersFault := a.replayedAt.IsZero() && reason != Interrupted && reason != NoBoundary; isServersFault {
		a.server.RecordFailure(now)
	}
	if reason == ServerRefuses {
		c.choice.Retry.ResetFailures() // the server is gone, and its own backoff limits the retries
	} else {
		c.choice.Retry.Pause(now)
	}
	c.dropAttempt()
	c.conn.MarkDue()
}

// count updates the counters and reports the result of a join.
func (c *trackedConn) count(server uint16, failure FailureReason) {
	if failure == "" {
		c.counters.Joined++
	} else {
		c.counters.Failed[failure]++
	}
	result := Result{ID: c.conn.ID, Service: c.service.ID, Server: server, Failure: failure, IsBalancing: c.http.IsBalancing()}
	if r := c.requests.CatchUp(); r != nil {
		result.Difference = r.Difference()
	}
	if c.config.OnResult != nil {
		c.config.OnResult(result)
	}
}

// dropAttempt forgets the running attempt and releases its resources. It sends no command to the data plane.
func (c *trackedConn) dropAttempt() {
	if c.attempt.replayedAt.IsZero() {
		c.attempt.server.CancelLogin()
	}
	c.requests.EndCatchUp()
	clear(c.attempt.replay.unacked)
	c.attempt = nil
	c.scheduler.Ring() // a queued connection may begin
}

// stopJoining drops the connection's running join and its places in the queues, so that other connections can proceed.
func (c *trackedConn) stopJoining() {
	if c.attempt != nil {
		c.dropAttempt()
	}
	c.choice.LeaveQueue()
	c.choice.LeaveLine()
}
