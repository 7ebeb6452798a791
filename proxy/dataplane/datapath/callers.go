package datapath

import (
	"maps"
	"slices"
	"sync"

	"sttcp/proxy/types/conn"
)

// This file finds the clients that the gateway must notify after a takeover.

// callers tracks the clients whose TCP connections are terminated by another gateway's worker, as with TLS. Such connections
// do not survive that gateway.
type callers struct {
	mu     sync.Mutex
	bySlot map[uint32]caller
}

type caller struct {
	part     conn.Part
	tuple    conn.RawTuple
	transfer conn.RawTransfer // zero unless the client has had an FTP data connection
}

// hasCallerHere reports whether the connection serves a client of this gateway's worker.
func (e *planeEntry) hasCallerHere() bool { return e.HasTermination() && e.IsLive() && !e.isOrphan() }

// note adds or removes a slot's caller, according to a record from another gateway.
func (c *callers) note(slot uint32, record *planeEntry, hasCaller bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if hasCaller {
		c.bySlot[slot] = caller{record.Part(), record.CallerTuple(), record.Transfer}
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
		if each.part != part {
			continue
		}
		delete(c.bySlot, slot)
		taken[each.tuple] = true
		if each.transfer.ClientPort != 0 {
			data := each.tuple
			data.Sport = each.transfer.ClientPort
			data.Dport = each.transfer.GatewayPort
			taken[data] = true
		}
	}
	return slices.Collect(maps.Keys(taken))
}
