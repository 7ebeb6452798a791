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
	// parkTimeout is how long a connection whose only server has gone waits for another one, unless the service is frozen.
	parkTimeout = 10 * time.Second
	// settleTimeout is how long a parked connection waits for retransmissions, acknowledgements and taps that are under way.
	settleTimeout = time.Second
	// requestTimeout is how long a failed server's FIN waits for a request which shows that the client does not expect that FIN.
	requestTimeout = 3 * time.Second
	// holdTimeout is how long a join may hold a request while the client waits for an earlier response (J5).
	holdTimeout = 300 * time.Millisecond
)

// hold pauses one connection for a join or a freeze, by holding its requests or by parking it, and lets it continue afterwards.
type hold struct {
	config   *Config
	conn     *follow.Conn
	service  *pool.Service
	choice   *pool.Choice
	requests *resume.Requests
	http     *resume.Policy

	heldSince time.Time // since when a held segment has waited for a boundary; zero if none waits
}

// noteParking records whether the connection is parked. If the server has closed the connection, it checks the server's port
// where needed, to tell a crash from an intended close.
func (h *hold) noteParking(now time.Time, st *conn.Progress) {
	h.conn.NoteParking(now, st, h.service.Service)
	awaitsServer := st.Phase.IsSuspended() && !h.service.StopsClients()
	if awaitsServer && h.needsPortCheck(st) {
		h.conn.FindCause(now, func(answer func(conn.PortState)) { h.config.CheckPort(h.service.ID, st.PrimaryLeg().Addr, answer) })
	}
}

// needsPortCheck reports whether the server has closed the connection, and the choice between moving and closing it still
// depends on whether the server is listening.
func (h *hold) needsPortCheck(st *conn.Progress) bool {
	cause := h.conn.Parking.Cause
	switch {
	case !st.PrimaryLeg().Ended:
		return false
	case h.service.Config.Does().RetriesReads:
		return (cause == follow.Unchecked || cause == follow.InCheck) && h.requests.EndsLongDownload(st)
	}
	couldMove := h.conn.CanJoinNow() && h.service.Config.Does().MovesOnFailure
	return couldMove && cause != follow.OnPurpose && cause != follow.Exited
}

// mustPark reports whether a freeze parks the connection at its next boundary.
func (h *hold) mustPark(st *conn.Progress) bool {
	serviceParks := h.service.StopsClients() && h.service.Config.Does().MovesOnDrain
	return serviceParks && h.conn.Session.Obstacle() == "" && !st.IsClosing
}

// staysParked reports whether a parked connection should keep waiting, because a server may still continue it.
func (h *hold) staysParked(now time.Time, st *conn.Progress, n pool.Need, isJoining bool, parkLimit time.Duration) bool {
	couldMove := h.conn.CanJoinNow() || h.requests.MayResume(st)
	waited := now.Sub(h.conn.Parking.Since)
	switch {
	case h.conn.HoldsOnlyFIN(st):
		return false
	case h.service.StopsClients():
		return !h.conn.Parking.IsEnding && (couldMove || h.conn.IsBehind(st))
	case h.requests.IsResuming():
		return st.PrimaryLeg().Ended || h.requests.CatchUp().IsLevel() || waited < settleTimeout
	case st.PrimaryLeg().Ended && h.requests.IsUnsettled(st) && waited < settleTimeout:
		return true
	case st.PrimaryLeg().WasReset() && resume.HasGap(st) && n.Detaches: // nobody can repeat the bytes in the gap
		return waited < settleTimeout
	case n.Detaches && h.conn.CanJoinNow(): // the client may still have to acknowledge its last response
		return waited < parkLimit
	case !n.IsWanted && !h.service.Resumes() && h.conn.MayAwaitFIN(st):
		mayHaveFailed := h.conn.Parking.Cause == follow.Exited || h.needsPortCheck(st)
		return mayHaveFailed && waited < requestTimeout
	}
	seeksServer := n.IsWanted && st.PrimaryLeg().Ended && !h.choice.IsRefusedEverywhere(n)
	mayMove := couldMove && (seeksServer || isJoining)
	return (mayMove || h.needsPortCheck(st)) && waited < parkLimit
}

// parkLimit returns how long the connection may wait for a server. An HTTP request waits for busy servers as long as a new
// client would.
func (h *hold) parkLimit(n pool.Need, lastFailure Reason) time.Duration {
	serversAreBusy := len(n.Servers) > 0 && (h.choice.IsInLine() || lastFailure != ServerRefuses)
	if h.service.Resumes() && serversAreBusy {
		return max(h.service.Config.QueueTimeout, parkTimeout)
	}
	return parkTimeout
}

// isHeldTooLong reports whether a join, and not a freeze or a lost server, has delayed a request for too long.
func (h *hold) isHeldTooLong(now time.Time) bool {
	isByJoin := !h.service.StopsClients() && h.conn.Parking.Since.IsZero()
	return isByJoin && !h.heldSince.IsZero() && now.Sub(h.heldSince) >= holdTimeout
}

// settle begins or ends the connection's hold or parking, and hands the data plane those held segments that may now be
// forwarded. running is the connection's join, or nil.
func (h *hold) settle(now time.Time, st *conn.Progress, n pool.Need, running *attempt, lastFailure Reason) {
	parkLimit := h.parkLimit(n, lastFailure)
	if st.Phase == conn.PhaseDetached {
		h.heldSince = time.Time{}
		h.http.SettleDetached(now, st, n, parkLimit)
		return
	}
	isJoining := running != nil
	awaitsSwitchOn := isJoining && running.wantsHold()
	wantsHold := awaitsSwitchOn || h.http.HoldsNextRequest(now, n, h.isHeldTooLong(now))
	switch {
	case st.Phase == conn.PhaseParked && h.staysParked(now, st, n, isJoining, parkLimit):
		for _, timeout := range []time.Duration{settleTimeout, requestTimeout, parkLimit} {
			if deadline := h.conn.Parking.Since.Add(timeout); now.Before(deadline) {
				h.conn.WakeAt(deadline)
			}
		}
		h.heldSince = time.Time{}
		return
	case st.Phase == conn.PhaseParked:
		h.conn.Parking.IsEnding = true
		h.conn.Send(conn.Command{Kind: conn.CommandRelease, Resumes: !st.PrimaryLeg().Ended})
		h.conn.WakeAt(now.Add(follow.RecheckSoon))
		return
	case h.mustPark(st) && h.conn.CanJoinNow():
		h.conn.Send(conn.Command{Kind: conn.CommandPark, Ends: h.conn.Ends()})
		h.conn.WakeAt(now.Add(2 * follow.RecheckSoon))
	case !st.Phase.IsHeld() && wantsHold:
		h.conn.Send(conn.Command{Kind: conn.CommandHold})
	case st.Phase == conn.PhaseHolding && !wantsHold:
		h.conn.Send(conn.Command{Kind: conn.CommandEndHold})
	}
	forwarded := st.Ends[session.Requests]
	if followed := h.conn.Ends()[session.Requests]; h.conn.Session.Position() != session.Unknown && conn.Before(forwarded, followed) {
		forwarded = followed // the former gateway has forwarded these bytes
	}
	h.returnRepeated(forwarded)
	h.returnHeld(now, wantsHold || h.service.StopsClients())
}

// returnRepeated forwards those held bytes that are retransmissions of bytes forwarded earlier. A client may put lost and new
// bytes into one segment. If all of it were held, the server could never complete the current request.
func (h *hold) returnRepeated(forwarded uint32) {
	for h.conn.HasHeldRequest() && conn.Before(h.conn.Held.First().Seq, forwarded) {
		segment := h.conn.Held.Pop()
		n := min(len(segment.Data), int(forwarded-segment.Seq))
		_ = h.conn.Plane.Return(h.conn.ID, conn.Segment{Seq: segment.Seq, Data: segment.Data[:n]}) // if lost, the client retransmits
		if segment.Seq, segment.Data = segment.Seq+uint32(n), segment.Data[n:]; len(segment.Data) > 0 || segment.FIN {
			h.conn.Held.Add(segment)
		}
	}
}

// returnHeld hands held segments back to the data plane for forwarding. With mustRest, the connection is to stop at its next
// boundary, so it forwards at most one segment, and only if the session needs it to get there. The tap of that segment
// triggers the next call.
func (h *hold) returnHeld(now time.Time, mustRest bool) {
	position, next := h.conn.Session.Position(), h.conn.Streams[session.Requests].Next
	for !h.conn.Held.IsEmpty() {
		segment := h.conn.Held.First()
		isFollowed := position != session.Unknown
		isOnlyFIN := segment.FIN && segment.End() == next
		isRepeated := isFollowed && !conn.Before(next, segment.End())
		leadsToBoundary := position == session.NeedsClient && !conn.Before(next, segment.Seq)
		delaysRest := isFollowed && !isOnlyFIN && !leadsToBoundary
		switch {
		case isRepeated && !isOnlyFIN:
			h.conn.Held.Pop() // the servers have it already
			continue
		case h.service.IsFrozen && !isOnlyFIN:
			h.heldSince = time.Time{}
			return
		case mustRest && delaysRest:
			if h.heldSince.IsZero() {
				h.heldSince = now
			}
			if deadline := h.heldSince.Add(holdTimeout); now.Before(deadline) {
				h.conn.WakeAt(deadline)
			}
			return
		}
		_ = h.conn.Plane.Return(h.conn.ID, h.conn.Held.Pop()) // after an error, the client retransmits
		h.heldSince = time.Time{}
		if mustRest && isFollowed {
			return
		}
	}
	h.heldSince = time.Time{}
}
