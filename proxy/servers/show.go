package servers

import (
	"cmp"
	"slices"

	"sttcp/configs"
	"sttcp/proxy/types/conn"
)

// State is the state of a server for a service as operators see it.
type State string

const (
	Up       State = "up"
	Down     State = "down"           // the health checks fail
	Drained  State = "drained"        // an operator has decided that the server gets no new connections
	InMaint  State = "in maintenance" // an operator has decided that the server gets no connections
	Stale    State = "stale"          // the server lacks data
	Diverged State = "diverged"       // the server has responded differently, and does not become primary by itself
)

// Status is the state of a server, with the reason.
type Status struct {
	State  State
	Reason string // empty if State is Up
	// IsOfOtherService qualifies Stale: the machine lacks the data of another service, but not of this one.
	IsOfOtherService bool
}

// emitted is the state that the effects so far have set. emitChanges compares with it, and emits only the differences.
type emitted struct {
	primary int
	active  []int                // indexed by service
	frozen  []*Freeze            // nil: none was emitted
	gates   []*Gate              // nil: none was emitted
	uses    [][]conn.ServerState // indexed by service and server
	status  [][]Status
}

// noState differs from every real state.
const noState = ^conn.ServerState(0)

// nothingEmitted returns an impossible state, so that the first step emits effects for everything.
func (g *Group) nothingEmitted() emitted {
	s := emitted{primary: g.primary(), frozen: make([]*Freeze, len(g.catalog)), gates: make([]*Gate, len(g.catalog))}
	for range g.catalog {
		s.active = append(s.active, len(g.servers))
		s.uses = append(s.uses, slices.Repeat([]conn.ServerState{noState}, len(g.servers)))
		s.status = append(s.status, slices.Repeat([]Status{{State: Up}}, len(g.servers)))
	}
	return s
}

// Status returns the state of a server for one service.
func (g *Group) Status(service, server int) Status { return g.emitted.status[service][server] }

// Use returns the data plane's state of a server for one service, as last set by the effect Use.
func (g *Group) Use(service, server int) conn.ServerState { return g.emitted.uses[service][server] }

// emitChanges emits effects for everything that has changed since the previous step. A server becomes active
// only after all other changes.
func (g *Group) emitChanges() {
	for v := range g.catalog {
		if g.active(v) == None {
			g.emitActive(v, None)
		}
		g.emitFreeze(v, true)
		g.emitGate(v, false)
	}
	for v := range g.catalog {
		g.emitUses(v)
	}
	for v := range g.catalog {
		g.emitGate(v, true)
		g.emitActive(v, g.active(v))
		g.emitFreeze(v, false)
		g.emitStatus(v)
	}
	if p := g.primary(); p != g.emitted.primary {
		g.emit(PrimaryChanged{g.emitted.primary, p})
		g.emitted.primary = p
	}
}

func (g *Group) active(v int) int {
	if g.catalog[v].Config.Stateful {
		return g.activeServer()
	}
	return g.preferred(v)
}

func (g *Group) emitActive(v, i int) {
	if i != g.emitted.active[v] {
		g.emitted.active[v] = i
		g.emit(Activate{v, i})
	}
}

func (g *Group) emitFreeze(v int, on bool) {
	if last := g.emitted.frozen[v]; g.Frozen(v) == on && (last == nil || last.On != on) {
		g.emitted.frozen[v] = &Freeze{v, on}
		g.emit(Freeze{v, on})
	}
}

func (g *Group) emitUses(v int) {
	anyServes := g.serves(v, g.preferred(v))
	if g.catalog[v].Config.OnMarkedUp == configs.MarkedUpShutdown { // enable first, so that some server is always up
		for i := range g.servers {
			if g.serverState(v, i, anyServes) == conn.ServerUp {
				g.emitUse(v, i, conn.ServerUp)
			}
		}
	}
	for i := range g.servers {
		g.emitUse(v, i, g.serverState(v, i, anyServes))
	}
}

func (g *Group) emitUse(v, i int, state conn.ServerState) {
	if state != g.emitted.uses[v][i] {
		g.emitted.uses[v][i] = state
		g.emit(Use{v, i, state})
	}
}

// serverState returns the state that server i should have in the data plane for service v. anyServes is true if any server
// can get new connections.
func (g *Group) serverState(v, i int, anyServes bool) conn.ServerState {
	switch {
	case i == g.joining && g.ReturnsTo(v): // a returning server is still stale, but must get packets
	case !g.catalog[v].Config.Stateful:
		return g.statelessState(v, i, anyServes)
	case g.stale(i):
		return conn.ServerOut
	}
	if g.IsDown(v, i) && !g.programDecisions(v, i).IsExcused {
		return conn.ServerDown
	}
	return conn.ServerUp
}

func (g *Group) emitStatus(v int) {
	for i := range g.servers {
		was, now := &g.emitted.status[v][i], g.status(v, i)
		if now.State != was.State {
			g.emit(StateChanged{v, i, was.State, now.State, now.Reason})
		}
		*was = now
	}
}

// status returns the state of a server as operators see it.
func (g *Group) status(v, i int) Status {
	r := &g.decided.Servers[i]
	p := g.programDecisions(v, i)
	if g.isStaleFor(v, i) {
		return Status{State: Stale, Reason: g.decided.whyStale(v, i).Reason}
	}
	if g.catalog[v].Config.Stateful {
		switch {
		case r.Missed != nil:
			return Status{State: Stale, Reason: r.Missed.Reason}
		case p.Down == "" && r.Diverged != nil:
			return Status{State: Diverged, Reason: r.Diverged.Reason}
		}
	}
	switch {
	case g.AdminState(v, i) == Drain && !g.catalog[v].Config.Stateful:
		return Status{State: Drained, Reason: "by the operator"}
	case g.AdminState(v, i) == Maint && !g.catalog[v].Config.Stateful:
		return Status{State: InMaint, Reason: "by the operator"}
	case p.Down != "":
		return Status{State: Down, Reason: cmp.Or(g.program(v, i).whyDown, p.Down.Text())}
	case p.Waits:
		return Status{State: Down, Reason: "it was down, and rejoin is manual"}
	case !g.catalog[v].Config.Stateful && g.isOut(v, i):
		return Status{State: Stale, Reason: "for another service: " + g.machineMark(i).Reason, IsOfOtherService: true}
	}
	return Status{State: Up}
}
