package join

import (
	"maps"
	"slices"
	"sync/atomic"

	"sttcp/proxy/origin"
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

// keepWithinBudget frees memory if a connection has grown beyond the budget. The client that uses most loses its protection first, and not
// whoever comes next (H11). Finding that client takes a look at all connections, so a sixteenth of the budget is freed at once.
func (j *Joiner) keepWithinBudget(c *tracked) {
	if j.charge(c) {
		return
	}
	budget := j.config.Budget
	goal := budget.Limit - budget.Limit/16
	ofOtherGateways := budget.Used()
	for _, s := range j.services {
		ofOtherGateways -= s.counters.JournalBytes
	}
	if ofOtherGateways >= goal { // their checkpoints have the memory
		j.shrink(c)
		return
	}
	for _, each := range j.largestFirst() {
		if budget.Used() <= goal {
			return
		}
		j.shrink(each.Item)
	}
}

// largestFirst returns the connections that use memory, in the order in which they give it up. An origin counts as another client for
// each service, because a proxy in front may serve all of them.
func (j *Joiner) largestFirst() []origin.Ranked[*tracked] {
	type client struct {
		service *service
		from    origin.ID
	}
	clientOf := func(c *tracked) client { return client{c.service, origin.Of(c.client)} }
	all := slices.DeleteFunc(slices.Collect(maps.Values(j.conns)), func(c *tracked) bool { return c.charged == 0 })
	return origin.HeaviestFirst(all, clientOf, func(c *tracked) int { return c.charged })
}

// shrink frees a connection's memory. If the client must wait anyway, its held segments go first, because it retransmits them.
func (j *Joiner) shrink(c *tracked) {
	mustWait := c.service.IsFrozen || c.isDetaching
	if mustWait && !c.held.isEmpty() {
		c.held = queue{}
	} else {
		c.session.Abandon(overBudget)
		c.streams[session.Requests].ahead = queue{}
		c.streams[session.Responses].ahead = queue{}
		j.markDue(c)
	}
	j.charge(c)
}
