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

// publisher publishes the state of a service, and passes it to the joiner and the workers. The methods run in the loop.
type publisher struct {
	service *service
	former  *formerServers
	plane   kernel
	joiner  *join.Joiner
	workers *workers

	since []since    // by server
	task  state.Task // of the operation that is running
}

// since is a server's state, and when that began. It outlasts the group's state machine.
type since struct {
	State servers.State
	Time  time.Time
}

// current returns the state to publish.
func (p *publisher) current(machine *servers.Group) *state.Service {
	now := state.Of(p.service.Latest(), machine, p.task, time.Now())
	for i := range now.States {
		if p.since[i].State != now.States[i].State {
			p.since[i] = since{now.States[i].State, time.Now()}
		}
		now.States[i].Since = p.since[i].Time
		now.States[i].TCPOptions = p.service.health.TCPOptions(i)
	}
	now.FormerUses = map[uint16]conn.ServerState{}
	for id, former := range p.former.byID {
		now.FormerUses[id] = former.use
	}
	return now
}

func (p *publisher) publish(machine *servers.Group) *state.Service {
	now := p.current(machine)
	if common := now.CommonOptions(); common.IsKnown() { // until then, the limit of the former daemon holds
		p.plane.LimitOptions(p.service.ID, common)
	}
	p.service.published.Store(now)
	p.joiner.Follow(now)
	p.workers.follow(now)
	return now
}

// Checks contains the progress of the health checks of each server, by its ID.
type Checks map[uint16]serverChecks

type serverChecks struct {
	health.Progress
	Since since
}

// continueChecks takes over the progress of the former daemon's health checks, and the age of each state.
func (p *publisher) continueChecks(checks Checks) {
	for i, server := range p.service.Servers {
		if former, exists := checks[server.ID]; exists && server.Origin == catalog.Kept {
			p.service.health.Continue(i, former.Progress)
			p.since[i] = former.Since
		}
	}
}
