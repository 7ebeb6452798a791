package datapath

import (
	"maps"
	"sync"

	"sttcp/proxy/types/conn"
)

// conflicts lists the replicated connections that this gateway could not store, because a connection of its own occupied the
// slot. That can happen after the number of shards has changed: an older connection's slot may now be assigned to a gateway
// that has no record of the connection, and therefore reuses the slot.
type conflicts struct {
	mu     sync.Mutex
	bySlot map[uint32]conn.Part
}

// note records whether the latest replicated connection for a slot had to be left out of the table.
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
