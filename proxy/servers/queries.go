package servers

import (
	"slices"
	"time"

	"sttcp/proxy/types/conn"
)

// This file contains the questions that a caller can ask between two steps.

// Decisions returns the decisions that are in force.
func (g *Group) Decisions() Decisions { return g.ledger.decided.clone() }

// Deciding reports whether a decision is pending: a drain or maint waits for health checks, or a change is being written to
// disk.
func (g *Group) Deciding() bool {
	return g.ledger.isStoring() || slices.ContainsFunc(g.failover.leaving, func(s AdminState) bool { return s != Ready })
}

// Status returns the state of a server for one service.
func (g *Group) Status(service, server int) Status { return g.announcer.statusOf(service, server) }

// Use returns the data plane's state of a server for one service, as last set by the effect Use.
func (g *Group) Use(service, server int) conn.ServerState { return g.announcer.uses[service][server] }

// Redundancy returns whether a service would survive the loss of a server, and if not, the first reason found.
func (g *Group) Redundancy(service int, now time.Time) Redundancy {
	return g.advisor.redundancy(service, now)
}

// Cost returns the consequences that a command would have now, in sentences. It changes nothing, and returns
// the same errors as Do, except ErrUnconfirmed.
func (g *Group) Cost(c Operation, loads [][]Load) ([]string, error) {
	return g.planner.cost(newCommand(c, g.catalog), loads)
}

// AdminState returns the admin state of server i for service v.
func (g *Group) AdminState(v, i int) AdminState { return g.ledger.adminState(v, i) }

// Health returns what the decisions say about the health of a server for a service.
func (g *Group) Health(service, server int) Health {
	p := g.ledger.program(service, server)
	return Health{
		Service: service, Server: server, Up: p.Down == "", Failure: p.Down, Hangs: p.Hangs, Declines: p.Declines,
		DropsLegs: p.DropsLegs, IsExcused: p.IsExcused,
	}
}

// IsDown reports whether a server fails its health checks for a service, even if its State is stale, drained or in
// maintenance.
func (g *Group) IsDown(service, server int) bool { return g.ledger.isDown(service, server) }

// IsWorking reports whether a server has passed its last check for all stateful services.
func (g *Group) IsWorking(server int) bool { return g.checks.isWorking(server) }

// IsTried reports whether a server that is down still gets new connections of a stateless service, because no server is up.
func (g *Group) IsTried(service, server int) bool {
	return g.policies[service].triesDownServers(service) && g.Use(service, server) == conn.ServerUp
}

// DisplacesBackups reports whether the servers with `backup: true` must lose their connections, because the service has
// on_marked_up and a regular server is up. This is derived from the current state instead of from an event, so a reload or
// takeover cannot miss it.
func (g *Group) DisplacesBackups(service int) bool { return g.stateless.displacesBackups(service) }

// Frozen reports whether an operator has frozen a service.
func (g *Group) Frozen(v int) bool { return g.freezes.isFrozen(v) }

// FreezeID returns the ID of a service's freeze, or "" if the service is not frozen.
func (g *Group) FreezeID(v int) string { return g.freezes.id(v) }

// ThawAt returns when the time limit of a service's freeze expires, or the zero time if there is no limit.
func (g *Group) ThawAt(v int) time.Time { return g.ledger.service(v).thawAt() }

// Mark returns why the machine of server i is stale for a service of this group, or nil.
func (g *Group) Mark(i int) *Note { return g.ledger.decided.markOf(i) }

// MayLackData reports whether server i is stale, has missed data or is unverified for service v.
func (g *Group) MayLackData(v, i int) bool {
	return g.ledger.lacksData(i) || g.ledger.program(v, i).Loss != nil
}

// Loss returns why server i, although in use, may have lost data of service v, or nil. It reports a loss only while another
// server needs a copy. For example, servers that were all restarted while the gateway was stopped count as in sync; but if
// they differ later, either may have the newer data.
func (g *Group) Loss(v, i int) *Note { return g.sources.loss(v, i) }

// CopySource returns the server from which server i should get the data of service v. It returns None if server i needs no copy,
// or if no source is known to be safe.
func (g *Group) CopySource(v, i int) int { return g.sources.find(v, i) }

// MayReturn reports whether server i is stale for service v, and could be added to the open connections now, given passing
// checks and the operator's `ready --copied`. In particular, the necessary services must be frozen.
func (g *Group) MayReturn(v, i int) bool {
	if g.ledger.isStoring() || !g.marks.isStaleFor(v, i) {
		return false
	}
	return g.catalog[v].Config.Stateful && g.freezes.missingCommands(None) == ""
}

// Returning returns the stale server that is returning and may join connections, or None. The data plane already opens legs at
// it. A freeze can expire while the decision that ends the return is being written, and no server may join after that.
func (g *Group) Returning() int { return g.returns.server() }

// ReturnsTo reports whether a server is returning to service v.
func (g *Group) ReturnsTo(v int) bool { return g.returns.includes(v) }

// Intents returns the intents of service v. The caller must not change them.
func (g *Group) Intents(v int) Intents { return g.ledger.service(v).Intents }

// IntentsStoredAt returns since when the disk has the Intents of service v, or the zero time if it does not have them yet.
func (g *Group) IntentsStoredAt(v int) time.Time {
	if !g.writes.intents[v].exists() { // they are those of a former daemon
		return g.writes.began
	}
	return g.writes.intents[v].storedAt
}

// MissStoredAt returns since when the disk has the record that server i misses the writes of the stateless service v. Until then
// it returns the zero time, and no client may get the confirmation of a write that the server lacks.
func (g *Group) MissStoredAt(v, i int) time.Time {
	if !g.marks.isStaleFor(v, i) {
		return time.Time{}
	}
	return g.writes.misses[v][i].storedAt
}
