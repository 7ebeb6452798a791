package servers

import (
	"slices"

	"sttcp/configs"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// policy contains the rules by which one kind of service uses its servers: see statefulPolicy and statelessPolicy.
type policy interface {
	noteHealth(e Health)
	active(v int) int              // the server whose responses clients get, or None
	refusesClients() bool          // no server will become active without an operator
	uses(v int) []conn.ServerState // the state that each server should have in the data plane
	status(v, i int) Status        // the state that operators see
	triesDownServers(v int) bool   // servers that are down may get clients now, because no server is up
}

// announcer tells the caller what each step has changed. It remembers the state that its effects have set, and emits only the
// differences.
type announcer struct {
	catalog  catalog.Group
	step     *step
	ledger   *ledger
	freezes  *freezes
	policies []policy // by service

	primary int
	active  []int                // by service
	refuses []bool               // by service
	frozen  []*Freeze            // nil: none was emitted
	gates   []*Gate              // nil: none was emitted
	uses    [][]conn.ServerState // by service and server
	status  [][]Status
}

// noState differs from every real state.
const noState = ^conn.ServerState(0)

// newAnnouncer begins with an impossible state, so that the first step emits effects for everything.
func newAnnouncer(services catalog.Group, s *step, l *ledger, f *freezes, policies []policy) *announcer {
	return &announcer{
		catalog: services, step: s, ledger: l, freezes: f, policies: policies,
		primary: l.primary(), active: slices.Repeat([]int{len(l.servers)}, len(services)),
		refuses: make([]bool, len(services)), frozen: make([]*Freeze, len(services)), gates: make([]*Gate, len(services)),
		uses: perProgram(l, noState), status: perProgram(l, Status{State: Up}),
	}
}

func (a *announcer) statusOf(v, i int) Status { return a.status[v][i] }

// emitChanges emits effects for everything that has changed since the previous step. A server becomes active
// only after all other changes.
func (a *announcer) emitChanges() {
	for v := range a.catalog {
		if a.policies[v].active(v) == None {
			a.emitActive(v, None)
		}
		a.emitFreeze(v, true)
		a.emitGate(v, false)
	}
	for v := range a.catalog {
		a.emitUses(v)
	}
	for v := range a.catalog {
		a.emitGate(v, true)
		a.emitActive(v, a.policies[v].active(v))
		a.emitRefusal(v)
		a.emitFreeze(v, false)
		a.emitStatus(v)
	}
	if p := a.ledger.primary(); p != a.primary {
		a.step.emit(PrimaryChanged{a.primary, p})
		a.primary = p
	}
}

func (a *announcer) emitActive(v, i int) {
	if i != a.active[v] {
		a.active[v] = i
		a.step.emit(Activate{v, i})
	}
}

func (a *announcer) emitRefusal(v int) {
	if refuses := a.policies[v].refusesClients(); refuses != a.refuses[v] {
		a.refuses[v] = refuses
		a.step.emit(Refuse{v, refuses})
	}
}

// emitFreeze emits a pending change of a service's freeze, but only in the direction given by on. A new stateful service is frozen
// until the disk says that it has been served. Otherwise the next daemon would demand no proof of programs that have executed writes.
func (a *announcer) emitFreeze(v int, on bool) {
	holdsRequests := a.freezes.isFrozen(v) || a.ledger.service(v).IsNew
	if last := a.frozen[v]; holdsRequests == on && (last == nil || last.On != on) {
		a.frozen[v] = &Freeze{v, on}
		a.step.emit(Freeze{v, on})
	}
}

// emitGate emits a pending change of a stateful service's gate, but only in the direction given by open. That lets
// emitChanges close gates before all other changes, and open them afterwards.
func (a *announcer) emitGate(v int, open bool) {
	gate := Gate{v, a.ledger.divergence.state == divergenceOnDisk}
	if last := a.gates[v]; a.catalog[v].Config.Stateful && gate.Open == open && (last == nil || *last != gate) {
		a.gates[v] = &gate
		a.step.emit(gate)
	}
}

func (a *announcer) emitUses(v int) {
	states := a.policies[v].uses(v)
	if a.catalog[v].Config.OnMarkedUp == configs.MarkedUpShutdown { // enable first, so that some server is always up
		for i, state := range states {
			if state == conn.ServerUp {
				a.emitUse(v, i, conn.ServerUp)
			}
		}
	}
	for i, state := range states {
		a.emitUse(v, i, state)
	}
}

func (a *announcer) emitUse(v, i int, state conn.ServerState) {
	if state != a.uses[v][i] {
		a.uses[v][i] = state
		a.step.emit(Use{v, i, state})
	}
}

func (a *announcer) emitStatus(v int) {
	for i := range a.ledger.servers {
		was, now := &a.status[v][i], a.policies[v].status(v, i)
		if now.State != was.State {
			a.step.emit(StateChanged{v, i, was.State, now.State, now.Reason})
		}
		*was = now
	}
}
