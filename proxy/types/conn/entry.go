package conn

import (
	"net/netip"
	"time"
)

// Client is the index of the client in RawEntry.End, and its value in CompareEvent.From. The legs are 0 and 1.
const Client = 2

// HasLeg reports whether the server of leg l receives packets, like is_live in conn.h.
func (c *RawConn) HasLeg(l int) bool { return c.Leg[l].State >= LegSynSent }

// FirstRequest returns the sequence number of the client's first byte, like first_request in conn.h. In a long stream
// the result moves forward (Base), because sequence numbers wrap around.
func (c *RawConn) FirstRequest() uint32 { return c.Client.Iss + 1 + uint32(c.Client.Base) }

// FirstResponse is FirstRequest for the servers' bytes.
func (c *RawConn) FirstResponse() uint32 { return c.Sent.Iss + 1 + uint32(c.Sent.Base) }

// HasRoom reports whether the client's window is open.
func (c *RawConn) HasRoom() bool { return !Before(c.Client.Edge, c.Client.Acked+1<<c.Client.Wscale) }

// HasShrunkWindow reports whether the client's window is closed while sent data is unacknowledged, like has_shrunk_window in conn.h.
func (c *RawConn) HasShrunkWindow() bool { return !c.HasRoom() && Before(c.Client.Acked, c.Sent.End) }

// GateTimeout is how long a client may wait at the gate. It is Linux's longest retransmission timeout, so no endpoint's timer would
// end a longer wait.
const GateTimeout = 2 * time.Minute

// WaitsAtGate reports whether the gate holds the client's next byte, although the client has all earlier bytes and room for more.
func (c *RawConn) WaitsAtGate() bool {
	passed := Earlier(c.Delivered.Stream.ContiguousEnd, c.Sent.End)
	return c.Phase.IsOpen() && c.Gate.Holds != 0 && !Before(c.Client.Acked, passed) && c.HasRoom()
}

// HasLeg is RawConn.HasLeg for the entry's connection.
func (e *RawEntry) HasLeg(l int) bool { return e.Conn.HasLeg(l) }

// IsLive reports whether a connection has begun and not ended.
func (e *RawEntry) IsLive() bool {
	return e.Conn.Phase != PhaseNew && !e.Conn.Phase.IsFinal()
}

// AwaitsRecheck reports whether the data plane has asked for CommandRecheck. A closed connection does that if its client may have missed
// the RST (follow_up_reset in takeover.h).
func (e *RawEntry) AwaitsRecheck() bool { return e.Conn.Waits != 0 && e.Conn.Phase != PhaseFinished }

// Differs reports whether the responses differ since the last boundary, or cannot be compared.
func (e *RawEntry) Differs() bool { return e.Conn.Proof.State != ProofEqual }

// IsUncompared reports whether some responses have passed without being compared, as during a restart. No difference is
// known, and the comparison has not caught up yet.
func (e *RawEntry) IsUncompared() bool { return e.Conn.Proof.Uncompared != 0 }

// HasAgreed reports whether both servers have sent some bytes that were found equal.
func (e *RawEntry) HasAgreed() bool {
	c := &e.Conn
	beginning := c.FirstResponse()
	if c.Join.Count != 0 {
		beginning = c.Join.FirstResponse
	}
	hadTwoLegs := c.Leg[0].State != LegNone && c.Leg[1].State != LegNone
	hasAdvanced := !e.IsHalfOpen() && c.Proof.EqualTo != beginning
	awaitsDigests := c.Proof.Balance != 0 // keep_equal_to_near() may then have advanced EqualTo without a comparison
	return hadTwoLegs && hasAdvanced && !awaitsDigests && !e.Differs()
}

// EndOfRequests returns the sequence number after the client's data, like data_requested in conn.h.
func (e *RawEntry) EndOfRequests() uint32 {
	if e.Conn.Client.Closed != 0 {
		return e.Conn.Client.Fin - 1
	}
	return e.Conn.Client.SndNxt
}

// HasAsked reports whether the client has sent data.
func (e *RawEntry) HasAsked() bool { return e.EndOfRequests() != e.Conn.FirstRequest() }

// AwaitsVerdict reports whether the bytes differ, and the daemon has yet to check if masks cover the difference.
func (e *RawEntry) AwaitsVerdict() bool { return e.Conn.Proof.State == ProofDisputed }

// IsExposed reports whether the backup could not continue the client's stream now. It is the opposite of is_protected in proof.h, which the
// data plane evaluated at its last step.
func (e *RawEntry) IsExposed() bool { return e.Conn.Proof.IsProtected == 0 }

// Distrust makes a replicated record assume the worst, because the previous gateway may have changed the connection without telling
// this standby. A stateless connection is marked as having an open gate, since it may have forwarded bytes that only one server had
// sent. A stateful gate opens only after the voters have stored that decision, so the standby would know. What it may have missed is
// that the daemon accepted a difference as masked text (mayLackVerdict); see doubt_alignment in proof.h.
func (e *RawEntry) Distrust(mayLackVerdict bool) {
	switch {
	case e.Stateful == 0:
		e.Conn.Gate.Status = GateOpen
	case mayLackVerdict && e.HasLeg(0) && e.HasLeg(1):
		e.Conn.Proof.IsDoubted = 1
	}
}

// IsHalfOpen reports whether the client has not acknowledged the SYN-ACK yet, like is_half_open in table.h.
func (e *RawEntry) IsHalfOpen() bool {
	return e.Conn.Phase == PhaseOpening || e.Conn.Phase.IsOpen() && e.Conn.Client.LacksSynAck != 0
}

// IsClosing reports whether the client has sent a FIN, or is being sent one.
func (e *RawEntry) IsClosing() bool { return e.Conn.Client.Closed != 0 || e.Conn.Sent.Closed != 0 }

// HasTermination reports whether the worker is the connection's client.
func (e *RawEntry) HasTermination() bool { return e.Termination != TerminationNone }

// IsDirect reports whether the worker has chosen the connection's only server.
func (e *RawEntry) IsDirect() bool { return e.Termination == TerminationDirect }

// RealClientTuple returns the addresses and ports of the real client's packets, like real_client_of in table.h.
func (e *RawEntry) RealClientTuple() RawTuple {
	if e.HasTermination() {
		return e.RealClient
	}
	return e.End[Client].To.Reverse()
}

// RealClientAddrs returns the real client and the address to which it connected.
func (e *RawEntry) RealClientAddrs() (from, to netip.AddrPort) {
	tuple := e.RealClientTuple()
	return tuple.AddrPorts()
}

// HasAnnouncedDestination reports whether RealClient has the destination from an upstream balancer's PROXY header, instead of the
// service's address.
func (e *RawEntry) HasAnnouncedDestination() bool { return e.HasTermination() && e.ServicePort != 0 }

// ArrivalPort returns the service's port at which the connection arrived.
func (e *RawEntry) ArrivalPort() uint16 {
	if e.HasAnnouncedDestination() {
		return BigEndian(e.ServicePort)
	}
	_, to := e.RealClientAddrs()
	return to.Port()
}

// Elapsed returns the time between two readings of the data plane's clock, or 0 if `at` is the later one.
func Elapsed(now, at int64) time.Duration {
	return time.Duration(max(0, now-at)) * time.Millisecond
}
