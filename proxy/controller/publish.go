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

// statePublisher publishes the state of a service and passes it to the joiner and the workers. The methods run in the loop.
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

// current returns the state to publish.
func (p *statePublisher) current(machine *servers.Group) *state.Service {
	now := state.Of(p.service.Latest(), machine, p.task, time.Now())
	for i := range now.States {
		if p.since[i].State != now.States[i].State {
			p.since[i] = serverStateSince{now.States[i].State, time.Now()}
		}
		now.States[i].Since = p.since[i].Time
		now.States[i].TCPOptions = p.service.health.TCPOptions(i)
	}
	now.PrevUses = map[uint16]conn.ServerState{}
	for id, prev := range p.prev.byID {
		now.PrevUses[id] = prev.use
	}
	return now
}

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

// continueChecks takes over the progress of the previous daemon's health checks, and the age of each state.
func (p *statePublisher) continueChecks(checks HealthProgress) {
	for i, server := range p.service.Servers {
		if prev, exists := checks[server.ID]; exists && server.Novelty == catalog.Kept {
			p.service.health.Continue(i, prev.CheckProgress)
			p.since[i] = prev.Since
		}
	}
}
