package servers

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"sttcp/configs"
	"sttcp/proxy/types/catalog"
)

// Errors that Do and Cost wrap when they refuse a command.
var (
	// ErrLastServer: the server cannot leave, because no other server could replace it.
	ErrLastServer = errors.New("no other server is up and in sync")
	// ErrNotReady: the operator must do something else first, which the error describes.
	ErrNotReady = errors.New("not ready")
	// ErrStoring: the command must wait for the event Stored.
	ErrStoring = fmt.Errorf("%w: another decision is being written to disk; try again", ErrNotReady)
	// ErrUnconfirmed: the command has consequences that the operator must confirm.
	ErrUnconfirmed = errors.New("needs a confirmation")
)

var errCheckFails = fmt.Errorf("%w: its health check fails; start it first", ErrNotReady)

// Action is what an operator's command does.
type Action string

// The first five actions concern a server, the others a service.
const (
	DrainServer   Action = "drain"   // the server gets no new connections
	MaintServer   Action = "maint"   // the server gets no connections at all
	ReadyServer   Action = "ready"   // the server may be used again
	PromoteServer Action = "promote" // make the server primary although it lacks data
	DiscardServer Action = "discard" // a diverged server becomes stale, so that it gets no requests while its data are overwritten
	FreezeService Action = "freeze"  // forward no new data of the service's clients
	ThawService   Action = "thaw"
)

// Actions contains all possible values of Action.
var Actions = []Action{DrainServer, MaintServer, ReadyServer, PromoteServer, DiscardServer, FreezeService, ThawService}

// Operation is an operator's command.
type Operation struct {
	Action Action
	Target int // index of the server or service
	// Name is the server's name, or SERVICE/SERVER to limit the command to one service. If the command covers a stateful
	// service, the server leaves or returns as a whole.
	Name      string
	Confirmed bool
	Copied    bool   // for ReadyServer: the operator states that the server has got a copy of the data
	Source    string // with Copied: the name of the server from which the copy was made, or ""
	// FreezeIDs is optional. With Copied, it names the freezes during which the copy was made. With ThawService, it names the
	// only freezes that the command may end.
	FreezeIDs []string
	Limit     time.Duration // for FreezeService: the freeze ends by itself after this time; 0: never
}

// plan is what a command does in the current state of the group.
type plan uint8

const (
	planAdminState plan = iota // drain or maint: no stateful service uses the server, or it is already stale
	planLeave                  // drain or maint: the server becomes stale
	planClear                  // ready: cancels drain or maint; with --yes, it also confirms an unverified server
	planTrust                  // ready: a diverged server, whose data the operator has compared, may become primary; a freeze ends
	planDropLegs               // discard, or ready after a copy: a diverged server becomes stale, so that it can return with new legs
	planReturn                 // ready: a stale server, to which the data were copied, returns
	planPromote                // promote: a server that lacks data becomes primary, because no other one can
	planFreeze
	planThaw
)

// Do executes a command and returns its effects. It refuses a command with an error, which wraps ErrLastServer,
// ErrNotReady or ErrUnconfirmed if that is the cause. The decisions then stay as they are.
func (g *Group) Do(now time.Time, c Operation) ([]Effect, error) {
	g.now = now
	g.pause = 0
	p, err := g.plan(c)
	if err != nil {
		return nil, err
	}
	if err := g.checkLimit(c); err != nil { // not in plan, because Cost does not know the time
		return nil, err
	}
	if (p == planLeave || p == planTrust || p == planPromote) && !c.Confirmed {
		return nil, fmt.Errorf("%s %s: %w", c.Action, c.Name, ErrUnconfirmed)
	}
	g.carryOut(p, c)
	return g.finish(), nil
}

func (g *Group) carryOut(p plan, c Operation) {
	i := c.Target
	switch p {
	case planAdminState:
		if i == g.joining {
			g.joining = None
		}
		if g.concernsStateful(c) {
			g.changeNow(func(d *Decisions) { d.Servers[i].AdminState = AdminState(c.Action) })
			return
		}
		for _, s := range g.concerned(c) {
			g.changeProgram(s.Index, i, func(p *ProgramDecisions) { p.AdminState = AdminState(c.Action) })
		}
	case planLeave:
		g.servers[i].leaving = AdminState(c.Action)
		g.suspectOthers(i)
	case planClear:
		g.clearAdminState(c)
		g.confirm(c)
	case planTrust:
		g.confirm(c)
		g.changeNow(func(d *Decisions) {
			d.Servers[i].Diverged = nil
			d.thawStateful()
		})
	case planReturn:
		g.beginReturn(c)
	case planDropLegs:
		g.setMissed(i, "it has responded differently ("+g.decided.Servers[i].Diverged.Reason+")")
	case planPromote:
		g.promote(i)
	case planFreeze:
		g.freeze(i, c.Limit)
	case planThaw:
		g.changeNow(func(d *Decisions) { d.thaw(i) })
	}
}

// acceptCopies applies `ready --copied` to the stateless services. It clears the server's Drift and Loss. A stale server is
// put back into use at once.
func (g *Group) acceptCopies(c Operation) {
	for _, s := range g.concerned(c) {
		v := s.Index
		if !g.hasCopy(c, v) || s.Config.Stateful {
			continue
		}
		g.changeProgram(v, c.Target, func(p *ProgramDecisions) {
			p.Drift = nil
			p.Loss = nil
		})
		if g.decided.whyStale(v, c.Target) == nil {
			continue
		}
		g.changeNow(g.copyAcceptor(v, c.Target))
		if !g.thawsWithReturn(v) {
			g.changeNow(func(d *Decisions) { d.thaw(v) })
		}
	}
}

// confirm applies `ready --yes` to a server in use: the operator states that the server has all data.
func (g *Group) confirm(c Operation) {
	if !c.Confirmed {
		return
	}
	g.isVouchedFor = true
	for _, s := range g.concerned(c) {
		if s.Config.Stateful {
			g.changeProgram(s.Index, c.Target, func(p *ProgramDecisions) { p.Loss = nil })
		}
	}
}

func (g *Group) clearAdminState(c Operation) {
	g.acceptCopies(c)
	g.changeNow(func(d *Decisions) { d.Servers[c.Target].AdminState = Ready })
	for _, s := range g.concerned(c) {
		g.changeProgram(s.Index, c.Target, func(p *ProgramDecisions) {
			p.Waits = false
			p.AdminState = Ready
		})
		g.services[s.Index] = service{}
	}
}

// concerned returns the services to which a command about a server applies.
func (g *Group) concerned(c Operation) []*catalog.Service {
	return g.catalog.Concerned(c.Target, c.Name)
}

// concernsStateful reports whether a command about a server concerns a stateful service.
func (g *Group) concernsStateful(c Operation) bool { return g.catalog.NamesStateful(c.Target, c.Name) }

// AdminState returns the admin state of server i for service v.
func (g *Group) AdminState(v, i int) AdminState {
	return cmp.Or(g.programDecisions(v, i).AdminState, g.decided.Servers[i].AdminState)
}

// promote makes server i primary with the data that it has. All other servers become stale.
func (g *Group) promote(i int) {
	g.lastActive = i
	g.endSuspicions(i)
	g.emit(Close{i})
	g.changeWhenStored(func(r *Decisions) {
		r.Primary = i
		r.BeforeEdit = nil
		for o := range r.Servers {
			if r.Servers[o].Stale == nil {
				r.Servers[o].Diverged = nil
				r.Servers[o].Missed = nil
				r.Servers[o].Stale = &Note{"another server was promoted by the operator and has other data", g.now}
			}
		}
		r.Servers[i] = g.inSync(i)
		for v := range g.statefulServices() {
			r.clearLoss(v)
		}
	})
}

// plan returns what a command does in the current state, or an error if it is not possible.
func (g *Group) plan(c Operation) (plan, error) {
	switch c.Action {
	case FreezeService:
		return planFreeze, nil
	case ThawService:
		return planThaw, g.checkThaw(c)
	}
	switch {
	case g.stateful && g.next != nil:
		return 0, fmt.Errorf("%s %s: %w", c.Action, c.Name, ErrStoring)
	case c.Action == ReadyServer:
		return g.planReady(c)
	case c.Action == PromoteServer:
		return g.planPromote(c)
	case c.Action == DiscardServer:
		return g.planDiscard(c)
	case !g.concernsStateful(c) || g.stale(c.Target):
		return planAdminState, nil
	case !g.replaceable(c.Target):
		return 0, fmt.Errorf("%s %s: %w", c.Action, c.Name, ErrLastServer)
	}
	return planLeave, nil
}

// replaceable reports whether another server could replace server i, as far as the group knows.
func (g *Group) replaceable(i int) bool {
	p := g.primary()
	if i != p {
		return g.decided.Servers[p].Missed == nil && g.IsWorking(p)
	}
	return slices.ContainsFunc(g.allServers(), func(o int) bool { return o != i && g.isEligible(o, time.Time{}) })
}

func (g *Group) planReady(c Operation) (plan, error) {
	if c.Copied {
		if err := cmp.Or(g.checkFreezeOfCopy(c), g.checkSource(c)); err != nil {
			return 0, err
		}
	}
	r := &g.decided.Servers[c.Target]
	for _, s := range g.concerned(c) {
		if why := g.decided.whyStale(s.Index, c.Target); g.isStaleFor(s.Index, c.Target) && !s.Config.Stateful && !g.hasCopy(c, s.Index) {
			return 0, fmt.Errorf("ready %s: %w: it is stale for service %s (%s). Run sttcp service freeze %[3]s, copy the data to it, "+
				"and repeat this command with --copied", c.Name, ErrNotReady, s.Name, why.Reason)
		}
	}
	isInSync := r.Stale == nil && r.Missed == nil && r.Diverged == nil
	if isInSync || !g.concernsStateful(c) {
		return planClear, nil
	}
	switch {
	case r.Stale == nil && r.Missed != nil:
		return 0, fmt.Errorf("ready %s: %w: it lacks data (%s); sttcp server promote %[1]s makes it primary with the data "+
			"that it has", c.Name, ErrNotReady, r.Missed.Reason)
	case r.Stale == nil && !c.Copied:
		return planTrust, nil
	case !g.IsWorking(c.Target):
		return 0, fmt.Errorf("ready %s: %w", c.Name, errCheckFails)
	}
	if p, hasLoss := g.lossProblem(g.statefulIndexes[0]); hasLoss && !c.Copied {
		return 0, fmt.Errorf("ready %s: %w: %s. To fix it: %s", c.Name, ErrNotReady, p.Reason, p.Help)
	}
	if freeze := g.toFreeze(None); freeze != "" {
		return 0, fmt.Errorf("ready %s: %w: it lacks data. Run %s, copy the primary's data to %[1]s, "+
			"and run this command with --copied, which ends the freeze",
			c.Name, ErrNotReady, freeze)
	}
	if !c.Copied {
		return 0, fmt.Errorf("ready %s: %w: it lacks data. If you have copied the primary's data to it since the freeze was complete, "+
			"state that with --copied", c.Name, ErrNotReady)
	}
	switch {
	case r.Stale != nil:
		return planReturn, nil
	case !g.replaceable(c.Target):
		return 0, fmt.Errorf("ready %s: %w: the primary does not work. To go on with the data of %[1]s, use --yes instead of --copied",
			c.Name, ErrNotReady)
	}
	return planDropLegs, nil
}

// planDiscard gives up a diverged server only while the source of its copy can replace it.
func (g *Group) planDiscard(c Operation) (plan, error) {
	switch {
	case !g.stateful, g.decided.Servers[c.Target].Diverged == nil:
		return 0, fmt.Errorf("discard %s: %w: it is not diverged", c.Name, ErrNotReady)
	case g.CopySource(g.statefulIndexes[0], c.Target) == None:
		return 0, fmt.Errorf("discard %s: %w", c.Name, ErrLastServer)
	}
	return planDropLegs, nil
}

// hasCopy reports whether a command's --copied applies to the stateless service v. If the command also covers stateful
// services, the operator may have copied only their data, so v counts only if it is frozen too.
func (g *Group) hasCopy(c Operation, v int) bool {
	return c.Copied && (g.Frozen(v) || !g.concernsStateful(c))
}

// IsWorking reports whether a server has passed its last check for all stateful services.
func (g *Group) IsWorking(server int) bool { return g.worksSince(server, time.Time{}) }

// IsDown reports whether a server fails its health checks for a service, even if its State is stale, drained or in
// maintenance.
func (g *Group) IsDown(service, server int) bool {
	return g.programDecisions(service, server).Down != ""
}

// toFreeze returns the command lines that would freeze the stateful services which are not frozen yet, or "". It leaves out
// the service with the index except, which may be None.
func (g *Group) toFreeze(except int) string {
	var all []string
	for v := range g.statefulServices() {
		if v != except && !g.Frozen(v) {
			all = append(all, "sttcp service freeze "+g.catalog[v].Name)
		}
	}
	return strings.Join(all, "; ")
}

// planPromote permits a promotion only if the primary does not work, or may have lost data.
func (g *Group) planPromote(c Operation) (plan, error) {
	hasLoss := slices.ContainsFunc(g.statefulIndexes, func(v int) bool { return g.serverWithLoss(v) != None })
	primaryWorks := g.activeServer() != None && g.whyUnreliable(g.primary()) == nil && g.IsWorking(g.primary())
	switch {
	case !g.stateful, primaryWorks && !hasLoss:
		return 0, fmt.Errorf("promote %s: %w: the primary works; use sttcp server ready", c.Name, ErrNotReady)
	case !g.IsWorking(c.Target):
		return 0, fmt.Errorf("promote %s: %w", c.Name, errCheckFails)
	}
	return planPromote, nil
}

// Cost returns the consequences that a command would have now, in sentences. It changes nothing, and returns
// the same errors as Do, except ErrUnconfirmed.
func (g *Group) Cost(c Operation, loads [][]Load) ([]string, error) {
	p, err := g.plan(c)
	if err != nil {
		return nil, err
	}
	switch p {
	case planThaw:
		isCopyDue := slices.ContainsFunc(g.allServers(), func(i int) bool { return g.needsCopy(c.Target, i) })
		if !g.catalog[c.Target].Config.Stateful && !isCopyDue {
			return nil, nil
		}
		return []string{"Data that was copied during the freeze will be out of date. Use sttcp server ready --copied instead, " +
			"which ends the freeze."}, nil
	case planFreeze:
		open := 0
		name := g.catalog[c.Target].Name
		for _, l := range loads[c.Target] {
			open = max(open, l.Legs+l.Without)
		}
		cost := []string{fmt.Sprintf("%d clients of service %s wait until sttcp service thaw %[2]s; some may give up.", open, name)}
		if g.catalog[c.Target].Config.IsFTP() {
			cost[0] = fmt.Sprintf("New writes to service %s wait until the freeze ends; logins and downloads go on.", name)
		}
		if c.Limit > 0 {
			cost = append(cost, fmt.Sprintf("The freeze ends by itself after %v.", c.Limit))
		}
		if others := g.toFreeze(c.Target); others != "" && g.catalog[c.Target].Config.Stateful {
			cost = append(cost, "Other stateful services on these servers are not frozen. Before you copy data, also run "+others+".")
		}
		return cost, nil
	}
	name := c.Name
	data := g.sum(c.Target, loads)
	switch p {
	case planLeave:
		return append([]string{
			fmt.Sprintf("Server %s will be stale: it gets no more data, and needs a copy of the data to return.", name),
			"Until it returns, no other server can take over.",
		}, g.statelessCost(c, loads)...), nil
	case planPromote:
		return []string{
			fmt.Sprintf("Server %s lacks data: %s. Data that only other servers have will be lost.", name, g.whyLacksData(c.Target)),
			fmt.Sprintf("All other servers will be stale. %d connections are closed.", data.Without),
		}, nil
	case planReturn:
		return g.returnCost(c, loads), nil
	case planTrust:
		return []string{
			fmt.Sprintf("Server %s may become primary, although its responses differed (%s).",
				name, g.decided.Servers[c.Target].Diverged.Reason),
			"Compare the data first: if they differ, acknowledged writes will be lost. This ends a freeze.",
		}, nil
	case planAdminState:
		return g.statelessCost(c, loads), nil
	case planClear:
		return g.copyCost(c), nil
	}
	return nil, nil
}

// copyCost returns the consequences of acceptCopies.
func (g *Group) copyCost(c Operation) (cost []string) {
	for _, s := range g.concerned(c) {
		switch v := s.Index; {
		case !g.hasCopy(c, v), g.decided.whyStale(v, c.Target) == nil:
		case !g.Frozen(v):
			cost = append(cost, fmt.Sprintf("Service %s is not frozen: if a client has written since the copy began, %s may lack that write.",
				s.Name, c.Name))
		case !g.thawsWithReturn(v):
			cost = append(cost, fmt.Sprintf("The freeze of service %s ends.", s.Name))
		}
	}
	return cost
}

// statelessCost returns the consequences of drain or maint for each stateless service that it concerns. Which connections
// survive a maint is not known here.
func (g *Group) statelessCost(c Operation, loads [][]Load) (cost []string) {
	for _, s := range g.concerned(c) {
		l := loads[s.Index][c.Target]
		switch does := s.Config.Does(); {
		case does.WritesTo == configs.AllServers:
			continue
		case c.Action == DrainServer && (does.MovesOnDrain || does.WritesTo == configs.TwoServers):
			cost = append(cost, fmt.Sprintf("Service %s: %s gets no new connections; %d open ones leave it if they can.",
				s.Name, s.Servers[c.Target].Name, l.Legs))
		case c.Action == DrainServer:
			cost = append(cost, fmt.Sprintf("Service %s: %s gets no new connections; %d continue until they end.",
				s.Name, s.Servers[c.Target].Name, l.Legs))
		}
		if !slices.ContainsFunc(g.allServers(), func(o int) bool { return o != c.Target && g.serves(s.Index, o) }) {
			cost = append(cost, fmt.Sprintf("Service %s has no other server that is up: new clients are refused.", s.Name))
		}
	}
	return cost
}

// whyLacksData returns the reason why server i may lack data.
func (g *Group) whyLacksData(i int) string {
	if lost := cmp.Or(g.decided.Servers[i].Stale, g.decided.Servers[i].Missed, g.Loss(g.statefulIndexes[0], i)); lost != nil {
		return lost.Reason
	}
	return "it may not have everything that the primary has"
}
