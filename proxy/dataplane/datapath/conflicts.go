package datapath

import (
	"maps"
	"sync"

	"sttcp/proxy/types/conn"
)

// slotConflicts lists the replicated connections that this gateway could not store, because a connection of its own occupied the
// slot. That can happen after the number of shards has changed: an older connection's slot may now be assigned to a gateway
// that has no record of the connection, and therefore reuses the slot.
type slotConflicts struct {
	mu     sync.Mutex
	bySlot map[uint32]conn.ServiceShard
}

// record notes whether the latest replicated connection for a slot had to be left out of the table.
func (c *slotConflicts) record(slot uint32, serviceShard conn.ServiceShard, isLeftOut bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if isLeftOut {
		c.bySlot[slot] = serviceShard
	} else {
		delete(c.bySlot, slot)
	}
}

// dropServiceShard forgets the conflicts of a service shard.
func (c *slotConflicts) dropServiceShard(serviceShard conn.ServiceShard) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.bySlot, func(_ uint32, each conn.ServiceShard) bool { return each == serviceShard })
}
