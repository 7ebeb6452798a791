//go:build cgo

package model

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"sttcp/configs"
	"sttcp/proxy/types/conn"
)

// A connection spends only milliseconds in most phases, so random faults seldom hit them. The phase schedules in this file are
// generated from all combinations of a mode, a phase and a fault.

// faultTarget is the part of the system that a fault strikes.
type faultTarget string

const (
	aServer       faultTarget = "a server"
	theClient     faultTarget = "the client"
	theDaemon     faultTarget = "the daemon"
	theGateway    faultTarget = "the gateway"
	theStore      faultTarget = "the store"
	theConnection faultTarget = "the connection"
)

// failureKind is a failure of any part of the system.
type failureKind struct {
	faultTarget faultTarget
	failure     failure
}

var mishaps = []failureKind{
	{aServer, dies},
	{aServer, aborts},
	{aServer, cutOff},
	{aServer, hangs},
	{theClient, dies},       // it closes its socket
	{theClient, aborts},     // it sends a RST
	{theDaemon, dies},       // it ends, and leaves a checkpoint
	{theDaemon, aborts},     // it crashes
	{theGateway, dies},      // it crashes, and the standby takes over
	{theStore, dies},        // it loses the connection's bytes
	{theConnection, aborts}, // an operator kills it
}

// cell is a combination of a mode, a phase and a fault.
type cell struct {
	mode  configs.Mode
	phase conn.Phase
	failureKind
}

func (c cell) String() string {
	return fmt.Sprintf("%v, %v, %s %v", c.mode, c.phase, c.faultTarget, c.failure)
}

// isPossible reports whether the model can let the fault strike in the phase.
func (c cell) isPossible() bool {
	if c.needsStatefulPlan() && slices.Contains([]faultTarget{aServer, theDaemon, theGateway}, c.faultTarget) {
		return false
	}
	switch c.faultTarget {
	case theClient:
		return !c.phase.IsFinal() // the client's socket has ended already
	case theGateway:
		return c.phase != conn.PhaseRecovering // the model has no third gateway
	}
	return true
}

// needsStatefulPlan reports whether only `server ready` leads to the cell. In such a plan the model's operator replaces package
// servers, and cannot decide about a failure that it has not planned. So the other stateful cells use schedules without a plan.
func (c cell) needsStatefulPlan() bool {
	return c.mode == configs.ModeStateful && c.phase == conn.PhaseHolding
}

// cells are all possible cells.
var cells = func() (possible []cell) {
	for _, mode := range planeModes() {
		for _, phase := range phasesOf(mode) {
			for _, m := range mishaps {
				if c := (cell{mode, phase, m}); c.isPossible() {
					possible = append(possible, c)
				}
			}
		}
	}
	return possible
}()

// steeredFault is the steered fault of a phase schedule.
type steeredFault struct {
	cell
	at, lasts int64 // ms
	ofBackup  bool  // if both servers work, the backup fails instead of the primary
}

// newPhaseSchedule returns a schedule in which a fault strikes while the connection is in a certain phase. Consecutive seeds go
// through all cells. If no rehearsal reaches the phase, the schedule has no strike, and TestPhases reports the cell.
func newPhaseSchedule(seed uint64) schedule {
	const rehearsals = 200
	r := rand.New(rand.NewPCG(seed, 8))
	k := steeredFault{cell: cells[seed%uint64(len(cells))], lasts: 100 + upTo(r, 8000), ofBackup: r.IntN(3) == 0}
	for range rehearsals {
		s := k.drawSchedule(r)
		s.leadTo(k.phase, r)
		s.planStrike(k, forever)
		if stays := s.stays(); len(stays) > 0 {
			stay := oneOf(r, stays...)
			s.planStrike(k, stay.from+upTo(r, stay.to-stay.from-1))
			return s
		}
	}
	return k.drawSchedule(r)
}

// drawSchedule draws schedules of the other families until it has one of the cell's mode. It removes all faults but those of the
// network, the store and a plan's first outage.
func (c cell) drawSchedule(r *rand.Rand) schedule {
	for range 10_000 {
		s := oneOf(r, newSchedule, newJoinSchedule, newResumeSchedule)(r.Uint64())
		isStatefulPlan, lacksOutage := s.stateful && s.plan != nil, s.plan != nil && len(s.plan.outages) == 0
		if s.config().Mode() != c.mode || isStatefulPlan != c.needsStatefulPlan() || lacksOutage {
			continue
		}
		s.faults, s.away, s.daemonAway, s.takeover, s.attacks = [2]fault{}, [3]span{}, span{}, takeover{}, 0
		s.firewalled = 0
		if s.plan != nil {
			s.spare = s.plan.hasOneLeg // as in the data plane, a refused SYN goes to the other server
			s.shortenPlan(r)
		}
		return s
	}
	panic(fmt.Sprintf("no family has schedules of the mode %v", c.mode))
}

// shortenPlan keeps only the first outage, and the requests for that time.
func (s *schedule) shortenPlan(r *rand.Rand) {
	s.plan.outages, s.exchanges = s.plan.outages[:1], nil
	if o := &s.plan.outages[0]; o.failure == reboots {
		o.failure = aborts // the operator must set a rebooted host's clock on time, but a strike may keep the operator busy
	}
	if s.config().Traits().RetriesReads {
		s.planRequests(r)
	} else {
		s.planDialogue(r)
	}
}

// leadTo makes it likely that the connection stays in a phase for a while.
func (s *schedule) leadTo(phase conn.Phase, r *rand.Rand) {
	at := 8 + upTo(r, s.shortest()+100)
	switch phase {
	case conn.PhaseRecovering:
		s.takeover = crashAt(at)
		if s.plan == nil && r.IntN(2) == 0 { // a slow standby distrusts its record
			s.standby.delay = 300
		}
	case conn.PhaseClosed:
		s.ending, s.abortAt = clientAborts, at/int64(s.connections) // each connection lasts that long
	case conn.PhaseHolding:
		s.plan.commandTakes = oneOf[int64](r, 3, 40)
	case conn.PhaseSplicing:
		s.delaySplice(r, at)
	}
}

// delaySplice arranges a change of the primary that cannot complete within its step.
func (s *schedule) delaySplice(r *rand.Rand, at int64) {
	if s.plan != nil && s.plan.hasOneLeg { // a gateway with peers must first probe a client that has been silent
		s.takeover = crashAt(forever)
		s.plan.outages[0].after = 1500 + r.Int64N(1000)
		first := &s.exchanges[0]
		first.pause, first.parts, first.every = 3000, 1, 0
		if s.config().Traits().RetriesReads { // an idle connection would be detached instead
			first.pause, first.parts, first.every = 0, 2, 2800
		}
		return
	}
	s.delay[s.primary], s.delay[s.primary^1] = 0, oneOf[int64](r, 30, 400) // the backup is behind
	if s.stateful {                                                        // the gate waits for the backup, but the client has yet to acknowledge masked text
		s.masked, s.exchanges[0].pause, s.away[clientEnd], at = true, 100, span{120, 2000}, 600
	}
	if s.plan == nil {
		s.faults[s.primary] = fault{oneOf(r, dies, aborts), at, forever}
	}
}

// planStrike sets the time of a strike. The schedule has its own fields for the faults of daemon and gateway.
func (s *schedule) planStrike(k steeredFault, at int64) {
	k.at, s.steeredFault = at, &k
	switch k.faultTarget {
	case theGateway:
		s.takeover = crashAt(at)
	case theDaemon:
		s.daemonAway = span{at, at + k.lasts}
		if s.plan != nil {
			s.plan.daemonCrashes = k.failure == aborts
		}
	}
}

// stays rehearses the schedule, and returns the periods in which its fault can strike.
func (s schedule) stays() (stays []span) {
	var couldStrike bool
	endedAt := s.rehearse(func(p *plane) {
		next, canStrike := p.world.now+1, p.world.canStrike() // a strike is the first event of its millisecond
		if canStrike && !couldStrike {
			stays = append(stays, span{from: next})
		} else if couldStrike && !canStrike {
			stays[len(stays)-1].to = next
		}
		couldStrike = canStrike
	})
	if couldStrike {
		stays[len(stays)-1].to = endedAt + 1
	}
	return slices.DeleteFunc(stays, func(stay span) bool { return stay.from == stay.to })
}

// canStrike reports whether the connection is in the strike's phase, and the victim has not failed already.
func (w *world) canStrike() bool {
	if phaseOf(&w.serving().conn) != w.steeredFault.phase {
		return false
	}
	switch w.steeredFault.faultTarget {
	case aServer:
		return w.serverToStrike() != nil
	case theClient:
		return !w.client.orphan
	}
	return true
}

// serverToStrike returns a server that has no fault yet, or nil.
func (w *world) serverToStrike() *server {
	preferred := uint8(w.serving().conn.primary)
	if w.steeredFault.ofBackup && w.mode != configs.ModeForward {
		preferred ^= 1
	}
	for _, l := range []uint8{preferred, preferred ^ 1} {
		if v := w.servers[l]; v.fault == (fault{}) {
			return v
		}
	}
	return nil
}

// carryOutStrike lets the victim fail, unless planStrike has arranged that.
func (w *world) carryOutStrike() {
	k := w.steeredFault
	if !w.canStrike() {
		return
	}
	w.logf("%7d strike: %v", w.now, k.cell)
	w.facts.hasStruck = true
	switch k.faultTarget {
	case aServer:
		if v := w.serverToStrike(); w.operator != nil {
			w.operator.interrupt(v.node, outage{cause: byFailure, failure: k.failure, lasts: k.lasts})
		} else {
			v.stop(k.failure, k.lasts)
		}
	case theClient:
		if k.failure == aborts {
			w.client.abort()
		}
		w.client.done("")
		if o := w.operator; o != nil && o.stopsClients() { // the plan ends with the client, but a freeze must not last for ever
			w.after(k.lasts, func() { o.endFreeze(); o.publish() })
		}
	case theStore:
		w.serving().store.dropAll()
	case theConnection:
		w.facts.wasKilled = true
		w.serving().command(commandKill, 0)
	}
}

// phaseLimits returns each limit of the families that drawSchedule uses, with its largest share in these families. A run can use
// only the limits of its own family; see world.limits.
func phaseLimits() (all []limit) {
	for _, l := range slices.Concat(limits, joinLimits, resumeLimits) {
		if i := slices.IndexFunc(all, func(known limit) bool { return known.name == l.name }); i >= 0 {
			all[i].share = max(all[i].share, l.share)
		} else {
			all = append(all, l)
		}
	}
	return all
}
