package resume

import (
	"time"

	"sttcp/proxy/streams/compare"
	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/types/conn"
)

// This file sends a client the bridge: the bytes that lead from its open chunk to the chunks of the joining server. "Other chunks"
// in the package comment describes the steps.

const (
	// maxBridge is how many bytes of a bridge may wait for the client before the joining server's window closes. Many bridges at
	// once get less, so that paused clients do not fill node.session_memory.
	maxBridge = 256 << 10
	// firstWindowProbe and lastWindowProbe are the shortest and the longest time between two probes of a client's closed window.
	firstWindowProbe, lastWindowProbe = time.Second, 2 * time.Minute
)

// bridge is the state of a CatchUp after the server has reproduced all that the client has, but in other chunks. The bytes
// themselves are in the CatchUp's retransmitBuffer.
type bridge struct {
	from           uint32 // sequence number of its first byte
	replacesFailed bool   // the previous server had failed, and was not only drained
	isSending      bool   // the previous leg is gone, and the standbys know that

	closedSince time.Time // when the client's window closed; zero while it is open
	probeAt     time.Time // of the next probe of that window
}

// NeedsBridge reports whether the server's next bytes would not fit the client's chunks.
func (u *CatchUp) NeedsBridge() bool { return u.rechunker != nil && !u.rechunker.IsAligned() }

// IsBridging reports whether a bridge has begun.
func (u *CatchUp) IsBridging() bool { return u.bridge != nil }

// BeginBridge parks the connection, so that the client's stream cannot grow, and then begins a bridge at its end. The client must
// have acknowledged the goal.
func (u *CatchUp) BeginBridge(now time.Time, st *conn.StreamState) {
	switch {
	case !u.isLevel: // the client may have bytes beyond a gap
	case st.Phase != conn.PhaseParked:
		u.conn.Send(conn.ParkForResume(u.attempt))
		u.conn.WakeAt(now.Add(follow.RecheckSoon))
	default:
		u.bridge = &bridge{from: u.goal.At, replacesFailed: u.conn.HasFailed}
		u.retransmitBuffer = compare.NewSendBuffer(u.goal.At)
		u.conn.MarkDue()
	}
}

// extendBridge turns the server's next bytes into bytes for the client, and moves the goal to their end. It returns the bytes that it
// has not consumed.
//
// The bridge also takes what the server has sent beyond the point of alignment. Otherwise the server would retransmit those bytes
// with backoff while the client pauses, and the client would then wait for that timer.
func (u *CatchUp) extendBridge(server []byte) (rest []byte) {
	part, rest, fits := u.rechunker.Bridge(u.scratch[:0], server)
	switch isEmpty := len(part) == 0 && u.goal.At == u.bridge.from; {
	case !fits:
		u.difference = "body"
		return rest
	case isEmpty && !u.NeedsBridge(): // the chunks are equal here after all
		u.bridge = nil
		return rest
	}
	part = append(part, rest...)
	u.scratch = part
	u.retransmitBuffer.Add(u.digest.At, part)
	u.advance(part)
	u.goal, u.goalOffset = u.digest, u.offset
	return nil
}

// bridgeRoom returns how many more bytes the bridge needs from the server, as far as it has room for them.
func (u *CatchUp) bridgeRoom() int64 {
	return int64(min(u.rechunker.Missing()+1, max(min(maxBridge, u.share())-u.Size(), 0)))
}

// HasBridgeToSend reports whether the client is still to receive bytes of a bridge that no other leg could give it.
func (u *CatchUp) HasBridgeToSend(st *conn.StreamState) bool {
	return u.IsBridging() && u.conn.HasFailed && (u.Size() > 0 || u.conn.IsBehind(st))
}

// SendBridge sends as much of the bridge as the client's window allows. It reports whether it has sent any bytes.
func (u *CatchUp) SendBridge(now time.Time, st *conn.StreamState) (hasSent bool) {
	if !u.bridge.isSending && !u.leavePreviousServer(now, st) {
		return false
	}
	u.probeWindow(now, st)
	end := u.goal.At
	if conn.Before(st.ClientEdge, end) {
		end = st.ClientEdge
	}
	return u.release(now, st, end, u.attempt)
}

// leavePreviousServer resets the previous leg, and reports whether the bridge may be sent. That leg's bytes must never follow the
// bridge, not even after a takeover. A server that works is kept until the bridge is complete or fills its buffer, because the
// joining server may still turn out to have a shorter body (R3).
func (u *CatchUp) leavePreviousServer(now time.Time, st *conn.StreamState) (hasLeft bool) {
	isReady := u.conn.HasFailed || !u.NeedsBridge() || u.bridgeRoom() == 0
	if u.Size() == 0 || !isReady {
		return false
	}
	if source := &u.requests.source; !source.exists || source.server != u.server {
		*source = bridgeSource{server: u.server, exists: true}
	}
	if !st.PrimaryLeg().WasReset() {
		u.conn.Send(conn.ResetLeg(u.attempt, u.bridge.from))
	} else if standbysKnow := u.requests.shared.StandbysKnow; standbysKnow == nil || standbysKnow(now, u.conn.ID) {
		u.bridge.isSending = true
		return true
	}
	u.conn.WakeAt(now.Add(follow.RecheckSoon))
	return false
}

// probeWindow probes a closed window with backoff, because the client's window update may be lost (RFC 9293, 3.8.6.1). The data
// plane resets a client that ignores these probes.
func (u *CatchUp) probeWindow(now time.Time, st *conn.StreamState) {
	b := u.bridge
	switch {
	case conn.Before(st.ClientAcked, st.ClientEdge):
		b.closedSince = time.Time{}
		return
	case b.closedSince.IsZero():
		b.closedSince, b.probeAt = now, now.Add(firstWindowProbe)
	case !now.Before(b.probeAt):
		u.conn.Send(conn.Command{Kind: conn.CommandKeepAlive})
		b.probeAt = now.Add(min(now.Sub(b.closedSince), lastWindowProbe))
	}
	u.conn.WakeAt(b.probeAt)
}

// bridgeSource is the last server that has supplied a bridge to a connection that is still parked. The connection has no leg then,
// so this server takes the leg's place in R3: a drain waits until another server has reproduced the response.
type bridgeSource struct {
	server     uint16
	exists     bool
	isOnlyHope bool // another server has not reproduced the response
}

// BridgeSource returns the ID of the server on which a connection without a leg depends, if there is one.
func (o *OpenRequests) BridgeSource() (server uint16, exists bool) {
	return o.source.server, o.source.exists
}
