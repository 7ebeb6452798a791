package controller

import (
	"context"

	"sttcp/proxy/servers"
	"sttcp/proxy/servers/health"
	"sttcp/proxy/types/catalog"
)

// This file starts the health checks, and preserves the servers' health across starts, reloads and takeovers.

// startChecks starts the health checks of all services.
func (l serviceList) startChecks(tasks *goroutineGroup) {
	var next health.Stagger
	for _, s := range l {
		next.Total += len(s.Servers)
	}
	for _, s := range l {
		stagger := next
		tasks.start(func(ctx context.Context) { s.health.Run(ctx, stagger) })
		next.Before += len(s.Servers)
	}
}

// reachesServer reports whether any server passes its health checks. A sorry server does not count, because it often runs on this host,
// and would keep the virtual IP at a gateway that has lost its network.
func (l serviceList) reachesServer() bool {
	for _, s := range l {
		for server := range s.Servers {
			if !s.Servers[server].IsSorryServer() && !s.health.IsDown(server) {
				return true
			}
		}
	}
	return false
}

// addedServers lists the newly configured servers as untested, for servers.StartupState.Health. It omits stateful services, whose
// new servers start as stale instead.
func (l serviceList) addedServers() (added []servers.HealthChanged) {
	for _, s := range l {
		for i, server := range s.Servers {
			if server.Novelty == catalog.Added && !s.Config.Stateful {
				added = append(added, servers.Untested(s.Index, i))
			}
		}
	}
	return added
}

// passOnHealth initializes the health checks with the servers' states from the stored decisions.
func (l serviceList) passOnHealth(machine *servers.Group) {
	for _, s := range l {
		for server := range s.Servers {
			s.health.Inherit(machine.Health(s.Index, server))
		}
	}
}

// recordHealthElsewhere passes the server states from another gateway's decisions to the health checks. It runs in the loop.
func (l serviceList) recordHealthElsewhere(machine *servers.Group) {
	for _, s := range l {
		for server := range s.Servers {
			s.health.SetUpElsewhere(server, machine.Health(s.Index, server).Up)
		}
	}
}

// keepOwnFindings makes this gateway's own health results override those in another gateway's decisions, while it serves
// shards of a shared address. The other gateway reaches the servers by a different path. Its failures must not apply here
// even briefly, or local connections would lose legs. It runs in the loop.
func (l serviceList) keepOwnFindings(machine *servers.Group, start *servers.StartupState) {
	for _, s := range l {
		if !s.Spreads || s.reachedShard() == nil || !s.health.KnowsAll() {
			continue
		}
		start.Prev = machine
		for server := range s.Servers {
			own, _ := s.health.Diagnosis(server)
			start.Health = append(start.Health, own)
		}
	}
}

// applyOwnHealth replaces another gateway's health results with this gateway's, where the latter are conclusive. It never marks a stateful
// server down, because the server may still pass the checks once they come from the virtual IP. It runs in the loop.
func (l serviceList) applyOwnHealth() {
	for _, s := range l {
		for server := range s.Servers {
			if own, isSure := s.health.Diagnosis(server); isSure && (own.Up || !s.Config.Stateful) {
				s.events.step(own)
			}
		}
	}
}

// takeOverHealth tells the health checks that they may come from the virtual IP from now on: at a takeover, and again when
// the wait for its route has ended.
func (l serviceList) takeOverHealth() {
	for _, s := range l {
		s.health.TakeOver()
	}
}
