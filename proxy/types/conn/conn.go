package conn

import (
	"net/netip"
	"slices"
	"time"
)

// ID identifies a connection. The generation distinguishes connections that use the same slot one after another.
type ID struct{ Slot, Generation uint32 }

// State is the state of a connection.
type State uint8

// The states of a connection, in this order.
const (
	StateOpening State = iota // the handshake is not complete
	StateOpen
	StateClosing // the client or the server has sent a FIN
	StateClosed
)

// Conn is a connection in the data plane's table.
type Conn struct {
	ID
	Service     uint16
	Shard       uint8 // number of its configs.Shard
	State       State
	IsForeign   bool           // another gateway serves it
	IsDirect    bool           // a connection from the worker to one server; see TerminationDirect
	IsDetached  bool           // an idle HTTP connection that has no server now; its primary leg is the previous one
	IsCheck     bool           // the client is an upstream load balancer, for example running a health check
	Client      netip.AddrPort // the real client, even if the connection is terminated
	Destination netip.AddrPort
	Legs        []Leg
	Primary     int    // index in Legs of the server whose responses the client receives
	FromClient  uint64 // payload bytes that the client has sent
	ToClient    uint64
	Age         time.Duration  // time since the client's SYN
	Idle        time.Duration  // see RawEntry.IdleTime
	Silence     time.Duration  // time since the last packet, which may be the reply to a probe
	Differs     bool           // the servers' responses differ since the last boundary, or cannot be compared
	Disputed    bool           // with Differs: masks may cover the difference, and the daemon has yet to check that
	Uncompared  bool           // see RawEntry.IsUncompared
	IsExposed   bool           // see RawEntry.IsExposed
	IsGateOpen  bool           // the client receives the primary's bytes without waiting for the backup
	Unproven    time.Duration  // with IsExposed and IsGateOpen: how long the proof has made no progress
	Unconfirmed bool           // the backup has yet to prove its alignment after a takeover, or to catch up after a resume
	IsTakenOver bool           // it was taken over from another gateway
	IsStateful  bool           // its service is stateful, or was when it was removed from the configuration
	HasAgreed   bool           // both servers have sent some bytes that compared equal
	HasAsked    bool           // the client has sent data
	Unanswered  bool           // no response has followed the client's last data; also set if that is unknown after a takeover
	Quiet       time.Duration  // time since the primary's last new data
	RequestEnd  uint32         // sequence number after the last byte that the client has sent
	ResponseEnd uint32         // sequence number after the last byte that the data plane has sent to the client
	Changes     int            // how often the primary has changed
	Stall       time.Duration  // the client's longest stall; see proxy/dataplane/bpf/tc/stall.h
	StallServer OptionalServer // the server that caused most of that stall
}

// OptionalServer is 1 + the ID of a server, or 0 for no server.
type OptionalServer uint16

// ID returns the server's ID, if there is a server.
func (s OptionalServer) ID() (id uint16, exists bool) { return uint16(s) - 1, s != 0 }

// HasPrimary reports whether Primary is an index in Legs. It need not be while the connection opens, or in another gateway's record.
func (c Conn) HasPrimary() bool { return c.Primary < len(c.Legs) }

// HasTwoLegs reports whether two servers receive the client's bytes.
func (c Conn) HasTwoLegs() bool { return len(c.Legs) == 2 && c.Legs[0].Up && c.Legs[1].Up }

// HasOpenLeg reports whether the connection has an open leg to the server with the given ID.
func (c Conn) HasOpenLeg(server uint16) bool {
	return slices.ContainsFunc(c.Legs, func(leg Leg) bool { return leg.Server == server && leg.IsOpen() })
}

// Leg is the part of a connection between the gateway and one server.
type Leg struct {
	Server uint16
	Addr   netip.AddrPort // address and port of the server
	Source netip.AddrPort // address from which the server receives its packets
	Up     bool           // false if the connection continues without this server
	Acked  uint32         // sequence number up to which the server has acknowledged the client's data
	Sent   uint32         // sequence number after the last byte that the server has sent
	Ended  bool           // the server has closed or reset the connection
	Closed bool           // the server closed the connection with a FIN and has not reset it
	// IsSuspect means that the server has sent nothing on this leg since it may have been restarted, or since a takeover.
	IsSuspect bool
	// IsSilent means that the server does not answer the probes of this idle leg. A firewall may have forgotten the leg.
	IsSilent bool
	Lag      time.Duration // how long the server has kept the client waiting while the other one made progress
	Lost     LostReason    // why the data plane dropped the leg; 0 if it did not, or did so at the daemon's request

	IdleToFIN  time.Duration // with Ended: from the server's last data to its FIN
	LastSeenAt int64         // time of the server's last packet on the data plane's clock, in ms
	Silence    time.Duration // time since that packet
}

// FINFollows is how soon after a response a FIN counts as that response's end, for which the client may be waiting.
const FINFollows = 20 * time.Millisecond

// IsOpen reports whether the server still takes part in the connection and has not ended it.
func (l Leg) IsOpen() bool { return l.Up && !l.Ended }

// WasReset reports whether the server has reset the connection.
func (l Leg) WasReset() bool { return l.Ended && !l.Closed }

// Decode returns the connection in a slot. now is a time of the data plane's clock, in ms.
func (e *RawEntry) Decode(slot uint32, now int64) Conn {
	c := Conn{
		ID: ID{slot, e.Generation}, Service: e.Service, Shard: e.Shard, Primary: int(e.Conn.Primary),
		FromClient: e.FromClient, ToClient: e.ToClient, Age: Elapsed(now, e.OpenedAt),
		Idle: e.IdleTime(now), Silence: Elapsed(now, e.SeenAt),
		RequestEnd: e.Conn.Client.SndNxt, ResponseEnd: e.Conn.Sent.End,
		Changes: int(e.Conn.Changes), Stall: time.Duration(e.Stall) * time.Millisecond, StallServer: OptionalServer(e.StallServer),
	}
	c.Client, c.Destination = e.RealClientAddrs()
	c.IsTakenOver = e.Conn.Takeover != TakeoverNone
	if c.IsTakenOver && c.Age > 0 {
		c.Stall = min(c.Stall, c.Age) // the estimated start of the outage can precede the connection
	}
	c.IsDirect = e.IsDirect()
	c.IsDetached = e.Conn.IsDetached()
	c.IsCheck = e.HasTermination() && e.IsCheck != 0
	proof := &e.Conn.Proof
	c.Differs = e.Differs()
	c.Disputed = e.AwaitsVerdict()
	c.Uncompared = e.IsUncompared()
	c.HasAgreed = e.HasAgreed()
	c.IsStateful = e.Stateful != 0
	c.HasAsked = e.HasAsked()
	c.Unanswered = c.HasAsked && e.Conn.Client.Unanswered != 0
	c.Quiet = Elapsed(now, e.Conn.Leg[e.Conn.Primary&1].DataAt)
	c.IsExposed = e.IsExposed()
	c.IsGateOpen = e.Conn.Gate.Status == GateOpen
	catchesUp := proof.IsResumed != 0 && c.IsExposed && proof.EqualTo == e.Conn.Join.FirstResponse
	c.Unconfirmed = !c.Differs && (proof.IsDoubted != 0 || catchesUp)
	if c.IsExposed && c.IsGateOpen {
		c.Unproven = Elapsed(now, proof.EqualAt)
	}
	switch {
	case e.IsHalfOpen():
	case e.IsClosing():
		c.State = StateClosing
	default:
		c.State = StateOpen
	}
	for l := range e.Conn.Leg {
		if e.Conn.Leg[l].State == LegNone {
			continue // the leg never existed, or the server refused it
		}
		if l == int(e.Conn.Primary) {
			c.Primary = len(c.Legs)
		}
		c.Legs = append(c.Legs, e.DecodeLeg(l, now))
	}
	return c
}

// IdleTime returns the time since the client or the primary last sent data, or since the client's SYN if neither has.
func (e *RawEntry) IdleTime(now int64) time.Duration {
	return Elapsed(now, max(e.OpenedAt, e.Conn.Client.RequestAt, e.Conn.Leg[e.Conn.Primary&1].DataAt))
}

// DecodeLeg returns leg l of the entry, whatever its state.
func (e *RawEntry) DecodeLeg(l int, now int64) Leg {
	raw := &e.Conn.Leg[l]
	leg := Leg{
		Server: e.Server[l], Up: e.HasLeg(l), Acked: raw.RcvNxt, Sent: raw.SndNxt,
		Ended: raw.Close != CloseNone, Closed: raw.Close == CloseFin, LastSeenAt: raw.ReceivedAt, Silence: Elapsed(now, raw.ReceivedAt),
	}
	leg.Source, leg.Addr = e.End[l].To.AddrPorts()
	if leg.Ended {
		leg.IdleToFIN = Elapsed(raw.ClosedAt, raw.DataAt)
	}
	if raw.Lag != LagNone {
		leg.Lag = Elapsed(now, raw.BehindAt)
	}
	// A report about a stateful leg only asks for a check. Unless the daemon has evicted the leg, the leg ended together with its
	// connection.
	hasLasted := e.Stateful != 0 && raw.State == LegDropped
	if !leg.Up && !hasLasted {
		leg.Lost = e.Reported[l]
	}
	return leg
}
