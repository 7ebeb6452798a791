package controller

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/servers"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// group contains services that have the same servers. It steps the state machine that decides about these servers, and hands each
// effect to the part that carries it out. The functions of this file run in the loop, except for postResult.
type group struct {
	catalog   catalog.Group
	services  serviceList // in the same order
	authority authority
	events    *events
	loop      *loop
	plane     kernel
	source    inventory.Source
	log       *slog.Logger

	ledger       *ledger
	bulletin     *bulletin // shared with the other groups of the shard
	steering     *steering
	publishers   []*publisher     // by service
	former       []*formerServers // by service
	surroundings *surroundings
	breaks       *keptBreaks
	counter      *counter
	states       *stateLog
	primaries    *primaryLog // shared with all groups

	// The loop owns these fields.
	machine      *servers.Group             // see machine.go
	firstEffects []servers.Effect           // effects of servers.New, which Intercept carries out
	expiry       time.Time                  // see republishAt
	lastReturn   <-chan inventory.Remainder // see startReturn; nil if no server has returned
	seenAt       time.Time                  // see servers.Start; zero: a gateway has been active all along
}

// step passes an event to the group, unless another gateway decides about it, and carries out the effects.
func (g *group) step(event servers.Event) {
	if g.authority.isPassive() {
		g.breaks.keep(g.machine, event)
		return
	}
	health, isHealth := event.(servers.Health)
	if isHealth && len(g.surroundings.known.Unheard) > 0 { // only then does a server's health matter for the surroundings
		g.surroundings.update()
	}
	effects := g.machine.Step(time.Now(), event)
	if isHealth && len(effects) == 0 { // it has told the other services nothing
		g.publishService(health.Service)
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
	errs = append(errs, g.steering.recheck()) // last, because it takes a command for each busy connection
	if err := errors.Join(errs...); err != nil {
		g.log.Error("failed to change the data plane's servers", "error", err)
	}
	g.surroundings.shareMarks(g.machine)
}

// apply carries out an effect. If it takes time, apply only starts the work.
func (g *group) apply(effect servers.Effect) error {
	switch e := effect.(type) {
	case servers.Use:
		return g.steering.setServer(g.services[e.Service], e.Server, e.State)
	case servers.Activate:
		return g.steering.activate(g.services[e.Service], e.Server)
	case servers.Refuse:
		g.steering.refuse(g.services[e.Service], e.On)
	case servers.Freeze:
		g.steering.freeze(g.services[e.Service], e.On)
	case servers.Gate:
		g.steering.setGate(g.services[e.Service], e.Open, g.machine)
		if e.Open { // a hidden restart would explain the difference
			g.services[e.Service].challengeAll()
		}
	case servers.ConfirmClose:
		return g.steering.confirmClose(g.services[e.Service], e.Conn, e.Server)
	case servers.ClearMissed:
		g.steering.plane.ClearMissed(g.services[e.Service].serverID(e.Server))
	case servers.Doubt:
		g.steering.doubt(g.services[e.Service], e.Server)
		g.services[e.Service].health.Watch(e.Server).Challenge()
	case servers.Probe:
		g.startProbe(e)
	case servers.Write:
		g.ledger.newest = e.Decisions
		g.bulletin.publish()
		g.ledger.file.writeSoon()
	case servers.Check:
		time.AfterFunc(e.After, func() { g.services[e.Service].health.CheckNow(e.Server) })
	case servers.CheckProgram:
		g.services[e.Service].health.CheckProgram(e.Server)
	case servers.Wake:
		time.AfterFunc(time.Until(e.At), func() { g.events.report(servers.Woken{}) })
	case servers.FreezeExpired:
		g.log.Warn("a freeze has reached its time limit, so the clients continue", "service", g.catalog[e.Service].Name)
	case servers.Count:
		g.startCount(e)
	case servers.Close:
		g.loop.start(g.newSweep(e.Server).afterPromotion)
	case servers.Join:
		g.lastReturn = g.startReturn(e.Server)
	case servers.StateChanged:
		g.states.note(g.catalog[e.Service], e.Server, e.To, e.Reason)
	case servers.PrimaryChanged:
		g.primaries.note(g.catalog, e)
	case servers.WritesInterrupted:
		g.log.Warn("a crash or takeover may have interrupted a write, so only one server stays in use",
			"service", g.catalog[e.Service].Name, "server", g.catalog.ServerName(e.Kept))
	case servers.LossAccepted:
		g.log.Error("data may be lost: no other server has it either", "server", g.catalog.ServerName(e.Server), "reason", e.Reason)
	}
	return nil
}

// noteStored carries out the decisions that were waiting for this version to become durable.
func (g *group) noteStored(stored version) {
	if g.authority.isPassive() { // the voters have not got it
		return
	}
	g.ledger.noteStored(stored)
	if stored.machine == g.machine {
		g.step(servers.Stored{Number: stored.number})
		for _, former := range g.former {
			former.evict(g.machine)
		}
	}
}

// publish publishes the state of the group's services, and passes it to the joiner and the workers. Call it only after the
// data plane has been updated.
func (g *group) publish() {
	for _, s := range g.services {
		g.publishService(s.Index)
	}
}

func (g *group) publishService(index int) {
	now := g.publishers[index].publish(g.machine)
	if until := now.Redundancy.Until; !until.IsZero() {
		g.republishAt(until)
	}
}

// republishAt schedules a publication of the state for a time at which the state changes without an event. It does nothing if
// an earlier publication is already scheduled.
func (g *group) republishAt(at time.Time) {
	if time.Now().Before(g.expiry) && !g.expiry.After(at) {
		return
	}
	g.expiry = at
	time.AfterFunc(time.Until(at), func() { g.loop.post(g.publish) })
}

// postResult is like events.report, for the result of work that a state machine has requested. The loop drops the result if that
// machine has been replaced meanwhile, because the new machine would misread the IDs in the result.
func (g *group) postResult(requester *servers.Group, result servers.Event) {
	g.loop.post(func() {
		if g.machine == requester {
			g.step(result)
		}
	})
}

// startCount carries out the effect servers.Count. It runs in the loop; another goroutine counts.
func (g *group) startCount(count servers.Count) {
	requester := g.machine
	counting := g.counter.tallyFor(count.ID)
	g.loop.start(func(ctx context.Context) {
		if wait.Sleep(ctx, count.After) {
			g.postResult(requester, servers.Counted{ID: count.ID, Loads: g.counter.loads(g.plane.Census, counting)})
		}
	})
}

// startProbe carries out the effect servers.Probe. It runs in the loop; another goroutine waits for the answers.
func (g *group) startProbe(probe servers.Probe) {
	requester := g.machine
	g.loop.start(func(ctx context.Context) {
		ctx, cancel := wait.WithRunningTimeout(ctx, probeTimeout)
		defer cancel()
		s := g.services[probe.Service]
		answer := legProbe{s.Service, g.plane}.awaitAnswer(ctx, probe, s.health)
		g.postResult(requester, servers.Probed{Probe: probe, Answer: answer})
	})
}

// startReturn starts the sweep for a stale server's return, and returns the value of ops.Result.Returned. It runs in the loop.
func (g *group) startReturn(server int) <-chan inventory.Remainder {
	returned := make(chan inventory.Remainder, 1)
	requester := g.machine
	goesOn := func() (holds bool) {
		_ = g.loop.call(func() error { // after Close it does not hold
			isLatest := g.lastReturn == returned && g.machine == requester
			holds = isLatest && requester.Returning() == server && !g.authority.isPassive()
			return nil
		})
		return holds
	}
	w := g.newSweep(server)
	g.loop.start(func(ctx context.Context) {
		w.duringReturn(ctx, goesOn)
		returned <- w.closed
	})
	return returned
}

func (g *group) newSweep(server int) *sweep {
	return &sweep{
		services: g.services, loop: g.loop, plane: g.plane, source: g.source, log: g.log,
		name: g.catalog.ServerName(server), server: server, began: time.Now(), wasClosed: map[conn.ID]bool{},
	}
}
