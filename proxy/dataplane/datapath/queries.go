package datapath

import (
	"net/netip"

	"sttcp/proxy/types/conn"
)

// ConnReader reads connections from the table. It locks no entry, so a slow daemon never stalls a connection.
type ConnReader struct {
	table     *connTable
	index     *connIndex
	services  *ServiceTable
	conflicts *slotConflicts
}

// Lookup returns a connection as of its last packet. It reports whether the table still has it.
func (r *ConnReader) Lookup(id conn.ID) (conn.Conn, bool) {
	e := r.table.entries[id.Slot].read()
	return r.table.withProbes(e.Decode(id.Slot, e.SeenAt), &e), e.Generation == id.Generation
}

// Progress returns a connection as of its last packet. It reports whether the connection has not ended.
func (r *ConnReader) Progress(id conn.ID) (conn.StreamState, bool) {
	e := r.table.entries[id.Slot].read()
	if e.Generation != id.Generation || !e.IsLive() {
		return conn.StreamState{}, false
	}
	streamState := e.Progress()
	streamState.IsSeqUnknown = streamState.IsSeqUnknown || !r.table.isCurrent(&e)
	for l := range streamState.Legs {
		streamState.Legs[l].Addr = r.services.serverAddr(&e, l)
	}
	return streamState, true
}

// Find returns the connection in a slot. isLive is true if the connection is open, and first matches the first sequence numbers of its
// request and response streams. The slot may be out of range.
func (r *ConnReader) Find(slot uint32, first [2]uint32) (id conn.ID, serviceShard conn.ServiceShard, isLive bool) {
	if int(slot) >= len(r.table.entries) {
		return id, 0, false
	}
	e := r.table.entries[slot].read()
	isSame := first == [2]uint32{e.Conn.Client.Iss + 1, e.Conn.Sent.Iss + 1}
	return conn.ID{Slot: slot, Generation: e.Generation}, e.Part(), isSame && e.IsLive()
}

// ShardOf returns the number of a connection's shard.
func (r *ConnReader) ShardOf(id conn.ID) uint8 { return r.table.entries[id.Slot].Shard }

// CountByClass calls yield for the connections that this gateway serves, except the worker's direct connections. Its cost does not
// depend on the number of idle connections.
//
// A connection that is opening, waiting or lagging is yielded individually, with n = 1. Idle connections are aggregated: c
// then represents n connections with the same service shard, state, servers and protection. Such a c has no ID, client, times or byte
// counts, and its sequence numbers show only whether a leg is behind.
func (r *ConnReader) CountByClass(yield func(c conn.Conn, n int)) {
	var busy []conn.Conn
	var groups []idleClassCount
	r.index.mu.Lock()
	r.index.refreshLocked(func(slot uint32, e *tableEntry, now int64) {
		if e.IsLive() && r.table.serves(e.Part()) && !e.IsDirect() {
			busy = append(busy, r.table.describe(slot, e, now))
		}
	})
	for _, g := range r.index.groups {
		groups = append(groups, *g)
	}
	r.index.mu.Unlock()
	for _, c := range busy {
		yield(c, 1)
	}
	for _, g := range groups {
		if r.table.serves(g.class.serviceShard) {
			yield(r.table.withoutEvicted(g.class.describe()), g.count)
		}
	}
}

// Connections calls yield for each open connection until yield returns false. That includes the worker's direct connections,
// and those replicated from other gateways. It reads every entry, which is too slow for periodic work and failovers; they use
// CountByClass.
func (r *ConnReader) Connections(yield func(conn.Conn) bool) error {
	now := monotonic()
	for slot := range r.index.liveSlots().all() {
		e := r.table.entries[slot].read()
		if e.IsLive() && !yield(r.table.describe(slot, &e, now)) {
			break
		}
	}
	return nil
}

// DirectConnections returns the workers' direct connections to a server, keyed by the real client. It scans all established
// connections.
func (r *ConnReader) DirectConnections(server uint16) map[netip.AddrPort]conn.ID {
	byClient := map[netip.AddrPort]conn.ID{}
	for slot := range r.table.bitmaps.establishedSlots().all() {
		if !r.table.entries[slot].IsDirect() {
			continue
		}
		if e := r.table.entries[slot].read(); e.isEstablished() && e.Server[e.Conn.Primary&1] == server {
			client, _ := e.RealClientAddrs()
			byClient[client] = conn.ID{Slot: slot, Generation: e.Generation}
		}
	}
	return byClient
}

// IsSilent reports whether a server ignores the probes of a direct connection that the worker has opened for a client.
func (r *ConnReader) IsSilent(client netip.AddrPort, server uint16) bool {
	return r.table.silentDirect.has(workerConnKey{client, server})
}

// ServicesInUse returns the IDs of the services that have an established connection, including those of other gateways.
func (r *ConnReader) ServicesInUse() map[uint16]bool {
	used := map[uint16]bool{}
	for slot := range r.table.bitmaps.establishedSlots().all() {
		used[r.table.entries[slot].Service] = true
	}
	return used
}

// Conflicts returns, by service ID, the number of other gateways' connections that this gateway could not take over, because
// its own connections occupied their slots.
func (r *ConnReader) Conflicts() map[uint16]int {
	c := r.conflicts
	c.mu.Lock()
	defer c.mu.Unlock()
	counts := map[uint16]int{}
	for _, serviceShard := range c.bySlot {
		if !r.table.serves(serviceShard) { // otherwise the takeover has ended the connection
			counts[serviceShard.Service()]++
		}
	}
	return counts
}
