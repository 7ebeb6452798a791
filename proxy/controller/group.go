package controller

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"time"

	"sttcp/proxy/operator/survey"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
)

// group contains services that have the same servers. The functions of this file carry out the decisions of
// servers.Group about these servers, and publish them. They run in the loop, except for report and postResult.
type group struct {
	c          *Controller
	catalog    catalog.Group
	services   []*service // in the same order
	firstShard *Shard     // of the first service, and in a cluster of all

	// The loop owns the other fields.
	machine      *servers.Group          // replaced when the decisions of another gateway arrive
	firstEffects []servers.Effect        // effects of servers.New, which Intercept carries out
	newest       servers.Decisions       // they may not be on disk yet
	rechecks     []uint16                // see recheckLater
	counting     *tally                  // of the machine's latest count, or nil
	expiry       time.Time               // see republishAt
	lastReturn   <-chan survey.Remainder // see startReturn; nil if no server has returned
	unstored     version                 // has the last command; zero when it is stored

	marked       map[netip.Addr]*servers.Note // see noteMarks
	surroundings servers.Surroundings         // as the machine has them
	breaks       []keptBreak                  // see keepBreak
	seenAt       time.Time                    // see servers.Start; zero: a gateway has been active all along
}

// version identifies a set of decisions. Each state machine numbers its own decisions, and a group's machine can be replaced.
type version struct {
	machine *servers.Group
	number  uint64
}

// noteStored carries out the decisions that were waiting for this version to become durable.
func (g *group) noteStored(stored version) {
	if g.isPassive() { // the voters have not got it
		return
	}
	if stored.machine == g.unstored.machine && stored.number >= g.unstored.number {
		g.unstored = version{}
	}
	if stored.machine == g.machine {
		g.step(servers.Stored{Number: stored.number})
		g.evictFormer()
	}
}

// start returns what servers.New must know about the running data plane.
func (g *group) start() servers.Start {
	plane := g.c.datapath
	st := servers.Start{Plane: plane.Table(), Active: servers.None, SeenAt: cmp.Or(g.seenAt, time.Now())}
	for _, s := range g.catalog.Stateful() {
		if i := s.Find(plane.Active(s.ID)); i >= 0 {
			st.Active = i
		}
	}
	return st
}

// report sends an event to the group. It does not wait for the effects.
func (g *group) report(event servers.Event) { g.c.loop.post(func() { g.step(event) }) }

// postResult is like report, for the result of work that a state machine has requested. The loop drops the result if that
// machine has been replaced meanwhile, because the new machine would misread the IDs in the result.
func (g *group) postResult(requester *servers.Group, result servers.Event) {
	g.c.loop.post(func() {
		if g.machine == requester {
			g.step(result)
		}
	})
}

// step passes an event to the group, unless another gateway decides about it, and carries out the effects.
func (g *group) step(event servers.Event) {
	if g.isPassive() {
		g.keepBreak(event)
		return
	}
	health, isHealth := event.(servers.Health)
	if isHealth && len(g.surroundings.Unheard) > 0 { // only then does a server's health matter for the surroundings
		g.updateSurroundings()
	}
	effects := g.machine.Step(time.Now(), event)
	if isHealth && len(effects) == 0 { // it has told the other services nothing
		g.services[health.Service].publish()
		return
	}
	g.carryOut(effects)
}

// carryOut carries out the effects of a step, one after the other, and then publishes the new state.
func (g *group) carryOut(effects []servers.Effect) {
	var errs []error
	for _, effect := range effects {
		errs = append(errs, g.apply(effect))
	}
	g.publish()
	for _, id := range g.rechecks { // last, because it takes a command for each busy connection
		errs = append(errs, g.c.datapath.Recheck(id))
	}
	g.rechecks = nil
	if err := errors.Join(errs...); err != nil {
		g.c.log.Error("failed to change the data plane's servers", "error", err)
	}
	g.shareMarks()
}

// recheckLater schedules a recheck of a service's connections for the end of the step. Without it, a connection that waits
// for a decision would notice the decision only at its next packet.
func (g *group) recheckLater(id uint16) {
	if !slices.Contains(g.rechecks, id) {
		g.rechecks = append(g.rechecks, id)
	}
}

// apply carries out an effect. If it takes time, apply only starts the work.
func (g *group) apply(effect servers.Effect) error {
	c := g.c
	switch e := effect.(type) {
	case servers.Use:
		return g.services[e.Service].setServer(e.Server, e.State)
	case servers.Activate:
		return g.services[e.Service].activate(e.Server)
	case servers.Freeze:
		g.services[e.Service].freeze(e.On)
	case servers.Gate:
		g.services[e.Service].setGate(e.Open)
		if e.Open { // a hidden restart would explain the difference
			g.services[e.Service].challengeAll()
		}
	case servers.ConfirmClose:
		return g.services[e.Service].confirmClose(e.Conn, e.Server)
	case servers.Doubt:
		g.services[e.Service].doubt(e.Server)
		g.services[e.Service].health.Challenge(e.Server)
	case servers.Probe:
		g.startProbe(e)
	case servers.Write:
		g.newest = e.Decisions
		g.firstShard.publishDecisions()
		c.archive.writeSoon()
	case servers.Check:
		time.AfterFunc(e.After, func() { g.services[e.Service].health.CheckNow(e.Server) })
	case servers.Wake:
		time.AfterFunc(time.Until(e.At), func() { g.report(servers.Woken{}) })
	case servers.FreezeExpired:
		c.log.Warn("a freeze has reached its time limit, so the clients continue", "service", g.catalog[e.Service].Name)
	case servers.Count:
		g.startCount(e)
	case servers.Close:
		c.loop.start(g.newSweep(e.Server).afterPromotion)
	case servers.Join:
		g.lastReturn = g.startReturn(e.Server)
	case servers.StateChanged:
		g.services[e.Service].logState(e.Server, e.To, e.Reason)
	case servers.PrimaryChanged:
		c.primaries.note(g, e)
	case servers.WritesInterrupted:
		c.log.Warn("a crash or takeover may have interrupted a write, so only one server stays in use",
			"service", g.catalog[e.Service].Name, "server", g.catalog.ServerName(e.Kept))
	case servers.LossAccepted:
		c.log.Error("data may be lost: no other server has it either", "server", g.catalog.ServerName(e.Server), "reason", e.Reason)
	}
	return nil
}

// publish publishes the state of the group's services, and passes it to the joiner and the workers. Call it only after the
// data plane has been updated.
func (g *group) publish() {
	for _, s := range g.services {
		s.publish()
	}
}

func (s *service) publish() {
	now := s.current()
	if common := now.CommonOptions(); common.IsKnown() { // until then, the limit of the former daemon holds
		s.c.datapath.LimitOptions(s.ID, common)
	}
	s.published.Store(now)
	s.c.joiner.Follow(now)
	s.c.workers.follow(now)
	if until := now.Redundancy.Until; !until.IsZero() {
		s.group.republishAt(until)
	}
}

// republishAt schedules a publication of the state for a time at which the state changes without an event. It does nothing if
// an earlier publication is already scheduled.
func (g *group) republishAt(at time.Time) {
	if time.Now().Before(g.expiry) && !g.expiry.After(at) {
		return
	}
	g.expiry = at
	time.AfterFunc(time.Until(at), func() { g.c.loop.post(g.publish) })
}
