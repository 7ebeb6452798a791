package controller

import (
	"cmp"
	"slices"
	"time"

	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
)

// This file gives a group a new state machine: when the daemon starts, when another gateway's decisions arrive, and when this gateway wins
// a lease. The functions run in the loop, or before the loop starts.

// newMachine replaces the group's state machine and returns its first effects.
//
// A new machine reports each server that is not up as a change. These effects are left out, and the caller logs the states.
func (g *group) newMachine(decisions servers.Decisions, start servers.StartupState) (effects []servers.Effect) {
	g.batch.drop()
	g.externalState.addTo(&start)
	g.machine, effects = servers.New(g.catalog.Latest(), decisions, start, time.Now())
	g.groupState.newest = new(g.machine.Decisions())
	g.counter.latest = nil
	return slices.DeleteFunc(effects, func(e servers.Effect) bool {
		_, isChange := e.(servers.StateChanged)
		return isChange
	})
}

// start returns what servers.New must know about the running data plane.
func (g *group) start() servers.StartupState {
	st := servers.StartupState{Plane: g.plane.Table(), Active: servers.None, SeenAt: cmp.Or(g.seenAt, time.Now())}
	for _, s := range g.catalog.Stateful() {
		if i := s.Find(g.plane.Active(s.ID)); i >= 0 {
			st.Active = i
		}
	}
	return st
}

// restore continues from the previous daemon's decisions. Their effects are deferred until begin.
func (g *group) restore() {
	g.seenAt = cmp.Or(g.plane.LastHeartbeat(), servers.LongAgo)
	start := g.start()
	start.Health = g.services.addedServers()
	g.firstEffects = g.newMachine(g.groupState.restore(g.groupState.file.inherited), start)
	g.externalState.recordMarks(g.machine)
	g.services.passOnHealth(g.machine)
	for _, s := range g.services { // the joiner and the workers receive the state later, after the data plane
		s.published.Store(g.publishers[s.Index].current(g.machine))
	}
	if !g.plane.LastHeartbeat().IsZero() {
		g.states.inherit(g.machine)
	}
}

// begin carries out the first effects. Call it when the data plane has the services.
func (g *group) begin() {
	g.writer.doubtStateful()
	if g.leadership.isPassive() {
		g.publish()
	} else {
		g.carryOut(g.firstEffects)
		g.states.logAll(g.machine)
	}
	g.firstEffects = nil
	g.externalState.update()
}

// follow makes a standby's group continue from the decisions of the active gateway.
func (g *group) follow(persistentState servers.PersistentState) {
	decisions := g.groupState.restore(persistentState)
	g.continueFrom(decisions, servers.StartupState{Ballot: decisions.Ballot, Plane: decisions.Plane, Active: decisions.Primary})
	g.watchBreaks.dropDecided(g.machine)
	g.seenAt = time.Time{}
}

// lead makes a stateful group decide under a new lease. See Shard.Lead.
func (g *group) lead(ballot uint64, persistentState servers.PersistentState, inSync bool) {
	if g.groupState.restore(persistentState).Predate(*g.groupState.newest) {
		persistentState = servers.PersistentState{}
	}
	decisions, start := g.groupState.restore(persistentState), g.start()
	start.Ballot = ballot
	if atVoters := persistentState.Restore(g.catalog, time.Now()); inSync && atVoters.Plane != "" {
		// The voters have stored these decisions, so no client waits for the next write. But they must learn which table has the
		// connections now, or a slow reload of this gateway would cost the backups.
		if decisions.Plane != start.Plane {
			defer g.groupState.file.writeSoon()
		}
		decisions.Plane, decisions.Ballot = start.Plane, ballot
	}
	if start.Active == servers.None || g.leadership.firstShard.isStandby.Load() {
		start.Active = decisions.Primary
	}
	g.continueFrom(decisions, start)
	g.watchBreaks.report(g.machine)
	for _, s := range g.services {
		s.writers.report()
	}
	g.seenAt = time.Time{}
}

// continueFrom makes the group continue from the decisions of another gateway.
func (g *group) continueFrom(decisions servers.Decisions, start servers.StartupState) {
	g.services.keepOwnFindings(g.machine, &start)
	decisions.Unite(g.groupState.memory().Marks(), time.Now())
	effects := g.newMachine(decisions, start)
	g.services.recordHealthElsewhere(g.machine)
	g.decisionPublisher.publish()
	if g.leadership.isPassive() {
		g.publish()
		g.externalState.shareMarks(g.machine)
		return
	}
	g.carryOut(effects)
	g.services.applyOwnHealth()
	g.states.logAll(g.machine)
}

// continueAfterMove makes a group continue from its decisions as it would after a reload. A group with host names is stateless. was
// describes the group before the move.
func (g *group) continueAfterMove(was catalog.Group, start servers.StartupState) {
	effects := g.newMachine(g.groupState.restore(g.groupState.memory()), start)
	g.groupState.unstored = decisionsVersion{} // no operation waits for the decisions of a stateless group
	g.decisionPublisher.publish()
	g.groupState.file.writeSoon()
	g.carryOut(effects)
	g.states.logAll(g.machine)
	for _, s := range g.services {
		for i, server := range s.Latest().Servers {
			if server.Address != was[s.Index].Servers[i].Address {
				s.health.Move(g.machine.Health(s.Index, i))
			}
		}
	}
	g.publish() // the TCP options at the new addresses are not known
}
