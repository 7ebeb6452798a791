package servers

import (
	"slices"

	"sttcp/configs"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// serverUsePolicy contains the rules by which one kind of service uses its servers: see statefulPolicy and statelessPolicy.
type serverUsePolicy interface {
	onHealthChanged(e HealthChanged)
	active(svc int) int              // the server whose responses clients receive, or None
	refusesClients() bool            // no server will become active without an operator
	uses(svc int) []conn.ServerState // the state that each server should have in the data plane
	status(svc, srv int) Status      // the state that operators see
	triesDownServers(svc int) bool   // no server is up, so clients may be sent to servers that are down
}

// effectEmitter emits the effects for whatever a step changed. It remembers the state that its effects have set, and emits only the
// differences.
type effectEmitter struct {
	catalog   catalog.Group
	step      *currentEvent
	hardState *hardState
	freezes   *freezeManager
	policies  []serverUsePolicy // by service

	primary int
	active  []int                // by service
	refuses []bool               // by service
	frozen  []*SetFreeze         // nil: none was emitted
	gates   []*SetGate           // nil: none was emitted
	uses    [][]conn.ServerState // by service and server
	status  [][]Status
}

// noState differs from every real state.
const noState = ^conn.ServerState(0)

// newEffectEmitter begins with an impossible state, so that the first step emits effects for everything.
func newEffectEmitter(services catalog.Group, s *currentEvent, l *hardState, f *freezeManager, policies []serverUsePolicy) *effectEmitter {
	return &effectEmitter{
		catalog: services, step: s, hardState: l, freezes: f, policies: policies,
		primary: l.primary(), active: slices.Repeat([]int{len(l.servers)}, len(services)),
		refuses: make([]bool, len(services)), frozen: make([]*SetFreeze, len(services)), gates: make([]*SetGate, len(services)),
		uses: perProgram(l, noState), status: perProgram(l, Status{State: Up}),
	}
}

func (e *effectEmitter) statusOf(svc, srv int) Status { return e.status[svc][srv] }

// emitChanges emits effects for everything that has changed since the previous step. A server becomes active
// only after all other changes.
func (e *effectEmitter) emitChanges() {
	for svc := range e.catalog {
		if e.policies[svc].active(svc) == None {
			e.emitActive(svc, None)
		}
		e.emitFreeze(svc, true)
		e.emitGate(svc, false)
	}
	for svc := range e.catalog {
		e.emitUses(svc)
	}
	for svc := range e.catalog {
		e.emitGate(svc, true)
		e.emitActive(svc, e.policies[svc].active(svc))
		e.emitRefusal(svc)
		e.emitFreeze(svc, false)
		e.emitStatus(svc)
	}
	if p := e.hardState.primary(); p != e.primary {
		e.step.emit(PrimaryChanged{e.primary, p})
		e.primary = p
	}
}

func (e *effectEmitter) emitActive(svc, srv int) {
	if srv != e.active[svc] {
		e.active[svc] = srv
		e.step.emit(SetActiveServer{svc, srv})
	}
}

func (e *effectEmitter) emitRefusal(svc int) {
	if refuses := e.policies[svc].refusesClients(); refuses != e.refuses[svc] {
		e.refuses[svc] = refuses
		e.step.emit(RefuseClients{svc, refuses})
	}
}

// emitFreeze emits a pending change of a service's freeze, but only in the direction given by on. A new stateful service is
// frozen until the fact that it has been served is on disk. Otherwise the next daemon would skip the restart check for programs
// that have executed writes.
func (e *effectEmitter) emitFreeze(svc int, on bool) {
	holdsRequests := e.freezes.isFrozen(svc) || e.hardState.service(svc).IsNew
	if last := e.frozen[svc]; holdsRequests == on && (last == nil || last.On != on) {
		e.frozen[svc] = &SetFreeze{svc, on}
		e.step.emit(SetFreeze{svc, on})
	}
}

// emitGate emits a pending change of a stateful service's gate, but only in the direction given by open. That lets
// emitChanges close gates before all other changes, and open them afterwards.
func (e *effectEmitter) emitGate(svc int, open bool) {
	gate := SetGate{svc, e.hardState.divergence.state == divergenceOnDisk}
	if last := e.gates[svc]; e.catalog[svc].Config.Stateful && gate.Open == open && (last == nil || *last != gate) {
		e.gates[svc] = &gate
		e.step.emit(gate)
	}
}

func (e *effectEmitter) emitUses(svc int) {
	states := e.policies[svc].uses(svc)
	if e.catalog[svc].Config.OnMarkedUp == configs.MarkedUpShutdown { // enable first, so that some server is always up
		for srv, state := range states {
			if state == conn.ServerUp {
				e.emitUse(svc, srv, conn.ServerUp)
			}
		}
	}
	for srv, state := range states {
		e.emitUse(svc, srv, state)
	}
}

func (e *effectEmitter) emitUse(svc, srv int, state conn.ServerState) {
	if state != e.uses[svc][srv] {
		e.uses[svc][srv] = state
		e.step.emit(SetServerState{svc, srv, state})
	}
}

func (e *effectEmitter) emitStatus(svc int) {
	for srv := range e.hardState.servers {
		was, now := &e.status[svc][srv], e.policies[svc].status(svc, srv)
		if now.State != was.State {
			e.step.emit(StateChanged{svc, srv, was.State, now.State, now.Reason})
		}
		*was = now
	}
}
