package datapath

import (
	"maps"
	"sync"

	"sttcp/proxy/conn"
)

// conflicts lists the connections of other gateways that this one lacks, because one of its own had the slot. That happens after the
// number of shards has changed: an older connection then lies in another gateway's share, which may have no record of it.
type conflicts struct {
	mu     sync.Mutex
	bySlot map[uint32]conn.Part
}

// note records whether the latest record of a slot had an open connection that was left out.
func (c *conflicts) note(slot uint32, part conn.Part, isLeftOut bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if isLeftOut {
		c.bySlot[slot] = part
	} else {
		delete(c.bySlot, slot)
	}
}

// dropPart removes the connections of a part.
func (c *conflicts) dropPart(part conn.Part) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.bySlot, func(_ uint32, each conn.Part) bool { return each == part })
}

// Conflicts returns, by the ID of the service, how many connections of other gateways this one could not take over, because it has
// used their slots itself.
func (d *Datapath) Conflicts() map[uint16]int {
	c := &d.replication.conflicts
	c.mu.Lock()
	defer c.mu.Unlock()
	counts := map[uint16]int{}
	for _, part := range c.bySlot {
		if !d.table.serves(part) { // otherwise the takeover has ended the connection
			counts[part.Service()]++
		}
	}
	return counts
}
