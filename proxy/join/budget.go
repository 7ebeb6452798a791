package join

import (
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"sttcp/proxy/conn"
	"sttcp/proxy/origin"
	"sttcp/proxy/protocol/session"
)

// overBudget is the reason why a connection cannot move after its session was dropped to stay within the Budget.
const overBudget session.Obstacle = "the gateway's sessions have exceeded node.session_memory"

// Budget limits the memory of a gateway's journals, buffers and checkpoints. Its methods may be called concurrently.
type Budget struct {
	Limit int // bytes; constant
	used  atomic.Int64
}

// Add adds n bytes to the memory in use; n may be negative. It reports whether the total is within the limit.
func (b *Budget) Add(n int) (fits bool) { return b.used.Add(int64(n)) <= int64(b.Limit) }

// Used returns the bytes in use.
func (b *Budget) Used() int { return int(b.used.Load()) }

// size returns the bytes of a connection's journal and buffers.
func (c *tracked) size() int {
	size := c.session.Size() + c.requests.size() + c.streams[session.Requests].ahead.size + c.streams[session.Responses].ahead.size + c.held.size
	if a := c.attempt; a != nil {
		size += len(a.replay.unacked) + len(a.replay.unmatched) + a.replay.ahead.size
	}
	if r := c.resume(); r != nil {
		size += r.backlog.Len()
	}
	return size
}

// charge updates the budget with a connection's current size. It returns false if the connection has grown and the budget is
// exceeded.
func (j *Joiner) charge(c *tracked) (fits bool) {
	growth := c.size() - c.charged
	if growth == 0 {
		return true
	}
	c.charged += growth
	c.service.counters.JournalBytes += growth
	return j.config.Budget.Add(growth) || growth < 0
}

// keepWithinBudget frees memory if a connection's growth has exceeded the budget. It drops the sessions of the client that
// uses most, so that one greedy client cannot take failover away from all others (H11). Finding that client means scanning
// all connections, so a sixteenth of the budget is freed at once.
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
	if ofOtherGateways >= goal { // other gateways' checkpoints fill the budget, so no scan could reach the goal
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

// largestFirst returns the connections that use memory, those of the heaviest client first. A client's usage is summed per
// service, because the client may be a proxy in front of all services.
func (j *Joiner) largestFirst() []origin.Ranked[*tracked] {
	type client struct {
		service *service
		from    origin.ID
	}
	clientOf := func(c *tracked) client { return client{c.service, origin.Of(c.client)} }
	all := slices.DeleteFunc(slices.Collect(maps.Values(j.conns)), func(c *tracked) bool { return c.charged == 0 })
	return origin.HeaviestFirst(all, clientOf, func(c *tracked) int { return c.charged })
}

// shrink frees a connection's memory by dropping its session, after which the connection cannot move. If the client must wait
// anyway and has held segments, only these are dropped, because the client retransmits them.
func (j *Joiner) shrink(c *tracked) {
	mustWait := c.service.IsFrozen || c.isDetaching
	if mustWait && !c.held.isEmpty() {
		c.held = queue{}
	} else {
		j.abandon(c, overBudget)
	}
	j.charge(c)
}

// One goroutine parses the taps of all connections. A client that sends millions of empty lines could keep that goroutine busy
// until the ring buffer overflows, and other connections would then lose taps. So each client may have maxParts parts parsed in
// each parsingPeriod, which takes about a fifth of a processor (H11).
const (
	maxParts, parsingPeriod = 500_000, 100 * time.Millisecond
	// ordinaryParts is the number of parts up to which a tap does not count. So the client's ordinary connections keep their
	// sessions, and so do those of other users behind the same address.
	ordinaryParts = 128
)

// tooCostly is the reason why a connection cannot move after it has exceeded maxParts.
const tooCostly session.Obstacle = "its client has sent more than 5 million lines or messages a second"

// parsing counts the parts (see session.Session.Parts) that each client of a service has sent in the current period.
type parsing struct {
	since time.Duration // conn.Tap.Time of the period's first tap. The daemon's own clock would count a backlog as a burst
	parts map[origin.ID]int
}

// limitParsing counts the parts that a tap has had, and drops the connection's session if its client has sent too many.
func (j *Joiner) limitParsing(c *tracked, t *conn.Tap, parts int) {
	if t.Kind != conn.TapRequest || parts <= ordinaryParts {
		return
	}
	p := &c.service.parsing
	if p.parts == nil || t.Time-p.since >= parsingPeriod {
		*p = parsing{since: t.Time, parts: map[origin.ID]int{}}
	}
	client := origin.Of(c.client)
	p.parts[client] += parts
	if p.parts[client] > maxParts {
		j.abandon(c, tooCostly)
	}
}
