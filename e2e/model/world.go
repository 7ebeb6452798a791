//go:build cgo

package model

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/firewall"
)

// world is one run of a schedule.
type world struct {
	schedule
	mode           configs.Mode
	does           configs.ModeTraits
	now            int64
	queue          queue
	random         *rand.Rand
	way            int // leg0 or leg1: directly to this server; viaPlane
	plane          *plane
	second         *plane // gateway that takes over
	looking        timer  // makes the second gateway request the servers' numbers
	replication    replication
	keeper         controller
	attacker       attacker
	hostile        hostileClient
	manualFailover timer     // repeats the command of a manual failover
	operator       *operator // nil without a plan
	storeLoss      timer
	scripts        map[int]*script
	client         *client
	servers        [2]*server
	reused         []*[]byte
	last           [3][2]int64 // arrival time of the last packet on each link, from and to the gateway
	firewalls      [3]firewall.Conn
	free           []*packet
	facts          facts
	wait           wait
	gateWait       gateWait
	age            age
	sent           uint32 // see result
	outcome        string // see nameOutcome
	failure        error  // first violation
	trace          func(format string, args ...any)
	witness        func(c *coreConn, s *step, st *store, got *packet) // called before each step; for tests
	watch          func(p *plane)                                     // called after each step
	made           transitionSet                                      // the transitions of both gateways so far
}

const viaPlane = -1

func newWorld(s schedule, way int) *world {
	w := &world{schedule: s, now: 1, way: way, scripts: map[int]*script{}, random: rand.New(rand.NewPCG(s.seed, uint64(way+10)))}
	w.mode = s.config().Mode()
	w.does = configs.Modes[w.mode]
	if s.steeredFault != nil && way == viaPlane {
		w.after(s.steeredFault.at-w.now, w.carryOutStrike) // before all other events of that millisecond
	}
	w.client = newClient(w)
	w.servers = [2]*server{newServer(w, leg0), newServer(w, leg1)}
	if s.aging != nil {
		w.after(agingFrom, w.growOlder)
	}
	if way == viaPlane {
		w.plane = newPlane(w)
		w.keeper.start(w)
		w.attacker.start(w.plane)
		if s.hostility != nil {
			w.hostile.start(w)
		}
		if s.failoverAt > 0 {
			w.manualFailover.run = w.failOver
			w.set(&w.manualFailover, s.failoverAt)
		}
		if s.pressure.lostAt > 0 {
			w.storeLoss.run = w.plane.store.dropAll
			w.set(&w.storeLoss, s.pressure.lostAt)
		}
		if s.takeover.at > 0 {
			w.second = newPlane(w)
			w.replication.start(w)
			w.looking.run = w.recoverConn
			w.set(&w.looking, s.takeover.settled())
		}
		if s.plan != nil {
			w.operator = newOperator(w)
		}
		if s.plan != nil && s.plan.bridgeFault != nil {
			w.after(s.plan.bridgeFault.at-w.now, w.strikeBridge)
		}
		if s.plan != nil && w.second != nil {
			w.plane.joiner.planTakeover(w.second.joiner)
		}
	}
	return w
}

// clock returns the timestamp clock of an endpoint.
func (w *world) clock(node uint8) uint32 {
	return w.clocks[node] + w.age.ticks[node] + uint32(w.now*w.clockSpeed(node)/milliseconds)
}

// planeClock returns the data plane's clock at a time of the run. That clock often passes 2^32.
func (w *world) planeClock(at int64) s64 { return s64(int64(w.clocks[clientEnd]) + w.age.time + at) }

// timeOf is the reverse of planeClock.
func (w *world) timeOf(at s64) int64 { return int64(at - w.planeClock(0)) }

func (w *world) logf(format string, args ...any) {
	if w.trace != nil {
		w.trace(format, args...)
	}
}

// violated records the violation of a rule that holds for honest clients.
func (w *world) violated(format string, args ...any) {
	if !w.hostile.hasLied {
		w.breached(format, args...)
	}
}

// breached records the violation of a rule that holds for any client. The first violation ends the run.
func (w *world) breached(format string, args ...any) {
	err := fmt.Errorf(format, args...)
	w.logf("!!! %v", err)
	if w.failure == nil {
		w.failure = err
	}
}

// Limits of a run, in milliseconds.
const (
	longest   = 900_000
	aftermath = 100_000 // after the last connection; the servers' sockets must close in this time
)

// run runs the schedule to its end.
func (w *world) run() {
	defer func() {
		for _, b := range w.reused {
			memory := *b
			buffers.Put(&memory)
		}
	}()
	w.client.start()
	for w.failure == nil && len(w.queue.events) > 0 {
		e := w.queue.next()
		if e.at > longest || w.client.ended != 0 && (e.at > w.client.ended+aftermath || w.settled() && w.hostility == nil) {
			break
		}
		w.handle(e)
	}
	if w.client.ended == 0 && w.failure == nil {
		w.client.checkResponses()
		w.nameOutcome()
	}
}

// handle advances the time to an event, and carries it out.
func (w *world) handle(e event) {
	w.recordWait(e.at)
	if w.now = e.at; e.timer != nil {
		w.expire(e.timer, e.at)
	} else {
		w.arrive(e.packet)
	}
}

// settled reports whether both servers have closed their connections.
func (w *world) settled() bool {
	return !slices.ContainsFunc(w.servers[:], func(v *server) bool { return v.tcp.state != closed && v.tcp.state != timeWait })
}

// Network.

// unreachable reports whether packets from and to an end are lost.
func (w *world) unreachable(end uint8) bool {
	if w.away[end].has(w.now) {
		return true
	}
	if end == clientEnd {
		return false
	}
	f := w.faults[end]
	return (f.kind == cutOff || f.kind == reboots) && w.now >= f.at && w.now-f.at < f.lasts
}

func (w *world) newPacket() *packet {
	if n := len(w.free); n > 0 {
		p := w.free[n-1]
		w.free = w.free[:n-1]
		return p
	}
	return new(packet)
}

func (w *world) release(p *packet) {
	*p = packet{}
	w.free = append(w.free, p)
}

// send sends a segment of an endpoint to the gateway.
func (w *world) send(from uint8, s *segment, data []byte) {
	if from == clientEnd && w.hostile.silences(s) {
		return
	}
	p := w.newPacket()
	p.segment, p.data, p.from, p.to = *s, data, from, gatewayEnd
	if w.trace != nil && w.plane == nil {
		w.logf("%7d %s", w.now, w.describe(p))
	}
	w.travel(p, from, 0)
}

// travel sends a packet over the link between an end and the gateway.
func (w *world) travel(p *packet, end uint8, direction int) {
	if w.unreachable(end) || w.loss > 0 && w.lossy&(1<<end) != 0 && w.random.IntN(1000) < w.loss {
		w.recordLoss(p, end)
		if w.trace != nil {
			w.logf("%7d lost: %s", w.now, w.describe(p))
		}
		w.release(p)
		return
	}
	if !w.passesFirewall(p, end, direction) {
		w.logf("%7d filtered: %s", w.now, w.describe(p))
		w.recordFiltered(p)
		w.release(p)
		return
	}
	if w.double > 0 && w.random.IntN(1000) < w.double {
		again := w.newPacket()
		*again = *p
		w.queue.add(event{at: w.now + w.latency(end) + w.random.Int64N(50), packet: again})
	}
	at := w.now + w.latency(end) + int64(w.random.Uint32()&1)
	if w.reorder > 0 && w.random.IntN(1000) < w.reorder {
		at += w.random.Int64N(30)
		w.facts.lostPacket = true
	} else {
		at = max(at, w.last[end][direction])
		w.last[end][direction] = at
	}
	w.queue.add(event{at: at, packet: p})
}

// recordSent adds a segment of a gateway to the checksum of the run (FNV-1a over its numbers).
func (w *world) recordSent(p *packet) {
	for _, number := range [...]uint32{
		uint32(w.now), uint32(p.to), p.seq, p.ack, p.length, p.tsval, p.tsecr, uint32(p.window), uint32(p.flags), uint32(p.sacks),
	} {
		w.sent = (w.sent ^ number) * 16777619
	}
}

// recordLoss records that the network has lost a packet. A packet that is lost because of its own server's fault does not
// count.
func (w *world) recordLoss(p *packet, end uint8) {
	if w.away[end].has(w.now) || !w.unreachable(end) {
		w.facts.lostPacket = true
		w.recordLostPacket(p)
	}
}

func (w *world) arrive(p *packet) {
	link := p.from
	if p.to != gatewayEnd {
		link = p.to
	}
	switch {
	case w.unreachable(link):
		w.recordLoss(p, link)
	case p.to == clientEnd:
		w.hostile.hear(&p.segment)
		w.client.receive(p)
	case p.to != gatewayEnd:
		w.servers[p.to].receive(p)
	case w.plane != nil:
		if g := w.gateway(p.from); g != nil {
			g.packet(p)
		} else if w.firewalled&(1<<p.from) != 0 || w.habits[p.from].hasSilentPorts { // no probe can fetch a RST again
			w.recordLostPacket(p)
		}
	default:
		w.forward(p)
		return
	}
	w.release(p)
}

// forward acts as a router instead of the data plane.
func (w *world) forward(p *packet) {
	p.to = clientEnd
	if p.from == clientEnd {
		p.to = uint8(w.way)
	}
	w.travel(p, p.to, 1)
}

func (w *world) describe(p *packet) string {
	names := [...]string{"s0", "s1", "client", "daemon", "plane"}
	text := names[p.from] + " > " + names[p.to] + ": "
	if p.forged {
		text = "forged " + text
	}
	switch {
	case p.from == clientEnd:
		return text + p.segment.describe(w.client.tcp.iss, w.client.tcp.in.first-1)
	case p.to == clientEnd:
		return text + p.segment.describe(w.client.tcp.in.first-1, w.client.tcp.iss)
	case p.from <= leg1:
		t := w.servers[p.from].tcp
		return text + p.segment.describe(t.iss, t.in.first-1)
	}
	t := w.servers[p.to].tcp
	return text + p.segment.describe(t.in.first-1, t.iss)
}
