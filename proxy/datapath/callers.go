package datapath

import (
	"maps"
	"net/netip"
	"slices"
	"sync"

	"sttcp/proxy/conn"
)

// This file finds the clients that the gateway must notify after a takeover.

// callers tracks the clients whose TCP connections are terminated by another gateway's worker, as with TLS. Such connections
// do not survive that gateway.
type callers struct {
	mu     sync.Mutex
	bySlot map[uint32]caller
}

type caller struct {
	part  conn.Part
	tuple conn.RawTuple
}

// hasCallerHere reports whether the connection serves a client of this gateway's worker.
func (e *planeEntry) hasCallerHere() bool { return e.HasTermination() && e.IsLive() && !e.isOrphan() }

// note adds or removes a slot's caller, according to a record from another gateway.
func (c *callers) note(slot uint32, record *planeEntry, hasCaller bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if hasCaller {
		c.bySlot[slot] = caller{record.Part(), record.CallerTuple()}
	} else {
		delete(c.bySlot, slot)
	}
}

// take removes and returns the callers of a part, without duplicates. One caller can occupy a slot for each server.
func (c *callers) take(part conn.Part) []conn.RawTuple {
	c.mu.Lock()
	defer c.mu.Unlock()
	taken := map[conn.RawTuple]bool{}
	for slot, each := range c.bySlot {
		if each.part == part {
			taken[each.tuple] = true
			delete(c.bySlot, slot)
		}
	}
	return slices.Collect(maps.Keys(taken))
}

// TakeCallers returns and forgets the clients of a part whose connections were terminated by the previous gateway's worker.
// Call it after a takeover.
func (r *Replication) TakeCallers(part conn.Part) []conn.RawTuple { return r.callers.take(part) }

// maxSampled limits the connections that SomeClients reads, so that a full table does not slow a takeover.
const maxSampled = 16384

// SomeClients returns the addresses of the clients in some parts, among the first maxSampled connections of the table.
func (r *Replication) SomeClients(parts []conn.Part) []netip.Addr {
	clients := map[netip.Addr]bool{}
	sampled := 0
	for slot := range r.d.index.liveSlots().all() {
		if e := &r.d.table.entries[slot]; slices.Contains(parts, e.Part()) {
			client, _ := e.CallerAddrs()
			clients[client.Addr()] = true
		}
		sampled++
		if sampled == maxSampled {
			break
		}
	}
	return slices.Collect(maps.Keys(clients))
}
