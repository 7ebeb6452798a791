package datapath

import (
	"fmt"
	"net/netip"
	"time"
)

// halfOpenFor is how long servers repeat their SYN-ACK. After that time, a half-open connection no longer
// exists at the servers.
const halfOpenFor = time.Minute

// Connections calls yield for each connection that has not ended, also of other gateways, until yield returns false.
func (d *Datapath) Connections(yield func(Connection) bool) error {
	now, err := monotonic()
	if err != nil {
		return fmt.Errorf("list connections: %w", err)
	}
	for slot := range d.entries {
		if d.entries[slot].Generation == 0 {
			continue // the slot was never used
		}
		e := d.entries[slot].read()
		if !e.isLive() || (e.isHalfOpen() && elapsed(now, e.SeenAt) > halfOpenFor) {
			continue
		}
		if !yield(connection(uint32(slot), &e, now)) {
			break
		}
	}
	return nil
}

// slowFor is how long RecheckSlow handles a connection after its limit. Later the plane decides when an
// endpoint retransmits.
const slowFor = 5 * time.Second

// RecheckSlow makes the plane decide again about connections with a server that has been behind for longer than
// its service's limit. Otherwise the plane would decide only when an endpoint retransmits, which can take a
// minute. Services without a limit are ignored.
func (d *Datapath) RecheckSlow(limits map[uint16]time.Duration) error {
	now, err := monotonic()
	if err != nil {
		return fmt.Errorf("recheck slow connections: %w", err)
	}
	for slot := range d.entries {
		e := &d.entries[slot]
		if e.Conn.State != connOpen { // most slots are free
			continue
		}
		limit := limits[e.Service]
		for _, x := range &e.Conn.Leg {
			over := elapsed(now, x.BehindAt) - limit
			if limit == 0 || x.Up == 0 || x.Behind == 0 || over < 0 || over > slowFor {
				continue
			}
			if err := d.SendEvent(ID{uint32(slot), e.Generation}, Event{Kind: Recheck}); err != nil {
				return err
			}
		}
	}
	return nil
}

// UnreachableEvery is the interval at which the process must call ReportUnreachable.
const UnreachableEvery = time.Second

// A server counts as unreachable if it has not replied for as long as ARP and neighbour discovery try to find a host.
const unreachableAfter = 3 * time.Second

// ReportUnreachable sends "host unreachable" to each client that has just retransmitted to an unreachable server, as
// a router does. A client that is connecting then fails, as on a direct connection. One that is connected stops
// doubling its retransmission timeout (RFC 6069), so it continues soon after the server's return.
func (d *Datapath) ReportUnreachable() error {
	now, err := monotonic()
	if err != nil {
		return fmt.Errorf("report unreachable servers: %w", err)
	}
	for slot := range d.entries {
		e := &d.entries[slot]
		if !e.isLive() || elapsed(now, e.SeenAt) > UnreachableEvery || !d.isUnreachable(e, now) {
			continue
		}
		if e := e.read(); d.isUnreachable(&e, now) { // a torn entry must not make a client fail
			if err := d.SendEvent(ID{uint32(slot), e.Generation}, Event{Kind: Unreachable}); err != nil {
				return err
			}
		}
	}
	return nil
}

// isUnreachable reports whether the client waits for the acknowledgement of an unreachable server. The error is fatal
// for a SYN, so all servers must then be down, and the kernel must have failed to find their next hops.
func (d *Datapath) isUnreachable(e *planeEntry, now uint32) bool {
	c := &e.Conn
	silent := func(l int) bool {
		x := &c.Leg[l]
		return x.Up != 0 && x.Waited != 0 && before(x.RcvNxt, c.SndNxt) && elapsed(now, x.WaitedAt) > unreachableAfter
	}
	absent := func(l int) bool {
		down := ServerState(d.globals.Server[e.Server[l]&maxID]) == ServerDown
		return c.Leg[l].Up == 0 && c.Spare>>l&1 == 0 || down && c.Leg[l].Answered == 0 && e.End[l].Hop.Direct == 0
	}
	if c.State == connOpening {
		return absent(0) && absent(1) && elapsed(now, c.OpenedAt) > unreachableAfter
	}
	return c.State == connOpen && (silent(0) || silent(1))
}

// elapsed returns the time between two readings of the plane's clock, or 0 if `at` is the later one.
func elapsed(now, at uint32) time.Duration {
	return time.Duration(max(0, int32(now-at))) * time.Millisecond
}

func connection(slot uint32, e *planeEntry, now uint32) Connection {
	c := Connection{
		ID: ID{slot, e.Generation}, Service: e.Service, Primary: int(e.Conn.Primary),
		FromClient: e.FromClient, ToClient: e.ToClient, Age: elapsed(now, e.OpenedAt), Idle: elapsed(now, e.SeenAt),
		Differs: e.Conn.Differs != 0, RequestEnd: e.Conn.SndNxt, AnswerEnd: e.Conn.SentEnd,
		Changes: int(e.Conn.Changes), Stall: time.Duration(e.Stall) * time.Millisecond,
	}
	c.Destination, c.Client = addrPorts(&e.End[client].To)
	switch {
	case e.isHalfOpen():
	case e.Conn.Ended != 0 || e.Conn.FinSent != 0:
		c.State = StateClosing
	default:
		c.State = StateOpen
	}
	for l := range e.Conn.Leg {
		source, server := addrPorts(&e.End[l].To)
		if x := &e.Conn.Leg[l]; x.Up == 0 && x.Answered == 0 {
			continue // the connection never had this leg, or the server has refused it
		}
		if l == c.Primary {
			c.Primary = len(c.Legs)
		}
		x := &e.Conn.Leg[l]
		leg := Leg{Server: e.Server[l], Addr: server, Source: source, Up: x.Up != 0, Ended: x.Ended|x.Reset != 0, Acked: x.RcvNxt, Sent: x.SndNxt}
		if !leg.Up {
			leg.Lost = Why(e.Reported[l])
		}
		c.Legs = append(c.Legs, leg)
	}
	return c
}

func addrPorts(t *planeTuple) (src, dst netip.AddrPort) {
	return netip.AddrPortFrom(addrOf(t.Src.Word), bigEndian(t.Sport)), netip.AddrPortFrom(addrOf(t.Dst.Word), bigEndian(t.Dport))
}
