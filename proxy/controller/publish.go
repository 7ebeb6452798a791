package controller

import (
	"time"

	"sttcp/proxy/servers"
	"sttcp/proxy/servers/health"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// This file makes the state of a service visible outside the loop, the single goroutine that makes all decisions about servers
// (loop.go). The loop's own state has no lock, so other goroutines must not read it. Instead, the loop publishes it after a
// change: it builds a read-only snapshot, a state.Service, and stores that in the service's atomic pointer, service.published.
//
// The status and the observer of the data plane's events, among others, load the snapshot when they need it. The joiner, which
// adds servers to open connections, and the workers, which serve terminated connections, are handed each new snapshot. Publishing
// is local to this daemon; it sends nothing to other gateways.

// statePublisher builds and publishes the snapshots of one service. Its methods run in the loop.
type statePublisher struct {
	service *service
	prev    *removedServers
	plane   runtimeSettings
	joiner  *join.Joiner
	workers *workerManager

	since []serverStateSince // by server
	task  state.JoinTask     // of the operation that is running
}

// serverStateSince is a server's state, and when that state began. It survives the replacement of the group's state machine.
type serverStateSince struct {
	State servers.State
	Time  time.Time
}

// current builds a snapshot from the group's state machine and the health checks. It also notes when each server's state began.
func (p *statePublisher) current(machine *servers.Group) *state.Service {
	now := state.Of(p.service.Latest(), machine, p.task, time.Now())
	for i := range now.States {
		if p.since[i].State != now.States[i].State {
			p.since[i] = serverStateSince{now.States[i].State, time.Now()}
		}
		now.States[i].Since = p.since[i].Time
		now.States[i].TCPOptions = p.service.health.TCPOptions(i)
	}
	// Servers that have left the configuration may still have connections, but the state machine no longer knows them. The
	// snapshot therefore lists the "use" of each such previous server: its state in the data plane, such as up, drained or out.
	now.PrevUses = map[uint16]conn.ServerState{}
	for id, prev := range p.prev.byID {
		now.PrevUses[id] = prev.use
	}
	return now
}

// publish stores a new snapshot, hands it to the joiner and the workers, and returns it. It also limits the TCP options of new
// connections to those that all servers support, so that any server can continue them.
func (p *statePublisher) publish(machine *servers.Group) *state.Service {
	now := p.current(machine)
	if common := now.CommonOptions(); common.IsKnown() { // until then, the previous daemon's limit applies
		p.plane.LimitOptions(p.service.ID, common)
	}
	p.service.published.Store(now)
	p.joiner.UpdateService(now)
	p.workers.follow(now)
	return now
}

// HealthProgress contains the progress of the health checks of each server, by its ID.
type HealthProgress map[uint16]serverHealthProgress

type serverHealthProgress struct {
	health.CheckProgress
	Since serverStateSince
}

// continueChecks takes over the progress of the previous daemon's health checks, and the age of each state. It does so only for
// servers which that daemon had too (their Novelty is catalog.Kept); newly configured servers start afresh.
func (p *statePublisher) continueChecks(checks HealthProgress) {
	for i, server := range p.service.Servers {
		if prev, exists := checks[server.ID]; exists && server.Novelty == catalog.Kept {
			p.service.health.Continue(i, prev.CheckProgress)
			p.since[i] = prev.Since
		}
	}
}
