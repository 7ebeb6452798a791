package datapath

import (
	"time"

	"sttcp/proxy/types/conn"
)

// halfOpenFor is how long servers repeat their SYN-ACK. After that time, a half-open connection no longer
// exists at the servers.
const halfOpenFor = time.Minute

// Connections calls yield for each open connection until yield returns false. That includes the worker's direct connections,
// and those replicated from other gateways. It reads every entry, which is too slow for periodic work and failovers; they use
// Census.
func (d *Datapath) Connections(yield func(conn.Conn) bool) error {
	now := monotonic()
	for slot := range d.index.liveSlots().all() {
		e := d.table.entries[slot].read()
		if e.IsLive() && !yield(d.table.describe(slot, &e, now)) {
			break
		}
	}
	return nil
}

// Lookup returns a connection as of its last packet. It reports whether the table still has it.
func (d *Datapath) Lookup(id conn.ID) (conn.Conn, bool) {
	e := d.table.entries[id.Slot].read()
	return d.table.withUnheard(e.Decode(id.Slot, e.SeenAt), &e), e.Generation == id.Generation
}

// ServicesInUse returns the IDs of the services that have an established connection, also those of other gateways.
func (d *Datapath) ServicesInUse() map[uint16]bool {
	used := map[uint16]bool{}
	for slot := range d.table.marks.establishedSlots().all() {
		used[d.table.entries[slot].Service] = true
	}
	return used
}
