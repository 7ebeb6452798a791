//go:build cgo

package model

import (
	"math/rand/v2"
	"slices"

	"sttcp/proxy/types/conn"
)

// newDistantSchedule returns an ordinary schedule whose client is 40 or 100 ms away. Half of the servers that send no greeting
// defer their accept.
func newDistantSchedule(seed uint64) schedule {
	s := newSchedule(seed)
	r := rand.New(rand.NewPCG(seed, 55))
	s.distance = oneOf[int64](r, 20, 50)
	s.defersAccept = s.greeting == 0 && r.IntN(2) == 0
	return s
}

// latency returns the least delay of the link between an end and the gateway, in ms.
func (s *schedule) latency(end uint8) int64 {
	if end == clientEnd {
		return s.distance
	}
	return 0
}

// roundTrip returns the least time from a server to the client and back, in ms.
func (s *schedule) roundTrip() int64 { return 2 * s.distance }

// timedSegment is an unacknowledged segment from which its sender will measure a round trip.
type timedSegment struct {
	block
	sentAt int64
}

// timeSegment records when a segment is sent. A retransmitted segment gives no sample (RFC 6298, 3).
func (t *tcp) timeSegment(sent block) {
	if t.world.distance == 0 {
		return
	}
	t.timed = slices.DeleteFunc(t.timed, func(s timedSegment) bool { return conn.Before(s.left, sent.right) && conn.Before(sent.left, s.right) })
	if sent.left == t.nxt && t.isAwaited(sent) {
		t.timed = append(t.timed, timedSegment{sent, t.world.now})
	}
}

// isAwaited reports whether the peer is waiting for these bytes from this endpoint. It is false for a server that lags, or
// whose bytes are only compared and not forwarded.
func (t *tcp) isAwaited(sent block) bool {
	w := t.world
	if t.node == clientEnd || w.plane == nil {
		return true
	}
	c := &w.serving().conn
	isNew := conn.Before(uint32(c.sent.end), sent.right+uint32(c.leg[t.node].from_server.after))
	if t.node == uint8(c.primary) {
		mayBeShifted := phaseOf(c) == conn.PhaseSplicing && w.maskSpread > 0 // the bytes only seem new, and the server still lags
		return isNew && !mayBeShifted
	}
	hasSameStream := !w.differs() && !w.masked
	return isNew && hasSameStream && isGateClosed(c, &w.serving().step)
}

// checkRoundTrip checks P6 for each sample that Linux would take from a packet: from the timestamp echo, if the packet has new data or
// acknowledges some, and from each segment that the packet acknowledges.
func (t *tcp) checkRoundTrip(p *packet) {
	w := t.world
	check := func(source string, sample int64) {
		echoesSYNACK := t.node != clientEnd && p.tsecr == t.synACKs.left
		switch {
		case sample >= w.roundTrip()-clockError:
		case echoesSYNACK && w.facts.rebootedInHandshake[t.node]:
			w.facts.hadShortSample = true
		default:
			w.violated("P6: end %d measures %d ms by %s, on a path of %d ms", t.node, sample, source, w.roundTrip())
		}
	}
	if w.distance == 0 || p.forged {
		return
	}
	hasNews := conn.Before(t.una, p.ack) || p.length > 0 && conn.Before(t.rcv(), p.end())
	// Any packet of the client completes the handshake, also if it has crossed a retransmitted SYN-ACK.
	echoesRepeatedSYNACK := p.tsecr-t.synACKs.left-1 < t.synACKs.right-t.synACKs.left
	if t.hasEcho(p) && hasNews && !echoesRepeatedSYNACK {
		age, tick := t.echoAge(p)
		check("an echo", age+max(tick-1, 0))
	}

	for len(t.timed) > 0 && !conn.Before(p.ack, t.timed[0].right) {
		check("an ACK", w.now-t.timed[0].sentAt)
		t.timed = t.timed[1:]
	}
}

// clockError is by how many ms a sample may be too short, because two servers' clocks are matched by packets that take 0 or 1 ms.
const clockError = 2
