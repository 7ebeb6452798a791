package join

import (
	"maps"
	"slices"

	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/streams/join/meter"
	"sttcp/proxy/streams/join/pool"
	"sttcp/proxy/streams/join/resume"
	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/types/conn"
)

// trackedConnTable holds all connections that the Joiner tracks. It adds and removes them, keeps their memory within the
// budget, and records which checkpoints are out of date.
type trackedConnTable struct {
	config    *Config
	scheduler *follow.Scheduler
	http      *resume.SharedState
	connSets  map[uint16]*serviceConns // by the service's ID; the map itself is constant
	conns     map[uint32]*trackedConn  // by slot
	changed   []*trackedConn           // connections whose last checkpoint is out of date
}

func newTable(config *Config, scheduler *follow.Scheduler, http *resume.SharedState) *trackedConnTable {
	t := &trackedConnTable{config: config, scheduler: scheduler, http: http, connSets: map[uint16]*serviceConns{}, conns: map[uint32]*trackedConn{}}
	for _, s := range config.Services {
		t.connSets[s.ID] = newConnSet(s, config.Plane)
	}
	return t
}

// find returns the connection with the given ID, or nil.
func (t *trackedConnTable) find(id conn.ID) *trackedConn {
	if c := t.conns[id.Slot]; c != nil && c.conn.ID == id {
		return c
	}
	return nil
}

// add starts tracking a connection and removes any earlier connection in the same slot.
func (t *trackedConnTable) add(id conn.ID, r *serviceConns, first [2]uint32) *trackedConn {
	if prev := t.conns[id.Slot]; prev != nil {
		t.remove(prev)
	}
	s := r.service
	c := &trackedConn{config: t.config, scheduler: t.scheduler, service: s, counters: &r.counters, parseQuota: &r.parseQuota, shard: t.shardOf(id)}
	c.conn = follow.New(id, first, s.Session, t.config.Plane, t.scheduler)
	c.choice = pool.NewServerChoice(c.conn, s)
	c.requests = resume.NewOpenRequests(c.conn, t.http)
	c.http = resume.NewPolicy(c.requests, s, c.choice)
	c.policy = c.newPolicy()
	c.hold = connPauser{config: t.config, conn: c.conn, service: s, choice: c.choice, requests: c.requests, http: c.http}
	c.meter = meter.New(s.Service.Service, r.counters.Responses, t.config.Requests)
	c.meter.Log.Follow(c.conn.Session)
	t.conns[id.Slot] = c
	r.conns[c] = struct{}{}
	return c
}

func (t *trackedConnTable) shardOf(id conn.ID) uint8 {
	if t.config.ShardOf == nil {
		return 0
	}
	return t.config.ShardOf(id)
}

func (t *trackedConnTable) remove(c *trackedConn) {
	c.stopJoining()
	c.conn.Session.Abandon(hasEnded) // this erases the passwords
	c.meter.Log.Flush()
	t.scheduler.Remove(c.conn)
	t.config.Budget.Add(-c.charged)
	c.counters.JournalBytes -= c.charged
	c.setStanding(RiskReason{})
	if c.isExported {
		t.recordChange(c)
	}
	delete(t.conns, c.conn.ID.Slot)
	delete(t.connSets[c.service.ID].conns, c)
}

// awaitEndEvent handles a connection that has ended in the data plane before Ended was called. A connection with an unanswered
// request stays until that call, because its failure would not be counted otherwise.
func (t *trackedConnTable) awaitEndEvent(c *trackedConn) {
	if c.isClientWaiting() || c.meter.Log.NeedsEndEvent() {
		c.stopJoining()
	} else {
		t.remove(c)
	}
}

// giveUpAfterPanic drops a connection's session, so that the connection continues with its current servers. If even that
// panics, nothing could release a held request, so the client is reset.
func (t *trackedConnTable) giveUpAfterPanic(c *trackedConn) {
	switch {
	case c.conn.IsRemoved():
	case c.hasPanicked:
		c.conn.Send(conn.Command{Kind: conn.CommandKill})
		t.remove(c)
	default:
		c.hasPanicked = true
		c.abandon(metDefect)
		c.charge()
	}
}

// keepWithinBudget frees memory if a connection's growth has exceeded the budget. It drops the sessions of the client that uses
// the most memory, so that one greedy client cannot take failover away from all others (H11). Finding that client means
// scanning all connections, so a sixteenth of the budget is freed at once.
func (t *trackedConnTable) keepWithinBudget(c *trackedConn) {
	if c.charge() {
		return
	}
	budget := t.config.Budget
	goal := budget.Limit - budget.Limit/16
	ofOtherGateways := budget.Used()
	for _, r := range t.connSets {
		ofOtherGateways -= r.counters.JournalBytes
	}
	if ofOtherGateways >= goal { // other gateways' checkpoints fill the budget, so no scan could reach the goal
		t.config.Shortages.Record(clientnet.Sessions, clientnet.ID{})
		c.shrink()
		return
	}
	ranked := t.largestFirst()
	if len(ranked) > 0 {
		t.config.Shortages.Record(clientnet.Sessions, clientnet.Of(ranked[0].Item.client))
	}
	for _, each := range ranked {
		if budget.Used() <= goal {
			return
		}
		each.Item.shrink()
	}
}

// largestFirst returns the connections that use memory, starting with those of the heaviest client. A client's usage is summed
// per service, because the client may be a proxy in front of all services.
func (t *trackedConnTable) largestFirst() []clientnet.RankedItem[*trackedConn] {
	type client struct {
		service *pool.Service
		from    clientnet.ID
	}
	clientOf := func(c *trackedConn) client { return client{c.service, clientnet.Of(c.client)} }
	all := slices.DeleteFunc(slices.Collect(maps.Values(t.conns)), func(c *trackedConn) bool { return c.charged == 0 })
	return clientnet.HeaviestFirst(all, clientOf, func(c *trackedConn) int { return c.charged })
}

// recordChange marks the connection's checkpoint as outdated. Changed returns a new checkpoint once the connection is idle.
func (t *trackedConnTable) recordChange(c *trackedConn) {
	if !t.config.TracksChanges {
		return
	}
	if c.change == unchanged {
		t.changed = append(t.changed, c)
	}
	c.change = modified
}
