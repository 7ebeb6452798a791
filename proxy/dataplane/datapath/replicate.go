package datapath

import (
	"sync/atomic"

	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// ConnTableSync sends the table's connections to other gateways and writes theirs to the table. Its methods may be called concurrently,
// except as noted for Changes.
type ConnTableSync struct {
	table    *connTable
	index    *connIndex
	services *ServiceTable
	ports    *portAllocator
	store    *PayloadStore
	commands *CommandSender
	roles    *ShardRoles

	replicated, exact *recordCodec // for standbys, and for the successor in a handover
	conflicts         *slotConflicts
	remoteClients     peerTerminatedClients
	outdatedShards    *outdatedShards
	held              *replicatedGateData
}

// Changes yields batches with the connections whose replicated state has changed since the last call, for Apply on other
// gateways. Changes and Snapshot must not run at the same time, but Changes may run while Snapshot's yield waits.
func (ts *ConnTableSync) Changes(yield func(batch []byte) bool) {
	var b recordBatch
	for i := range ts.table.bitmaps.markedWords(func(s *planeSummary) *uint64 { return &s.Changed }, nil) {
		// The data plane marks a connection after it has changed it. If it does so right now, the connection
		// is read again at the next call.
		ts.addConnections(&b, i, atomic.SwapUint64(&ts.table.bitmaps.bits[i].Changed, 0))
		if len(b) >= batchSize && !b.flush(yield) {
			return
		}
	}
	b.flush(yield)
}

// Snapshot yields batches with all connections that this gateway serves. The receiver also closes, in its own table, any connections of the
// same service shards that are missing from the snapshot. A replication stream must begin with the first batch, which describes the
// records' layout.
func (ts *ConnTableSync) Snapshot(yield func(batch []byte) bool) {
	inventory := ts.inventory()
	var b recordBatch
	b.add(&replica.Batch{Layout: ts.replicated.layout(), Inventory: inventory})
	for i, w := range inventory.Slots {
		ts.addConnections(&b, i, ts.servedIn(i, w)) // another gateway may have taken over since the inventory
		if len(b) >= batchSize && !b.flush(yield) {
			return
		}
	}
	b.flush(yield)
}

// inventory lists what a snapshot covers: the service shards that this gateway serves, each identified by an address, and a bitmap of
// their connections' slots.
func (ts *ConnTableSync) inventory() *replica.Inventory {
	inventory := &replica.Inventory{Slots: ts.index.refreshedEstablishedSlots()}
	for i, word := range inventory.Slots {
		inventory.Slots[i] = ts.servedIn(i, word)
	}
	ts.services.mu.Lock()
	defer ts.services.mu.Unlock()
	for _, s := range ts.services.byID {
		for _, serviceShard := range s.serviceShards() {
			if ts.table.serves(serviceShard) && len(s.Destinations) > 0 {
				inventory.Services = append(inventory.Services, replica.NewEndpoint(s.addressOf(serviceShard)))
			}
		}
	}
	return inventory
}

// servedIn returns those bits of word i of a bitmap whose connections this gateway serves.
func (ts *ConnTableSync) servedIn(i int, word uint64) uint64 {
	for slot := range slotsIn(i, word) {
		if !ts.table.serves(ts.table.entries[slot].Part()) {
			word &^= bitOf(slot)
		}
	}
	return word
}

// addConnections adds records for connections of a word of the bitmap: those whose bits are set.
func (ts *ConnTableSync) addConnections(b *recordBatch, word int, set uint64) {
	now := monotonic()
	for slot := range slotsIn(word, set) {
		e := ts.table.entries[slot].read()
		ts.addHeld(b, slot, &e)
		if e.hasRealClientHere() {
			b.add(&replica.Batch{CallerSlots: []uint32{slot}})
		}
		if e.IsDirect() && ts.services.get(e.Service).IsFTP {
			e.Termination = conn.TerminationClients // a successor needs the record to reset the leg; adoptFTP reverses this
		}
		if !e.isReplicated() {
			e.Conn.SetPhase(conn.PhaseClosed) // the record only names the real client and ends the slot's previous connection
		}
		if !e.Conn.IsDetached() {
			e.Conn.Sent.End = 0 // the number would soon be outdated, so a successor asks the endpoints
		}
		ts.services.addressToService(&e)
		b.addRecord(ts.replicated.encode(slot, &e, now))
	}
}

// addHeld adds the bytes that the store has for a paused client to a batch: see held.go.
func (ts *ConnTableSync) addHeld(b *recordBatch, slot uint32, e *tableEntry) {
	c := &e.Conn
	if !e.IsLive() || !e.isReplicated() || c.HasRoom() {
		return
	}
	compareEvent := conn.CompareEvent{Slot: slot, Generation: e.Generation, Epoch: c.Proof.Epoch, Shift: c.Proof.Shift}
	most := maxHeldSegments * (uint32(c.Client.Mss) + 1<<c.Client.Wscale) // full_segment in emit.h
	for l := range c.Leg {
		from, to := c.Sent.End, c.Proof.Stream[l].ContiguousEnd
		if !conn.Before(from, to) || to-from > most {
			continue
		}
		if data := ts.store.Stored(&compareEvent, l, from, to); data != nil {
			held := &replica.HeldBytes{Slot: slot, Leg: uint32(l), Seq: from - c.Leg[l].FromServer.After, Data: data}
			b.add(&replica.Batch{Held: []*replica.HeldBytes{held}})
		}
	}
}

// Version returns a hash of a connection's replicated state. Changes has either yielded that state already, or will yield it.
func (ts *ConnTableSync) Version(id conn.ID) uint32 {
	return ts.table.entries[id.Slot].read().Replicated
}

// IsServed reports whether this gateway serves a connection. Like Version, it waits for the end of the data plane's current step, so
// Changes will yield the state that an earlier event reported.
func (ts *ConnTableSync) IsServed(id conn.ID) bool {
	e := ts.table.entries[id.Slot].read()
	return e.Generation == id.Generation && ts.table.serves(e.Part())
}
