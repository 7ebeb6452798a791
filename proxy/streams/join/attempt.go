package join

import (
	"time"

	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/streams/join/meter"
	"sttcp/proxy/streams/join/pool"
	"sttcp/proxy/streams/join/resume"
	"sttcp/proxy/types/conn"
)

const (
	// firstTimeout is the first retransmission timeout towards a joining server. It doubles with each retry (RFC 6298, 5.5).
	firstTimeout = 100 * time.Millisecond
	// clearingTimeout is the first SYN timeout when reconnecting to the same server. The new leg has the same ports as the
	// previous leg, so the first SYN may only clear the server's old socket, and is retried quickly.
	clearingTimeout = 3 * time.Millisecond
	// connectTimeout limits the handshake with a joining server.
	connectTimeout = 4 * time.Second
	// boundaryTimeout is how long a join waits after its replay for a moment at which all requests are answered.
	boundaryTimeout = 10 * time.Second
)

// attempt is the state of one running join: connect, replay the journal, switch the leg on. Its methods that return a
// FailureReason return "" unless the join has failed.
type attempt struct {
	conn     *follow.Conn
	service  *pool.Service
	requests *resume.OpenRequests
	http     *resume.Policy
	log      *meter.RequestLogger

	number   uint8
	server   *pool.Server
	leg      int
	replaces bool
	stage    JoinStage // Connecting, InReplay or Replayed
	replay   replay
	prev     uint16          // ID of the primary's server
	uses     conn.TCPOptions // the options that the connection uses

	began        time.Time
	replayedAt   time.Time // when the replay first completed; zero before that
	sent         uint32    // bytes of the replay that were sent
	timeout      time.Duration
	retransmitAt time.Time

	hasResponded bool         // the server may have sent something since the last CommandAcknowledge
	acknowledged conn.Command // the last CommandAcknowledge

	boundary    [2]uint32 // the ends of both streams at which awaitsFIN waits
	finDeadline time.Time // when that wait ends
}

// recordTap records what the server has sent.
func (a *attempt) recordTap(t *conn.Tap) {
	a.hasResponded = a.hasResponded || t.HasChanged
	if t.Kind == conn.TapJoining {
		a.replay.receive(t.Segment)
	}
}

// step advances a running join. isHeldTooLong indicates that the join has delayed a request beyond holdTimeout.
func (a *attempt) step(now time.Time, st *conn.StreamState, isHeldTooLong bool) FailureReason {
	if st.Attempt != a.number || st.Join == conn.JoinSynSent {
		return a.connect(now)
	}
	if a.stage == Connecting {
		a.stage = InReplay
		a.timeout = firstTimeout
		a.replay.changedAt = now
	}
	journal, epoch := a.conn.Session.Journal()
	if epoch != a.replay.epoch {
		return Interrupted
	}
	if st.ReplayAcked != a.replay.acked() {
		a.replay.recordAcked(st.ReplayAcked)
		a.timeout = firstTimeout
		a.retransmitAt = now.Add(firstTimeout)
	}
	if a.requests.IsResuming() {
		return a.continueResume(now, st)
	}
	isComplete, again, failure := a.replay.advance(now, journal)
	if failure == "" && a.replay.hasEnded {
		failure = ServerEnded
	}
	if failure != "" {
		return failure
	}
	a.conn.WakeAt(again)
	a.acknowledge(a.replay.received, a.replayRoom())
	a.transmit(now, st)
	a.stage = InReplay
	if isComplete {
		a.stage = Replayed
	}
	if isComplete && a.replayedAt.IsZero() {
		a.replayedAt = now
		a.server.RecordLogin()
	}
	switch {
	case !isComplete:
	case a.requests.IsResumeDue(now, st, a.replaces):
		return a.beginResume(now, st)
	case a.maySwitchOn():
		return a.switchOn(now, st, isHeldTooLong)
	}
	return ""
}

// replayRoom returns the receive window for a joining server during the replay. It is 0 for HTTP, which has no responses to
// replay. The server then keeps the response to a retried request in its own buffer until the window opens.
func (a *attempt) replayRoom() uint32 {
	if a.service.Config.Traits().RetriesReads {
		return 0
	}
	return maxUnmatched
}

// acknowledge acknowledges the first `taken` bytes of the joining server, and offers it a window of `room` bytes.
func (a *attempt) acknowledge(taken, room uint32) {
	command := conn.Acknowledge(a.number, taken, room, a.replay.ahead.FirstRange())
	hasNothingToSay := taken == 0 && room == 0
	if !hasNothingToSay && (a.hasResponded || command != a.acknowledged) {
		a.conn.Send(command)
		a.acknowledged = command
		a.hasResponded = false
	}
}

// connect sends the SYN to the joining server, and retransmits it with backoff until connectTimeout.
func (a *attempt) connect(now time.Time) FailureReason {
	if now.Sub(a.began) >= connectTimeout {
		return TimedOut
	}
	if !now.Before(a.retransmitAt) {
		join := conn.StartJoin(a.number, a.leg, a.server.ID, a.replayRoom())
		if options := a.serverOptions(); options.AnnouncesLess { // otherwise the SYN-ACK is more recent than the last check
			join.MSS = options.MSS
		}
		if !a.conn.Send(join) {
			return NoPath
		}
		a.retransmitAt = now.Add(a.timeout)
		a.timeout = 2 * a.timeout
	}
	a.conn.WakeAt(follow.Earliest(a.retransmitAt, a.began.Add(connectTimeout)))
	return ""
}

// transmit sends as much of the replay as fits the server's window. After a timeout it retransmits from the first
// unacknowledged byte, which also probes a closed window.
func (a *attempt) transmit(now time.Time, st *conn.StreamState) {
	acked, edge := a.replay.acked(), st.ReplayEdge
	if len(a.replay.unacked) == 0 {
		return
	}
	if !conn.Before(acked, a.sent) {
		a.sent = acked
		a.retransmitAt = now.Add(a.timeout)
		edge = max(edge, acked+1)
	} else if !now.Before(a.retransmitAt) {
		a.timeout *= 2
		a.sent = acked
		a.retransmitAt = now.Add(a.timeout)
		edge = max(edge, acked+1)
	}
	for end := min(a.replay.written, edge); a.sent < end; {
		part := a.replay.unacked[a.sent-acked : min(end, a.sent+conn.MaxRelease)-acked]
		_ = a.conn.Plane.Replay(a.conn.ID, a.number, a.sent, part) // a failed send is repaired by retransmission
		a.sent += uint32(len(part))
	}
	a.conn.WakeAt(a.retransmitAt)
}

// maySwitchOn reports whether the service permits a new leg to go live now. A stateful server must first have the primary's
// data, so its legs are switched on only during the freeze of `server ready`.
func (a *attempt) maySwitchOn() bool {
	s := a.service
	return !s.Config.Stateful || s.Task.Kind == state.SwitchOn && s.IsFrozen
}

// wantsHold reports whether the replay is complete, so that the client's next request should be held for the switch-on.
func (a *attempt) wantsHold() bool {
	return a.stage == Replayed && a.maySwitchOn() && a.conn.Session.Obstacle() == ""
}

// awaitsFIN reports whether the drained server that the new leg replaces may still end its last response with a FIN, which the
// new server would never send. A client that has already sent its next request expects no FIN, and HTTP announces one in a
// header.
func (a *attempt) awaitsFIN(now time.Time, st *conn.StreamState) bool {
	mayClose := st.PrimaryLeg().IsOpen() && a.service.StateOf(a.prev) == conn.ServerDrained
	mayExpectFIN := !a.service.Resumes() && !a.conn.HasHeldRequest()
	if !a.replaces || !mayClose || !mayExpectFIN {
		return false
	}
	if a.finDeadline.IsZero() || a.boundary != a.conn.Ends() {
		a.boundary, a.finDeadline = a.conn.Ends(), now.Add(conn.FINFollows)
	}
	if !now.Before(a.finDeadline) {
		return false
	}
	a.conn.WakeAt(a.finDeadline)
	return true
}

// switchOn asks the data plane to switch the leg on if the session is at a boundary, and fails a join that has waited too long.
func (a *attempt) switchOn(now time.Time, st *conn.StreamState, isHeldTooLong bool) FailureReason {
	if a.conn.CanJoinNow() && !a.awaitsFIN(now, st) {
		switchOn := conn.SwitchOn(a.number, a.conn.Ends(), a.replay.written, a.replay.received, st.Digest.Sum)
		switchOn.Replaces = a.replaces
		a.conn.Send(switchOn)
		a.conn.WakeAt(now.Add(follow.RecheckAfter(now.Sub(a.replayedAt))))
	}
	deadline := a.replayedAt.Add(boundaryTimeout)
	switch {
	case a.service.Config.Stateful: // `server ready` has its own timeout
	case isHeldTooLong || !now.Before(deadline):
		return NoBoundary
	default:
		a.conn.WakeAt(deadline)
	}
	return ""
}

// forbidsRetry reports whether the connection must not try this server again after a failure: the server may have rejected
// the login, or cannot carry the connection.
func (a *attempt) forbidsRetry(reason FailureReason) bool {
	wasLoggingIn := a.replay.logins > 0 && a.replayedAt.IsZero()
	mayBeRefusedLogin := wasLoggingIn && (reason == ResponseDiffers || reason == ServerEnded)
	lacksOptions := reason == OptionsDiffer && !a.serverOptions().Covers(a.uses) // or the next check will explain a small MSS
	return mayBeRefusedLogin || lacksOptions || reason == NoPath
}

func (a *attempt) serverOptions() conn.TCPOptions { return a.service.Server(a.server.ID).TCPOptions }

// size returns the size of the join's buffers in bytes. It omits the bytes that a resume is about to compare: the window that all
// resumes share limits them, and a small budget would otherwise end each resume that it has kept possible.
func (a *attempt) size() int {
	size := len(a.replay.unacked) + a.replay.ahead.Size()
	if r := a.requests.CatchUp(); r != nil {
		return size + r.Size()
	}
	return size + len(a.replay.unmatched)
}
