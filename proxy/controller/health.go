package controller

import (
	"context"
	"errors"
	"slices"
	"time"

	"sttcp/proxy/servers"
	"sttcp/proxy/servers/health"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// This file carries the health of servers through starts, reloads and takeovers.

// firstChecksTime limits AwaitChecks.
const firstChecksTime = 3 * time.Second

// AwaitChecks waits until each server has had its first health check, and the data plane knows the result. Clients are served
// meanwhile. Call it after Start.
func (c *Controller) AwaitChecks(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, firstChecksTime)
	defer cancel()
	hasUnchecked := func(s *service) bool { return !s.health.KnowsAll() }
	_ = wait.Poll(ctx, func() bool { return !slices.ContainsFunc(c.services, hasUnchecked) }) // slow checks count when they end
	c.loop.catchUp()
}

// addedServers lists the newly configured servers as untested, for servers.Start.Health. It omits stateful services, whose
// new servers start as stale instead.
func (g *group) addedServers() (added []servers.Health) {
	for _, s := range g.services {
		for i, server := range s.Servers {
			if server.Origin == catalog.Added && !s.Config.Stateful {
				added = append(added, servers.Untested(s.Index, i))
			}
		}
	}
	return added
}

// excludeAdded drains newly configured servers, so that they get no clients in the moment between setServices and the group's
// first effects.
func (g *group) excludeAdded() (err error) {
	for _, added := range g.addedServers() {
		err = errors.Join(err, g.c.datapath.SetServer(g.services[added.Service].Servers[added.Server].ID, conn.ServerDrained))
	}
	return err
}

// passOnHealth initializes the health checks with the servers' states from the stored decisions.
func (g *group) passOnHealth() {
	for _, s := range g.services {
		for server := range s.Servers {
			s.health.Inherit(g.machine.Health(s.Index, server))
		}
	}
}

// Checks contains the progress of the health checks of each server, by its ID.
type Checks map[uint16]serverChecks

type serverChecks struct {
	health.Progress
	Since since
}

// Checks returns how far the health checks have come, for ContinueChecks in the next daemon. Call it after Detach.
func (c *Controller) Checks() Checks {
	checks := Checks{}
	for _, s := range c.services {
		for i, server := range s.published.Load().States {
			checks[s.serverID(i)] = serverChecks{s.health.Progress(i), since{server.State, server.Since}}
		}
	}
	return checks
}

// ContinueChecks makes the health checks continue where those of the former daemon have stopped. Call it before Start.
func (c *Controller) ContinueChecks(checks Checks) {
	_ = c.loop.call(func() error { // it fails only after Close
		for _, g := range c.groups {
			for _, s := range g.services {
				s.continueChecks(checks)
			}
			g.publish()
		}
		return nil
	})
}

// continueChecks runs in the loop.
func (s *service) continueChecks(checks Checks) {
	for i, server := range s.Servers {
		if former, exists := checks[server.ID]; exists && server.Origin == catalog.Kept {
			s.health.Continue(i, former.Progress)
			s.since[i] = former.Since
		}
	}
}

// noteHealthElsewhere tells the health checks what the decisions of another gateway say. It runs in the loop.
func (g *group) noteHealthElsewhere() {
	for _, s := range g.services {
		for server := range s.Servers {
			s.health.SetUpElsewhere(server, !g.machine.IsDown(s.Index, server))
		}
	}
}

// keepOwnFindings makes this gateway's own health results override those in another gateway's decisions, while it serves
// shards of a shared address. The other gateway reaches the servers by a different path. Its failures must not apply here
// even briefly, or local connections would lose legs. It runs in the loop.
func (g *group) keepOwnFindings(start *servers.Start) {
	for _, s := range g.services {
		if !s.Spreads || s.reachedShard() == nil || !s.health.KnowsAll() {
			continue
		}
		start.Former = g.machine
		for server := range s.Servers {
			own, _ := s.health.Diagnosis(server)
			start.Health = append(start.Health, own)
		}
	}
}

// applyOwnHealth replaces another gateway's health results by this gateway's, where those are conclusive. It never marks a
// stateful server down, because the server may still pass the checks once they come from the virtual IP. It runs in the loop.
func (g *group) applyOwnHealth() {
	for _, s := range g.services {
		for server := range s.Servers {
			if own, isSure := s.health.Diagnosis(server); isSure && (own.Up || !s.Config.Stateful) {
				g.step(own)
			}
		}
	}
}

// takeOverHealth tells the health checks that they may come from the virtual IP from now on: at a takeover, and again when
// the wait for its route has ended.
func (shard *Shard) takeOverHealth() {
	for _, s := range shard.carried() {
		s.health.TakeOver()
	}
}
