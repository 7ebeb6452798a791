//go:build cgo

package model

import (
	"math/rand/v2"
	"slices"

	"sttcp/configs"
	"sttcp/proxy/types/conn"
)

// The other schedules last minutes, and carry kilobytes. In the schedules of this file, days and gigabytes pass while the
// connection rests between two exchanges. Most faults strike afterwards.

// Times, in milliseconds.
const (
	minute = 60_000
	day    = 24 * 60 * minute

	agingFrom, agingUntil = 2000, 5000 // the part of a run in which the connection ages
	agingEvery            = 20         // between two attempts to let time pass
	restFor               = 6000       // the client's pause around that part
)

// The speeds of a timestamp clock, in ticks per million ms.
const (
	milliseconds = 1_000_000
	microseconds = 1000 * milliseconds
	drift        = 100 // of a clock without NTP
)

// aging describes how a connection gets old.
type aging struct {
	steps        []int64  // the time that passes at each step, in ms
	speeds       [3]int64 // of each end's timestamps during these steps
	probesLegs   bool     // after each step, the daemon probes the idle legs
	probesClient bool     // and the client

	requests, responses uint64 // the lengths that the streams reach; 0: no gigabytes pass
}

// age is what has passed in a run.
type age struct {
	steps    int
	time     int64     // ms
	ticks    [3]uint32 // of each end's timestamps
	requests uint32    // bytes, modulo 4 GiB
	hasBytes bool      // the gigabytes have passed
}

// newAgeSchedule returns a schedule of another family whose connection gets old.
func newAgeSchedule(seed uint64) schedule {
	r := rand.New(rand.NewPCG(seed, 9))
	s := oneOf(r, newSchedule, newSchedule, newJointFailureSchedule, newJoinSchedule, newResumeSchedule)(r.Uint64())
	s.connections, s.aging = 1, &aging{}
	s.exchanges[min(r.IntN(3), 1, len(s.exchanges)-1)].pause = restFor + oneOf[int64](r, 0, 0, 3000, 40_000)
	agesFirst := r.IntN(4) != 0
	if agesFirst {
		s.delayFaults(agingUntil + 500)
	}
	s.planDays(r, agesFirst)
	hasPlainBytes := s.plan == nil && s.boundary != configs.BoundaryHTTP && !s.differs()
	if hasPlainBytes && r.IntN(2) == 0 {
		s.planGigabytes(r)
	}
	return s
}

// delayFaults lets each fault of a server or gateway, and the client's abort, come later.
func (s *schedule) delayFaults(by int64) {
	for l := range s.faults {
		if s.faults[l].kind != healthy {
			s.faults[l].at += by
		}
	}
	if s.takeover.at > 0 {
		s.takeover.at += by
		for end := range s.takeover.routes {
			s.takeover.routes[end] += by
		}
	}
	if s.plan != nil && len(s.plan.outages) > 0 {
		s.plan.outages[0].after += by
	}
	s.abortAt += by
}

// planDays chooses how much time passes. Without probes, the gateway is silent as if no daemon ran.
func (s *schedule) planDays(r *rand.Rand, agesFirst bool) {
	a := s.aging
	total := oneOf[int64](r, 25*day, 60*day, 500*day, r.Int64N(100*day))
	a.speeds = [3]int64{milliseconds, milliseconds, milliseconds}
	if r.IntN(4) == 0 {
		total = oneOf[int64](r, 36*minute, r.Int64N(300*minute))
		servers := oneOf[int64](r, milliseconds, microseconds, microseconds)
		a.speeds = [3]int64{servers, servers, oneOf[int64](r, milliseconds, microseconds)}
	}
	a.probesLegs = r.IntN(3) != 0
	if !a.probesLegs {
		a.steps = []int64{total}
		return
	}
	a.probesClient = r.IntN(2) == 0
	count := max(10, total/(20*day))
	a.steps = slices.Repeat([]int64{total / count}, int(count))
	eachProbeIsAnswered := agesFirst && s.loss+s.reorder == 0 && s.away == [3]span{} && s.daemonAway == span{}
	if eachProbeIsAnswered { // a real daemon probes so often that the drift between two probes does not matter
		a.speeds[r.IntN(2)] += oneOf[int64](r, -drift, drift)
	}
}

// planGigabytes lets the streams reach 2 or 4 GiB, give or take a byte: at once, or with the next exchange.
func (s *schedule) planGigabytes(r *rand.Rand) {
	next := s.exchanges[min(1, len(s.exchanges)-1)]
	length := func(ofNext int) uint64 {
		return oneOf[uint64](r, 1<<31, 3<<30, 1<<32, 1<<32) - 2 + r.Uint64N(5) - oneOf(r, 0, uint64(ofNext))
	}
	direction := r.IntN(3)
	if direction != 0 {
		s.aging.requests = length(next.request)
	}
	if direction != 1 {
		s.aging.responses = length(next.response)
	}
	s.capacity, s.shift = [3]int{maxFlight, maxFlight, maxFlight}, [3]uint8{7, 7, 7} // so that few segments carry the gigabytes
	s.attacks, s.firewalled, s.pressure = 0, 0, storePressure{}
}

// growOlder takes the next step of the aging when the connection rests.
func (w *world) growOlder() {
	a := w.aging
	if w.now > agingUntil || w.age.steps == len(a.steps) {
		return
	}
	w.after(agingEvery, w.growOlder)
	if !w.rests() {
		return
	}
	if w.age.steps == 0 && w.canPassGigabytes() {
		w.serving().passGigabytes()
	}
	w.passTime(a.steps[w.age.steps])
	w.age.steps++
	if w.plane == nil || w.isDaemonAway() || !a.probesLegs {
		return
	}
	p := w.serving()
	p.probeIdleLeg(uint8(p.conn.primary))
	w.after(agingEvery/2, func() { p.probeIdleLeg(uint8(p.conn.primary ^ 1)) })
	if a.probesClient && !w.unreachable(clientEnd) {
		p.command(commandKeepAlive, 0)
	}
}

// rests reports whether nothing is in flight, and nobody waits for anything but the client's next request.
func (w *world) rests() bool {
	hasPacket := slices.ContainsFunc(w.queue.events, func(e event) bool { return e.packet != nil })
	awaitsRequest := w.client.state == open && w.client.thinking.due > agingUntil && w.client.message > w.client.asked
	if hasPacket || !awaitsRequest || !w.client.tcp.rests() || !w.servers[leg0].rests() || !w.servers[leg1].rests() {
		return false
	}
	if w.plane == nil {
		return true
	}
	c := &w.serving().conn
	isTakeoverDue := w.second != nil && w.now >= w.takeover.at
	hasTakenOver := isTakeoverDue && w.stopped() && w.second.knows() && w.second.served
	isTakingOver := isTakeoverDue && !hasTakenOver
	return phaseOf(c) == conn.PhaseServing && c.waits == 0 && !isJoining(c) && !isTakingOver && w.replication.isApplied()
}

func (t *tcp) rests() bool { return t.retransmit.due == 0 && t.ack.due == 0 && t.unread() == 0 }

// passTime advances all clocks. The timers of the run stay as they are.
func (w *world) passTime(ms int64) {
	w.logf("%7d %d minutes pass", w.now, ms/minute)
	w.age.time += ms
	for end, t := range []*tcp{w.servers[leg0].tcp, w.servers[leg1].tcp, w.client.tcp} {
		speed := w.aging.speeds[end]
		w.age.ticks[end] += uint32(ms*(speed/milliseconds) + ms*(speed%milliseconds)/milliseconds)
		t.challenge -= ms
	}
}

// timestampLife returns for how long an endpoint compares timestamps with its peer's last timestamp, in ms: 24 days (RFC 7323,
// 5.5), or half the range of a clock in microseconds (TCP_PAWS_WRAP in Linux).
func (w *world) timestampLife() int64 {
	if w.aging != nil && slices.Max(w.aging.speeds[:]) > 2*milliseconds {
		return 2_147_000
	}
	return 24 * day
}

// probeIdleLeg probes a leg, like idleProbe in proxy/dataplane/datapath.
func (p *plane) probeIdleLeg(l uint8) {
	if phaseOf(&p.conn) == conn.PhaseServing && hasLeg(&p.conn, l) && !hasClosed(&p.conn, l) {
		p.command(commandProbeLeg, l)
	}
}

// canPassGigabytes reports whether the gateway's servers work, and have sent all that the client has.
func (w *world) canPassGigabytes() bool {
	if w.plane == nil || w.aging.requests+w.aging.responses == 0 || w.frozen.has(w.now) {
		return false
	}
	p := w.serving()
	c := &p.conn
	for l, v := range w.servers {
		isLevel := c.leg[l].snd_nxt == c.sent.end && c.leg[l].rcv_nxt == c.client.snd_nxt && v.tcp.state == open && !v.fin
		works := v.healthy() && w.keeper.modes[l] == conn.ServerUp && p.holds(uint8(l))
		if hasLeg(c, uint8(l)) && !(isLevel && works) {
			return false
		}
	}
	hasTwoLegs := hasLeg(c, leg0) && hasLeg(c, leg1)
	isEstimated := conn.TakeoverState(c.takeover) == conn.TakeoverEstimated
	return !isEstimated && !isUnconfirmed(c) && (isProtected(c) || !hasTwoLegs) && !entryOf(c).Differs() && !w.isDaemonAway()
}

// passGigabytes runs an upload and a download through the core, in huge segments without payload. The endpoints only advance
// their numbers.
func (p *plane) passGigabytes() {
	const segmentSize = 2 << 20
	w, client := p.world, p.world.client.tcp
	var servers []*tcp
	for _, v := range w.servers {
		if hasLeg(&p.conn, v.node) {
			servers = append(servers, v.tcp)
		}
	}
	transfer := func(senders, receivers []*tcp, left int64) {
		for ; left > 0; left -= segmentSize {
			length := uint32(min(left, segmentSize))
			for _, t := range senders {
				p.receiveWithoutPayload(t, length)
				t.skipSent(length)
			}
			for _, t := range receivers {
				t.skipReceived(length)
				p.receiveWithoutPayload(t, 0)
			}
		}
	}
	w.logf("%7d gigabytes pass", w.now)
	transfer(servers, []*tcp{client}, 1) // the client's acknowledgement shows its whole window
	transfer([]*tcp{client}, servers, 1)
	first := client.iss
	transfer([]*tcp{client}, servers, int64(w.aging.requests)-int64(len(client.out))-1)
	transfer(servers, []*tcp{client}, int64(w.aging.responses)-int64(len(client.in.inOrder()))-1)
	w.age.requests, w.age.hasBytes = client.iss-first+1, true
	p.store = store{}
}

// receiveWithoutPayload runs the step for an endpoint's next segment, as if both servers' bytes were zeros.
func (p *plane) receiveWithoutPayload(t *tcp, length uint32) {
	w, s := p.world, &p.step
	in := packet{from: t.node, seq: t.nxt, ack: t.rcv(), length: length, flags: flagACK}
	in.window = uint16(t.newWindow() >> t.shift)
	p.prepare(&in, originWire)
	s.policy.gate_window = maxFlight
	runEqualStep(&p.conn, s)
	if s.effects.drop != 0 && s.found.accepted == 0 || s.effects.lost != [2]u8{} {
		w.violated("gigabytes: the data plane refuses a segment of end %d, or drops a leg %v", t.node, s.effects.lost)
	}
	s.effects.copy, p.store.context = seqRange{}, nil
	p.daemon.recordEffects(&in)
	if p == w.plane {
		w.replication.recordStep()
		w.replication.flush()
	}
}

// skipSent renumbers an endpoint as if it had sent so many more bytes at the beginning.
func (t *tcp) skipSent(n uint32) {
	for _, number := range []*uint32{&t.iss, &t.una, &t.nxt, &t.recovery, &t.repeated} {
		*number += n
	}
}

// skipReceived is skipSent for the peer's bytes.
func (t *tcp) skipReceived(n uint32) {
	for _, number := range []*uint32{&t.in.first, &t.in.next, &t.edge, &t.offered, &t.wup, &t.windowSeq} {
		*number += n
	}
	t.edge = t.rcv() + t.newWindow()
	t.offered = conn.Later(t.offered, t.edge)
}

// clientISS returns the initial sequence number of the gateway's connection, as the endpoints have it after skipSent.
func (p *plane) clientISS() uint32 { return uint32(p.conn.client.iss) + p.world.age.requests }

// checkAge checks that the daemon does not take a connection with gigabytes for one that has only begun.
func (p *plane) checkAge() {
	w, e := p.world, entryOf(&p.conn)
	if !w.age.hasBytes || !phaseOf(&p.conn).IsOpen() || !p.knows() {
		return
	}
	if e.IsHalfOpen() {
		w.violated("gigabytes: the connection counts as half-open")
	}
	streamState := e.Progress()
	forgetsLeg := streamState.IsLegUnused && p.holds(uint8(p.conn.primary)) // see assume_nothing_received()
	if !streamState.IsSeqUnknown && (!streamState.HasAsked || forgetsLeg) {
		w.violated("gigabytes: the client seems to have sent nothing")
	}
}
