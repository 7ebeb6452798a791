package follow

import (
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/types/conn"
)

const (
	// exitTime is how long an exiting program may keep its port open after closing a connection. A process with many connections
	// closes them first, and a master process outlives its workers.
	exitTime = 700 * time.Millisecond
	// shortExitTime replaces exitTime while a client request is waiting.
	shortExitTime = 300 * time.Millisecond
)

// CloseCause records why a server closed a parked connection, as found by connecting to the server's port. If the program has
// exited, the connection moves to another server. If the close was intentional, it is forwarded to the client.
//
//	Unchecked -> InCheck -> Exited
//	              ^  |----> StillRuns -> OnPurpose
//	              |  '----> NoReply
//	              '--- from StillRuns and NoReply, after a pause
type CloseCause uint8

// The values of CloseCause.
const (
	Unchecked CloseCause = iota
	InCheck
	NoReply
	StillRuns // the port is open, but the program may be about to exit
	OnPurpose // the port has stayed open for exitTime
	Exited    // the port refuses; final, because a later check could find the restarted server
)

// causeAfter maps the result of a port check to a cause.
func causeAfter(port conn.PortState) CloseCause {
	switch port {
	case conn.PortOpen:
		return StillRuns
	case conn.PortRefuses:
		return Exited
	}
	return NoReply
}

// ParkState is the daemon's state of a connection that is parked (paused while its server may be replaced) or detached.
type ParkState struct {
	IsEnding bool      // CommandRelease is in flight, so a freeze must not count the connection as parked
	Since    time.Time // start of the wait for a server; zero if not parked, and during a freeze
	WasDown  bool      // the server was down while parked, and may have lost the connection without a FIN or RST
	WasLeft  bool      // the gateway gave up the leg, or the server was not up while parked
	IsAsked  bool      // detached, with a request that has been waiting for a server since Since
	fins     int       // number of FINs that the daemon has sent to a detached client
	finAt    time.Time // when the next FIN is due

	Cause     CloseCause
	checks    int       // number of port checks, for the backoff
	checkedAt time.Time // start of the last port check
}

// RecordParking updates c.Parking from the states of the data plane and of the service.
func (c *Conn) RecordParking(now time.Time, st *conn.StreamState, service *state.Service) {
	p, leg := &c.Parking, st.PrimaryLeg()
	if !st.Phase.IsSuspended() {
		*p = ParkState{}
		return
	}
	server := service.Server(leg.Server)
	p.WasDown = p.WasDown || server.Use.IsFailing()
	p.WasLeft = p.WasLeft || !server.IsServing()
	if service.StopsClients() {
		*p = ParkState{WasDown: p.WasDown, WasLeft: p.WasLeft, IsEnding: p.IsEnding, fins: p.fins, finAt: p.finAt}
		return
	}
	p.IsEnding = false // the server's close may have parked it again, so the joiner must decide again
	isAsked := st.Phase == conn.PhaseDetached && c.HasHeldRequest()
	if p.Since.IsZero() || isAsked != p.IsAsked {
		p.Since = now
	}
	p.IsAsked = isAsked
	if p.Cause == StillRuns && p.checkedAt.Sub(p.Since) >= c.exitTime(st) {
		p.Cause = OnPurpose
	}
}

// closesAfterResponse reports whether the server's FIN directly followed its last byte.
func closesAfterResponse(l *conn.Leg) bool { return !l.WasReset() && l.IdleToFIN < conn.FINFollows }

// MayEndResponse reports whether the client may be waiting for a leg's FIN as the end of a response. The FIN of a server that
// exited does not end a response.
func (p *ParkState) MayEndResponse(l *conn.Leg) bool {
	return l.Ended && closesAfterResponse(l) && p.Cause != Exited
}

// MayAwaitFIN reports whether the client may be waiting for the FIN that directly followed its last response. Even a server
// that has since failed may have sent that FIN on purpose, and a new server would never send it. Only another request proves
// that the client is not waiting.
func (c *Conn) MayAwaitFIN(st *conn.StreamState) bool {
	leg := st.PrimaryLeg()
	return st.HasResponse && leg.Ended && closesAfterResponse(leg) && !c.HasHeldRequest()
}

// exitTime returns how long the port must stay open before a server's close is considered intentional. A FIN directly after a
// response gets only one check, because the client may be waiting for that FIN.
func (c *Conn) exitTime(st *conn.StreamState) time.Duration {
	switch {
	case closesAfterResponse(st.PrimaryLeg()):
		return 0
	case c.HasHeldRequest():
		return shortExitTime
	}
	return exitTime
}

// FindCause starts a check of the server's port, unless a check is running or the backoff has not expired. checkPort must call
// answer later, under the joiner's lock.
func (c *Conn) FindCause(now time.Time, checkPort func(answer func(conn.PortState))) {
	p := &c.Parking
	if p.Cause == InCheck {
		return
	}
	if next := p.checkedAt.Add(Backoff(max(p.checks-1, 0), exitTime)); now.Before(next) {
		c.WakeAt(next)
		return
	}
	p.Cause = InCheck
	p.checkedAt = now
	p.checks++
	checkPort(func(port conn.PortState) {
		if isObsolete := !p.checkedAt.Equal(now); isObsolete {
			return
		}
		p.Cause = causeAfter(port)
		c.MarkDue()
	})
}

// SendFIN closes a detached connection. There is no server to retransmit the FIN, so the daemon does. After as many tries as
// Linux makes for a closed socket, it resets the client.
func (c *Conn) SendFIN(now time.Time, st *conn.StreamState) {
	const maxFINs = 8
	p := &c.Parking
	switch clientHasFIN := st.IsClosing && st.ClientAcked == st.Ends[session.Responses]; {
	case clientHasFIN:
	case now.Before(p.finAt):
		c.WakeAt(p.finAt)
	case p.fins == maxFINs:
		c.Send(conn.Command{Kind: conn.CommandKill})
	default:
		c.Send(conn.Command{Kind: conn.CommandClose})
		p.fins++
		p.finAt = now.Add(Backoff(p.fins, MaxConnPause))
		c.WakeAt(p.finAt)
	}
}
