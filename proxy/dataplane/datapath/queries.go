package datapath

import (
	"net/netip"

	"sttcp/proxy/types/conn"
)

// Queries reads connections from the table. It locks no entry, so a slow daemon never stalls a connection.
type Queries struct {
	table     *table
	index     *index
	services  *ServiceBook
	conflicts *conflicts
}

// Lookup returns a connection as of its last packet. It reports whether the table still has it.
func (q *Queries) Lookup(id conn.ID) (conn.Conn, bool) {
	e := q.table.entries[id.Slot].read()
	return q.table.withProbes(e.Decode(id.Slot, e.SeenAt), &e), e.Generation == id.Generation
}

// Progress returns a connection as of its last packet. It reports whether the connection has not ended.
func (q *Queries) Progress(id conn.ID) (conn.Progress, bool) {
	e := q.table.entries[id.Slot].read()
	if e.Generation != id.Generation || !e.IsLive() {
		return conn.Progress{}, false
	}
	progress := e.Progress()
	progress.IsUnsure = progress.IsUnsure || !q.table.isCurrent(&e)
	for l := range progress.Legs {
		progress.Legs[l].Addr = q.services.serverAddr(&e, l)
	}
	return progress, true
}

// Find returns the connection in a slot. isLive is true if the connection is open, and first has the first sequence numbers
// of its request and response streams. The slot may be out of range.
func (q *Queries) Find(slot uint32, first [2]uint32) (id conn.ID, part conn.Part, isLive bool) {
	if int(slot) >= len(q.table.entries) {
		return id, 0, false
	}
	e := q.table.entries[slot].read()
	isSame := first == [2]uint32{e.Conn.Client.Iss + 1, e.Conn.Sent.Iss + 1}
	return conn.ID{Slot: slot, Generation: e.Generation}, e.Part(), isSame && e.IsLive()
}

// ShardOf returns the number of a connection's shard.
func (q *Queries) ShardOf(id conn.ID) uint8 { return q.table.entries[id.Slot].Shard }

// Census calls yield for the connections that this gateway serves, except the worker's direct connections. Its cost does not
// depend on the number of idle connections.
//
// A connection that is opening, waiting or lagging is yielded individually, with n = 1. Idle connections are aggregated: c
// then represents n connections with the same part, state, servers and protection. Such a c has no ID, client, times or byte
// counts, and its sequence numbers show only whether a leg is behind.
func (q *Queries) Census(yield func(c conn.Conn, n int)) {
	var busy []conn.Conn
	var groups []group
	q.index.mu.Lock()
	q.index.refreshLocked(func(slot uint32, e *planeEntry, now int64) {
		if e.IsLive() && q.table.serves(e.Part()) && !e.IsDirect() {
			busy = append(busy, q.table.describe(slot, e, now))
		}
	})
	for _, g := range q.index.groups {
		groups = append(groups, *g)
	}
	q.index.mu.Unlock()
	for _, c := range busy {
		yield(c, 1)
	}
	for _, g := range groups {
		if q.table.serves(g.class.part) {
			yield(q.table.withoutEvicted(g.class.describe()), g.count)
		}
	}
}

// Connections calls yield for each open connection until yield returns false. That includes the worker's direct connections,
// and those replicated from other gateways. It reads every entry, which is too slow for periodic work and failovers; they use
// Census.
func (q *Queries) Connections(yield func(conn.Conn) bool) error {
	now := monotonic()
	for slot := range q.index.liveSlots().all() {
		e := q.table.entries[slot].read()
		if e.IsLive() && !yield(q.table.describe(slot, &e, now)) {
			break
		}
	}
	return nil
}

// DirectConnections returns the workers' direct connections to a server, keyed by the real client. It scans all established
// connections.
func (q *Queries) DirectConnections(server uint16) map[netip.AddrPort]conn.ID {
	byClient := map[netip.AddrPort]conn.ID{}
	for slot := range q.table.marks.establishedSlots().all() {
		if !q.table.entries[slot].IsDirect() {
			continue
		}
		if e := q.table.entries[slot].read(); e.isEstablished() && e.Server[e.Conn.Primary&1] == server {
			client, _ := e.CallerAddrs()
			byClient[client] = conn.ID{Slot: slot, Generation: e.Generation}
		}
	}
	return byClient
}

// IsSilent reports whether a server ignores the probes of a direct connection that the worker has opened for a client.
func (q *Queries) IsSilent(client netip.AddrPort, server uint16) bool {
	return q.table.silentDirect.has(directLeg{client, server})
}

// ServicesInUse returns the IDs of the services that have an established connection, also those of other gateways.
func (q *Queries) ServicesInUse() map[uint16]bool {
	used := map[uint16]bool{}
	for slot := range q.table.marks.establishedSlots().all() {
		used[q.table.entries[slot].Service] = true
	}
	return used
}

// Conflicts returns, by service ID, the number of other gateways' connections that this gateway could not take over, because
// its own connections occupied their slots.
func (q *Queries) Conflicts() map[uint16]int {
	c := q.conflicts
	c.mu.Lock()
	defer c.mu.Unlock()
	counts := map[uint16]int{}
	for _, part := range c.bySlot {
		if !q.table.serves(part) { // otherwise the takeover has ended the connection
			counts[part.Service()]++
		}
	}
	return counts
}
