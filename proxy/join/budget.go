package join

import (
	"sync/atomic"

	"sttcp/proxy/protocol/session"
)

// overBudget is the obstacle of a connection whose session has not fitted the Budget.
const overBudget session.Obstacle = "the gateway's sessions have exceeded node.session_memory"

// Budget limits the memory of a gateway's journals, buffers and checkpoints. Its methods may be called concurrently.
type Budget struct {
	Limit int // bytes; constant
	used  atomic.Int64
}

// Add records that so many more bytes are in use, or fewer if n is negative. It reports whether the total fits the limit.
func (b *Budget) Add(n int) (fits bool) { return b.used.Add(int64(n)) <= int64(b.Limit) }

// Used returns the bytes in use.
func (b *Budget) Used() int { return int(b.used.Load()) }

// size returns the bytes of a connection's journal and buffers.
func (c *tracked) size() int {
	size := c.session.Size() + c.streams[session.Requests].ahead.size + c.streams[session.Responses].ahead.size + c.held.size
	if a := c.attempt; a != nil {
		size += len(a.replay.unacked) + len(a.replay.unmatched) + a.replay.ahead.size
	}
	if r := c.resume(); r != nil {
		size += r.backlog.Len()
	}
	return size
}

// charge books a connection's current size. It returns false if the connection has grown beyond the budget.
func (j *Joiner) charge(c *tracked) (fits bool) {
	growth := c.size() - c.charged
	if growth == 0 {
		return true
	}
	c.charged += growth
	c.service.counters.JournalBytes += growth
	return j.config.Budget.Add(growth) || growth < 0
}

// keepWithinBudget frees the memory of a connection that has grown beyond the budget. During a freeze, its held segments
// go first, because the client retransmits them.
func (j *Joiner) keepWithinBudget(c *tracked) {
	if j.charge(c) {
		return
	}
	if c.service.IsFrozen && !c.held.isEmpty() {
		c.held = queue{}
	} else {
		c.session.Abandon(overBudget)
		c.streams[session.Requests].ahead = queue{}
		c.streams[session.Responses].ahead = queue{}
		j.markDue(c)
	}
	j.charge(c)
}
