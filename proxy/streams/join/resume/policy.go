package resume

import (
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/streams/join/pool"
	"sttcp/proxy/types/conn"
)

// This file decides when an HTTP connection with one leg changes its server. The gateway connects to a server only when a
// request is waiting. Health checks decide where new requests go, but a failed check alone does not move a request in flight
// (probe.go). The package comment lists the rules H1 to H11.

// holdPause is how long requests pass freely after a hold has timed out, as happens when a client keeps pipelining.
const holdPause = time.Second

// Policy manages the leg of an HTTP connection that has only one leg.
type Policy struct {
	conn     *follow.Conn
	service  *pool.Service
	choice   *pool.ServerChoice
	requests *OpenRequests
	shared   *SharedState

	legProber   legProber
	failover    *pendingFailover // a failover that has not been reported yet, or nil
	noHoldUntil time.Time        // no request is held before this time, unless the connection is parked
	isGivenUp   bool
	isDetaching bool
	isRecent    bool // it is in SharedState.recent
}

// NewPolicy returns the Policy for the connection to which requests belongs.
func NewPolicy(requests *OpenRequests, service *pool.Service, choice *pool.ServerChoice) *Policy {
	return &Policy{conn: requests.conn, service: service, choice: choice, requests: requests, shared: requests.shared}
}

// IsGivenUp reports whether the daemon has reset the client because its leg is dead.
func (p *Policy) IsGivenUp() bool { return p.isGivenUp }

// IsDetaching reports whether the last check found that the connection must give up its leg.
func (p *Policy) IsDetaching() bool { return p.isDetaching }

// Need decides whether an HTTP connection with one leg must retry its requests elsewhere, leave its server, or get a server for
// a new request.
func (p *Policy) Need(st *conn.StreamState) pool.LegChange {
	s := p.service
	switch {
	case !s.Config.Traits().RetriesReads, s.StopsClients() && s.Task.Kind != state.Move:
		return pool.LegChange{}
	case st.BackupLeg().Up: // a second leg remains from before a reload, and will be dropped
		return pool.LegChange{}
	}
	n := pool.LegChange{Replaces: true, Repeats: p.mustRetry(st), Detaches: p.mustDetach(st)}
	n.Rebalances = p.choice.MustRebalance && !n.Repeats && !n.Detaches && !s.StopsClients()
	hasNewRequest := p.conn.CanJoinNow() && p.conn.HasHeldRequest() && !s.StopsClients()
	switch {
	case n.Repeats:
		n.IsWanted = true
		n.Servers = p.serversForRepeat(st)
	case hasNewRequest && (st.Phase == conn.PhaseDetached || n.Rebalances):
		n.IsWanted = true
		n.Servers = p.serversForRequest(st)
	}
	return n
}

// mustRetry reports whether another server must answer the open requests (H3 to H5).
func (p *Policy) mustRetry(st *conn.StreamState) bool {
	leg := st.PrimaryLeg()
	switch {
	case !p.requests.MayResume(st):
		return false
	case p.legProber.isConfirmed():
		return true
	case st.Phase == conn.PhaseParked && leg.Ended:
		diedInLongDownload := p.conn.Parking.Cause == follow.Exited && len(p.choice.Candidates(st)) > 0
		return p.requests.isCutOff(st) || diedInLongDownload
	}
	return p.service.StateOf(leg.Server) == conn.ServerDrained && p.requests.HasBegunResponse()
}

// mustDetach reports whether the connection's next request must not go to its current leg (H1, H9).
func (p *Policy) mustDetach(st *conn.StreamState) bool {
	leg := st.PrimaryLeg()
	use := p.service.StateOf(leg.Server)
	switch {
	case p.conn.Session.Obstacle() != "":
		return false
	case st.Phase == conn.PhaseDetached, st.Phase == conn.PhaseParked && (leg.Ended || p.conn.Parking.WasDown):
		return true
	case use == conn.ServerOut: // the data plane resets the leg
		return false
	case use == conn.ServerDrained: // keep the leg, and so the drain open, unless another server can take the connection
		return p.choice.HasSuitableCandidate(st)
	case use != conn.ServerUp:
		return len(p.choice.Candidates(st)) > 0
	case st.IsLegUnused: // the leg is new, so let it serve a request first
		return p.service.WaitQueue.IsCrowded() && st.IsIdle && p.conn.Held.IsEmpty() && p.conn.Joins == 0
	}
	return p.service.WaitQueue.IsCrowded()
}

// serversForRepeat returns the servers that may retry the open requests. The server that just closed the connection is used
// only if there is no other, and so is the drained source of a bridge.
func (p *Policy) serversForRepeat(st *conn.StreamState) []*pool.Server {
	others, own := p.choice.Candidates(st), p.service.Member(st.PrimaryLeg().Server)
	hasClosed := st.Phase == conn.PhaseParked && st.PrimaryLeg().Ended
	if len(others) == 0 && hasClosed && p.choice.MayUse(own) {
		others = []*pool.Server{own}
	}
	source := p.requests.source
	if source.exists && p.service.StateOf(source.server) == conn.ServerDrained && (len(others) == 0 || source.isOnlyHope) {
		return []*pool.Server{p.service.Member(source.server)}
	}
	return others
}

// serversForRequest returns the servers among which a new request is balanced. They include the connection's last server;
// otherwise `balance: source` and backup servers would not work. If all other servers have proved unusable, for example because
// they do not support a TCP option, the last server is included even while drained, so that the request does not fail.
func (p *Policy) serversForRequest(st *conn.StreamState) []*pool.Server {
	others, own := p.choice.Candidates(st), p.service.Member(st.PrimaryLeg().Server)
	if own == nil || !p.choice.Retry.MayTry(own.ID) {
		return others
	}
	suitsNoOther := len(others) == 0 && len(p.choice.Retry.NoRetry) > 0
	if p.choice.MayUse(own) || suitsNoOther && p.service.StateOf(own.ID) == conn.ServerDrained {
		return append(others, own)
	}
	return others
}

// MarkIdleOrDetach tells the data plane that a connection is between two requests, and detaches the connection if it must give
// up its leg.
func (p *Policy) MarkIdleOrDetach(now time.Time, st *conn.StreamState, n pool.LegChange, isJoining bool) {
	p.isDetaching = n.Detaches
	switch {
	case st.IsClosing, st.IsSeqUnknown, st.BackupLeg().Up, isJoining, !p.conn.CanJoinNow():
	case st.Phase == conn.PhaseDetached:
		if p.shared.StandbysKnow != nil {
			p.shared.StandbysKnow(now, p.conn.ID) // ask now, so that the next request need not wait for the standbys
		}
	case st.Ends != p.conn.Ends(): // a tap is in flight
	case n.Detaches:
		p.conn.Send(conn.Detach(p.conn.Ends()))
		p.conn.Parking.WasLeft = p.conn.Parking.WasLeft || !st.PrimaryLeg().Ended
		p.service.WaitQueue.WakeFirst()
		p.conn.WakeAt(now.Add(follow.RecheckAfter(now.Sub(p.requests.exchangeProgress.since))))
	case !st.IsIdle:
		p.conn.Send(conn.MarkIdle(p.conn.Ends()))
		if st.ClientAcked != st.Ends[session.Responses] { // the acknowledgement causes no tap
			p.conn.WakeAt(now.Add(max(reviewAfter, follow.RecheckAfter(now.Sub(p.requests.exchangeProgress.since)))))
		}
	}
}

// HoldsNextRequest reports whether the client's next request must wait for the daemon, because it may go to another server. A
// request that has waited too long, as in a pipeline, goes to the current server (J5).
func (p *Policy) HoldsNextRequest(now time.Time, n pool.LegChange, isHeldTooLong bool) bool {
	if isHeldTooLong {
		p.noHoldUntil = now.Add(holdPause)
		p.choice.MustRebalance = false
	}
	isUploading := p.conn.Session.Position() == session.NeedsClient // a hold would pass each chunk through the daemon
	mayMove := n.Detaches || n.Rebalances && p.choice.MustRebalance && !isUploading
	if !mayMove || p.conn.Session.Obstacle() != "" {
		return false
	}
	if now.Before(p.noHoldUntil) {
		p.conn.WakeAt(p.noHoldUntil)
		return false
	}
	return true
}

// RecordTap schedules a check of an HTTP connection that has had traffic (see reviewAfter). A response also confirms a
// pending failover.
func (p *Policy) RecordTap(t *conn.Tap) {
	if t.Kind == conn.TapResponse {
		p.reportFailover()
	}
	if (p.isDetaching || p.service.WaitQueue.IsCrowded()) && p.conn.CanJoinNow() {
		p.conn.MarkDue()
	}
	p.shared.recordRecent(p)
}

// IsBalancing reports whether the running join is for a new HTTP request, and no server has failed.
func (p *Policy) IsBalancing() bool {
	return p.service.Resumes() && !p.requests.IsResuming() && !p.conn.Parking.WasDown
}

// pendingFailover is a change of server that is reported only once the new server has responded. The previous server may have
// closed the connection on purpose, as nginx does with `return 444`. If the new server does the same, no request was saved.
type pendingFailover struct {
	conn.Failover
	requests int // number of repeated requests
}

// RecordMoved updates the HTTP state after a successful join. Unless the join was ordinary load balancing, it records a
// failover. from and to are the servers' IDs, and hasResponded indicates whether the new server sent bytes during the join.
func (p *Policy) RecordMoved(from, to uint16, hasResponded bool) {
	p.legProber = legProber{}
	p.choice.MustRebalance = false
	p.failover = nil
	if !p.service.Resumes() || p.IsBalancing() {
		return
	}
	p.failover = &pendingFailover{Service: p.service.ID, From: from, To: to}
	r := p.requests.CatchUp()
	if r == nil {
		return
	}
	p.failover.requests = r.repeated
	if hasResponded || p.conn.Ends()[session.Responses] != r.goal.At {
		p.reportFailover()
	}
}

// reportFailover reports the pending failover, if any. It is called when the new server has responded.
func (p *Policy) reportFailover() {
	f := p.failover
	if f == nil {
		return
	}
	p.failover = nil
	p.shared.OnFailover(f.Failover, f.requests)
}
