package controller

import (
	"cmp"
	"slices"
	"time"

	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
)

// This file gives a group a new state machine: at the daemon's start, when the decisions of another gateway arrive, and with a
// lease. The functions run in the loop, or before the loop starts.

// newMachine replaces the group's state machine, and returns its first effects.
//
// A new machine reports each server that is not up as a change. These effects are left out, and the caller logs the states.
func (g *group) newMachine(decisions servers.Decisions, start servers.Start) (effects []servers.Effect) {
	g.surroundings.introduce(&start)
	g.machine, effects = servers.New(g.catalog.Latest(), decisions, start, time.Now())
	g.ledger.newest = g.machine.Decisions()
	g.counter.latest = nil
	return slices.DeleteFunc(effects, func(e servers.Effect) bool {
		_, isChange := e.(servers.StateChanged)
		return isChange
	})
}

// start returns what servers.New must know about the running data plane.
func (g *group) start() servers.Start {
	st := servers.Start{Plane: g.plane.Table(), Active: servers.None, SeenAt: cmp.Or(g.seenAt, time.Now())}
	for _, s := range g.catalog.Stateful() {
		if i := s.Find(g.plane.Active(s.ID)); i >= 0 {
			st.Active = i
		}
	}
	return st
}

// restore continues from the decisions of the former daemon. Their effects wait for begin.
func (g *group) restore() {
	g.seenAt = cmp.Or(g.plane.LastHeartbeat(), servers.LongAgo)
	start := g.start()
	start.Health = g.services.addedServers()
	g.firstEffects = g.newMachine(g.ledger.recall(g.ledger.file.inherited), start)
	g.surroundings.noteMarks(g.machine)
	g.services.passOnHealth(g.machine)
	for _, s := range g.services { // the joiner and the workers get the state later, after the data plane
		s.published.Store(g.publishers[s.Index].current(g.machine))
	}
	if !g.plane.LastHeartbeat().IsZero() {
		g.states.inherit(g.machine)
	}
}

// begin carries out the first effects. Call it when the data plane has the services.
func (g *group) begin() {
	g.steering.doubtStateful()
	if g.authority.isPassive() {
		g.publish()
	} else {
		g.carryOut(g.firstEffects)
		g.states.noteAll(g.machine)
	}
	g.firstEffects = nil
	g.surroundings.update()
}

// follow makes a standby's group continue from the decisions of the active gateway.
func (g *group) follow(memory servers.Memory) {
	decisions := g.ledger.recall(memory)
	g.continueFrom(decisions, servers.Start{Ballot: decisions.Ballot, Plane: decisions.Plane, Active: decisions.Primary})
	g.breaks.dropSettled(g.machine)
	g.seenAt = time.Time{}
}

// lead makes a stateful group decide under a new lease. See Shard.Lead.
func (g *group) lead(ballot uint64, memory servers.Memory, inSync bool) {
	if g.ledger.recall(memory).Predate(g.ledger.newest) {
		memory = servers.Memory{}
	}
	decisions, start := g.ledger.recall(memory), g.start()
	start.Ballot = ballot
	if atVoters := memory.Recall(g.catalog, time.Now()); inSync && atVoters.Plane != "" {
		start.Plane = decisions.Plane
		decisions.Ballot = ballot // the voters that have granted the lease have stored these decisions
	}
	if start.Active == servers.None || g.authority.firstShard.isStandby.Load() {
		start.Active = decisions.Primary
	}
	g.continueFrom(decisions, start)
	g.breaks.report(g.machine)
	for _, s := range g.services {
		s.writers.report()
	}
	g.seenAt = time.Time{}
}

// continueFrom makes the group continue from the decisions of another gateway.
func (g *group) continueFrom(decisions servers.Decisions, start servers.Start) {
	g.services.keepOwnFindings(g.machine, &start)
	decisions.Unite(g.ledger.memory().Marks(), time.Now())
	effects := g.newMachine(decisions, start)
	g.services.noteHealthElsewhere(g.machine)
	g.bulletin.publish()
	if g.authority.isPassive() {
		g.publish()
		g.surroundings.shareMarks(g.machine)
		return
	}
	g.carryOut(effects)
	g.services.applyOwnHealth()
	g.states.noteAll(g.machine)
}

// continueAfterMove makes a group continue from its decisions as after a reload. A group with host names is stateless. was
// describes it before the move.
func (g *group) continueAfterMove(was catalog.Group, start servers.Start) {
	effects := g.newMachine(g.ledger.recall(g.ledger.memory()), start)
	g.ledger.unstored = version{} // no operation waits for the decisions of a stateless group
	g.bulletin.publish()
	g.ledger.file.writeSoon()
	g.carryOut(effects)
	g.states.noteAll(g.machine)
	for _, s := range g.services {
		for i, server := range s.Latest().Servers {
			if server.Address != was[s.Index].Servers[i].Address {
				s.health.Move(g.machine.Health(s.Index, i))
			}
		}
	}
	g.publish() // the TCP options at the new addresses are not known
}
