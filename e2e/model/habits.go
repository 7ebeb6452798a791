//go:build cgo

package model

import (
	"bytes"
	"cmp"
	"math/rand/v2"

	"sttcp/proxy/types/conn"
)

// In the other schedules, each endpoint behaves like Linux. In the schedules of this file, endpoints have the habits of other systems.

// habits says how an endpoint's TCP differs from that of Linux.
type habits struct {
	probesWithByte  bool  // a keep-alive has a meaningless byte, and a window probe has the next byte of data (Windows)
	clockSpeed      int64 // ticks of its timestamps per million ms; 0: as in Linux
	needsExactProbe bool  // of the empty segments with old numbers, it answers only a keep-alive (FreeRTOS)
	resetsAtCrash   bool  // a program's death causes a RST instead of a FIN (Windows)
	hasSilentPorts  bool  // it sends no RST for a closed port or an unknown connection (Windows's firewall)
}

// The speeds of slow clocks: RFC 7323, 5.4 permits one tick a second, and NetBSD has two.
const seconds, halfSeconds, centiseconds = milliseconds / 1000, milliseconds / 500, milliseconds / 10

func newHabits(r *rand.Rand) habits {
	return habits{
		probesWithByte: r.IntN(2) == 0, needsExactProbe: r.IntN(3) == 0, resetsAtCrash: r.IntN(3) == 0, hasSilentPorts: r.IntN(3) == 0,
		clockSpeed: oneOf[int64](r, 0, seconds, halfSeconds, centiseconds, microseconds),
	}
}

// newHabitSchedule returns a schedule of another family whose endpoints have habits.
func newHabitSchedule(seed uint64) schedule {
	r := rand.New(rand.NewPCG(seed, 118))
	s := oneOf(r, newSchedule, newDistantSchedule, newPauseSchedule, newJoinSchedule, newResumeSchedule)(r.Uint64())
	s.habits = [3]habits{newHabits(r), newHabits(r), newHabits(r)}
	if areAlike := r.IntN(4) != 0; areAlike {
		s.habits[leg1] = s.habits[leg0]
	}
	if losesWindowUpdate := s.pause.to > 0 && s.takeover.at > 0 && r.IntN(2) == 0; losesWindowUpdate {
		s.takeover = crashAt(s.pause.to - 100)
		if !s.stateful {
			s.legs = oneOf(r, s.legs, 1<<s.primary)
		}
	}
	if s.takeover.at > 0 { // a successor does not know a busy server's exact number; see docs/HOST.md
		s.habits[leg0].needsExactProbe, s.habits[leg1].needsExactProbe = false, false
	}
	return s
}

func (t *tcp) habits() habits { return t.world.habits[t.node] }

// clockSpeed returns the speed of an endpoint's timestamps, in ticks per million ms.
func (s *schedule) clockSpeed(node uint8) int64 {
	return cmp.Or(s.habits[node].clockSpeed, milliseconds)
}

// echoAge returns the round trip that an endpoint measures from a packet's echo, and the length of its clock's tick, in ms.
func (t *tcp) echoAge(p *packet) (age, tick int64) {
	speed := t.world.clockSpeed(t.node)
	return int64(t.world.clock(t.node)-p.tsecr) * milliseconds / speed, milliseconds / speed
}

// padding is the payload of a keep-alive. No message contains this byte.
var padding = []byte{0xee}

func (t *tcp) sendKeepAlive() {
	var payload []byte
	if t.habits().probesWithByte {
		payload = padding
	}
	t.send(segment{seq: t.una - 1}, payload)
}

func (t *tcp) probeWindow() {
	if t.habits().probesWithByte && t.nxt-t.iss-1 < uint32(len(t.out)) {
		t.nxt = t.sendAt(t.nxt, 1)
		return
	}
	t.send(segment{seq: t.una - 1}, nil)
}

// hasProbeInFlight reports whether the only unacknowledged byte is that of a window probe.
func (t *tcp) hasProbeInFlight() bool {
	return t.habits().probesWithByte && t.window == 0 && t.nxt-t.una == 1
}

// ignores reports whether an endpoint drops an old segment without the ACK that RFC 9293, 3.10.7.4 asks for.
func (t *tcp) ignores(p *packet) bool {
	return t.habits().needsExactProbe && p.end() == p.seq && conn.Before(p.seq, t.rcv()-1)
}

// ignoresSYNs reports whether a new connection to a server gets no reply at all.
func (v *server) ignoresSYNs() bool {
	return v.world.unreachable(v.node) || !v.listening && v.habits().hasSilentPorts
}

// hasEndedUnheard reports whether a server with silent ports has ended its connection by no FIN or RST that a receiver could accept.
// A RST after a lost segment only draws a challenge ACK (RFC 5961, 3.2), which such a server does not answer.
func (v *server) hasEndedUnheard() bool {
	return v.habits().hasSilentPorts && v.tcp.state == closed && !v.tcp.reset && !v.tcp.hasToldGateway
}

// resumeTime returns how soon a paused client must get new bytes when it reads again, in ms. A takeover can lose the client's window
// update. The client may then wait for a server's next window probe, as after the loss of that update on a direct connection.
func (w *world) resumeTime() int64 {
	mayIgnoreFirstProbe := w.habits[clientEnd].needsExactProbe
	if w.second != nil && (mayIgnoreFirstProbe || w.takeover.settled() > w.pause.to) {
		return 3 * (w.pause.to - w.pause.from) // the persist timer keeps doubling, and its first probe may only end the recovery
	}
	return resumeTakes
}

// checkEchoAge checks that a server's sample is not much longer than its data have been in flight. A sample of a minute would delay
// its next retransmission by as much.
func (t *tcp) checkEchoAge(p *packet) {
	const slack = 1000 // ms
	if t.node == clientEnd || !t.hasEcho(p) || !conn.Before(t.una, p.ack) || p.forged || t.world.habits == [3]habits{} {
		return
	}
	age, tick := t.echoAge(p)
	if inFlight := t.world.now - t.sendingSince; age > inFlight+2*tick+slack {
		t.world.violated("echo: s%d measures %d ms for data that were in flight for %d ms", t.node, age, inFlight)
	}
}

// checkKeepAlive checks that the gateway leaves a server's keep-alive for the client to answer. Otherwise the server would keep the
// connection of a client that has vanished.
func (p *plane) checkKeepAlive(got *packet, was *coreConn) {
	if !bytes.Equal(got.data, padding) || got.from > leg1 || p.step.effects.send&(1<<got.from) == 0 {
		return
	}
	isSettled := phaseOf(was) == conn.PhaseServing && conn.TakeoverState(was.takeover) == conn.TakeoverNone && p.world.header == nil
	out := output(&p.step, got.from)
	isAnswer := out.flags&flagRST == 0 && p.conn.leg[got.from].acked == was.leg[got.from].acked && out.seq == got.ack
	if isSettled && isAnswer && hasLeg(was, got.from) && p.holds(got.from) {
		p.world.violated("keep-alive: the gateway answers s%d in the client's place", got.from)
	}
}
