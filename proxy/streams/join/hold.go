package join

import (
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/streams/join/pool"
	"sttcp/proxy/streams/join/resume"
	"sttcp/proxy/types/conn"
)

const (
	// parkTimeout is how long a connection whose only server is gone waits for another server, unless the service is frozen.
	parkTimeout = 10 * time.Second
	// inFlightTimeout is how long a parked connection waits for retransmissions, acknowledgements and taps that are still in flight.
	inFlightTimeout = time.Second
	// requestTimeout is how long a failed server's FIN is withheld, in case the client sends a request and thereby shows that it
	// does not expect that FIN. The client has as long to show that it has received the server's last bytes.
	requestTimeout = 3 * time.Second
	// holdTimeout is how long a join may hold a request while the client waits for an earlier response (J5).
	holdTimeout = 300 * time.Millisecond
)

// connPauser pauses one connection for a join or a freeze, by holding its requests or by parking it, and lets it continue
// afterwards.
type connPauser struct {
	config   *Config
	conn     *follow.Conn
	service  *pool.Service
	choice   *pool.ServerChoice
	requests *resume.OpenRequests
	http     *resume.Policy

	heldSince time.Time // when a held segment began waiting for a boundary, or zero
}

// recordParking records whether the connection is parked. If the server has closed the connection, it checks the server's port
// where needed, to tell a crash from an intentional close.
func (p *connPauser) recordParking(now time.Time, st *conn.StreamState) {
	p.conn.RecordParking(now, st, p.service.Service)
	awaitsServer := st.Phase.IsSuspended() && !p.service.StopsClients()
	if awaitsServer && p.needsPortCheck(st) {
		p.conn.FindCause(now, func(answer func(conn.PortState)) { p.config.CheckPort(p.service.ID, st.PrimaryLeg().Addr, answer) })
	}
}

// needsPortCheck reports whether the server has closed the connection, and the choice between moving and closing it still
// depends on whether the server is listening.
func (p *connPauser) needsPortCheck(st *conn.StreamState) bool {
	cause := p.conn.Parking.Cause
	switch {
	case !st.PrimaryLeg().Ended:
		return false
	case p.service.Config.Traits().RetriesReads:
		return (cause == follow.Unchecked || cause == follow.InCheck) && p.requests.EndsLongDownload(st)
	}
	couldMove := p.conn.CanJoinNow() && p.service.Config.Traits().MovesOnFailure
	return couldMove && cause != follow.OnPurpose && cause != follow.Exited
}

// mustPark reports whether a freeze requires the connection to be parked at its next boundary.
func (p *connPauser) mustPark(st *conn.StreamState) bool {
	serviceParks := p.service.StopsClients() && p.service.Config.Traits().MovesOnDrain
	return serviceParks && p.conn.Session.Obstacle() == "" && !st.IsClosing
}

// staysParked reports whether a parked connection should keep waiting, because a server may still continue it.
func (p *connPauser) staysParked(now time.Time, st *conn.StreamState, n pool.LegChange, isJoining bool, parkLimit time.Duration) bool {
	couldMove := p.conn.CanJoinNow() || p.requests.MayResume(st)
	waited := now.Sub(p.conn.Parking.Since)
	switch {
	case p.conn.HoldsOnlyFIN(st):
		return false
	case p.service.StopsClients():
		return !p.conn.Parking.IsEnding && (couldMove || p.conn.IsBehind(st))
	case p.requests.IsResuming():
		return st.PrimaryLeg().Ended || p.requests.CatchUp().IsLevel() || waited < inFlightTimeout
	case st.PrimaryLeg().Ended && p.requests.IsUndecided(st) && waited < inFlightTimeout:
		return true
	case st.PrimaryLeg().WasReset() && resume.HasGap(st) && n.Detaches: // the bytes in the gap cannot be reproduced
		return waited < inFlightTimeout
	case p.mayHaveLostResponse(st):
		return waited < requestTimeout
	case n.Detaches && p.conn.CanJoinNow(): // the client may still have to acknowledge its last response
		return waited < parkLimit
	case !n.IsWanted && !p.service.Resumes() && p.conn.MayAwaitFIN(st):
		mayHaveFailed := p.conn.Parking.Cause == follow.Exited || p.needsPortCheck(st)
		return mayHaveFailed && waited < requestTimeout
	}
	seeksServer := n.IsWanted && st.PrimaryLeg().Ended && !p.choice.IsRefusedEverywhere(n)
	mayMove := couldMove && (seeksServer || isJoining)
	return (mayMove || p.needsPortCheck(st)) && waited < parkLimit
}

// mayHaveLostResponse reports whether the client has not acknowledged bytes that no server can send again. If the client is really
// missing these bytes, the connection can never move.
func (p *connPauser) mayHaveLostResponse(st *conn.StreamState) bool {
	return st.PrimaryLeg().WasReset() && conn.Before(st.ClientAcked, st.Ends[session.Responses]) && !p.requests.MayResume(st)
}

// parkLimit returns how long the connection may wait for a server. An HTTP request waits for busy servers for as long as a new
// client would.
func (p *connPauser) parkLimit(n pool.LegChange, lastFailure FailureReason) time.Duration {
	serversAreBusy := len(n.Servers) > 0 && (p.choice.IsInLine() || lastFailure != ServerRefuses)
	if p.service.Resumes() && serversAreBusy {
		return max(p.service.Config.QueueTimeout, parkTimeout)
	}
	return parkTimeout
}

// isHeldTooLong reports whether a join, and not a freeze or a lost server, has delayed a request for too long.
func (p *connPauser) isHeldTooLong(now time.Time) bool {
	isByJoin := !p.service.StopsClients() && p.conn.Parking.Since.IsZero()
	return isByJoin && !p.heldSince.IsZero() && now.Sub(p.heldSince) >= holdTimeout
}

// reconcile starts or ends holding or parking the connection, and returns to the data plane the held segments that may now be
// forwarded. running is the connection's join, or nil.
func (p *connPauser) reconcile(now time.Time, st *conn.StreamState, n pool.LegChange, running *attempt, lastFailure FailureReason) {
	parkLimit := p.parkLimit(n, lastFailure)
	if st.Phase == conn.PhaseDetached {
		p.heldSince = time.Time{}
		p.http.ExpireDetached(now, st, n, parkLimit)
		return
	}
	isJoining := running != nil
	awaitsSwitchOn := isJoining && running.wantsHold()
	wantsHold := awaitsSwitchOn || p.http.HoldsNextRequest(now, n, p.isHeldTooLong(now))
	switch {
	case st.Phase == conn.PhaseParked && p.staysParked(now, st, n, isJoining, parkLimit):
		for _, timeout := range []time.Duration{inFlightTimeout, requestTimeout, parkLimit} {
			if deadline := p.conn.Parking.Since.Add(timeout); now.Before(deadline) {
				p.conn.WakeAt(deadline)
			}
		}
		if p.mayHaveLostResponse(st) {
			p.conn.Probe(now) // only the acknowledgement may have been lost
		}
		p.heldSince = time.Time{}
		return
	case st.Phase == conn.PhaseParked:
		p.conn.Parking.IsEnding = true
		p.conn.Send(conn.Release(!st.PrimaryLeg().Ended))
		p.conn.WakeAt(now.Add(follow.RecheckSoon))
		return
	case p.mustPark(st) && p.conn.CanJoinNow():
		p.conn.Send(conn.Park(p.conn.Ends()))
		p.conn.WakeAt(now.Add(2 * follow.RecheckSoon))
	case !st.Phase.IsHeld() && wantsHold:
		p.conn.Send(conn.Command{Kind: conn.CommandHold})
	case st.Phase == conn.PhaseHolding && !wantsHold:
		p.conn.Send(conn.Command{Kind: conn.CommandEndHold})
	}
	forwarded := st.Ends[session.Requests]
	if followed := p.conn.Ends()[session.Requests]; p.conn.Session.Position() != session.Unknown && conn.Before(forwarded, followed) {
		forwarded = followed // the previous gateway forwarded these bytes
	}
	p.returnRepeated(forwarded)
	p.returnHeld(now, wantsHold || p.service.StopsClients())
}

// returnRepeated forwards those held bytes that are retransmissions of bytes forwarded earlier. A client may put lost and new
// bytes into one segment. If all of it were held, the server could never complete the current request.
func (p *connPauser) returnRepeated(forwarded uint32) {
	for p.conn.HasHeldRequest() && conn.Before(p.conn.Held.First().Seq, forwarded) {
		segment := p.conn.Held.Pop()
		n := min(len(segment.Data), int(forwarded-segment.Seq))
		_ = p.conn.Plane.Reinject(p.conn.ID, conn.Segment{Seq: segment.Seq, Data: segment.Data[:n]}) // if lost, the client retransmits
		if segment.Seq, segment.Data = segment.Seq+uint32(n), segment.Data[n:]; len(segment.Data) > 0 || segment.FIN {
			p.conn.Held.Add(segment)
		}
	}
}

// returnHeld hands held segments back to the data plane for forwarding. If mustRest is set, the connection must stop at its
// next boundary, so returnHeld forwards at most one segment, and only if the session needs it to get there. The tap of that
// segment triggers the next call.
func (p *connPauser) returnHeld(now time.Time, mustRest bool) {
	position, next := p.conn.Session.Position(), p.conn.Streams[session.Requests].Next
	for !p.conn.Held.IsEmpty() {
		segment := p.conn.Held.First()
		isFollowed := position != session.Unknown
		isOnlyFIN := segment.FIN && segment.End() == next
		isRepeated := isFollowed && !conn.Before(next, segment.End())
		leadsToBoundary := position == session.NeedsClient && !conn.Before(next, segment.Seq)
		delaysRest := isFollowed && !isOnlyFIN && !leadsToBoundary
		switch {
		case isRepeated && !isOnlyFIN:
			p.conn.Held.Pop() // the servers already have it
			continue
		case p.service.IsFrozen && !isOnlyFIN:
			p.heldSince = time.Time{}
			return
		case mustRest && delaysRest:
			if p.heldSince.IsZero() {
				p.heldSince = now
			}
			if deadline := p.heldSince.Add(holdTimeout); now.Before(deadline) {
				p.conn.WakeAt(deadline)
			}
			return
		}
		_ = p.conn.Plane.Reinject(p.conn.ID, p.conn.Held.Pop()) // after an error, the client retransmits
		p.heldSince = time.Time{}
		if mustRest && isFollowed {
			return
		}
	}
	p.heldSince = time.Time{}
}
