//go:build cgo

package model

import (
	"testing"

	"sttcp/proxy/types/conn"
)

// newIdlePacketTest returns a protected connection whose servers have been silent for three minutes.
func newIdlePacketTest(t *testing.T) *packetTest {
	d := newPacketTest(t, false)
	d.answer(leg0, 0, 100, 0)
	d.answer(leg1, 0, 100, 0)
	d.acknowledge(100, openWindow)
	d.wait(3 * minute)
	return d
}

func (p *packetTest) sendKeepAlive() {
	p.receive(clientEnd, segment{seq: packetTestFirst + p.asked - 1, ack: packetTestFirst + p.acked, flags: flagACK, window: openWindow})
}

// A sleeping client must get nothing because of a probe. The same ACK of the server also answers the client's own keep-alive.
func TestIdleProbeSparesClient(t *testing.T) {
	for _, clientHasAsked := range []bool{false, true} {
		d := newIdlePacketTest(t)
		d.command(commandProbeLeg, leg0)
		if d.sent(leg0) == nil || d.sent(clientEnd) != nil {
			t.Fatalf("the probe goes to the ends %03b, want only the primary", d.step.effects.send)
		}
		if clientHasAsked {
			d.sendKeepAlive()
		}
		d.answer(leg0, 100, 100, 0)
		if got := d.clientGets(flagACK); got != clientHasAsked {
			t.Errorf("the client has sent a keep-alive: %v; it gets the server's ACK: %v", clientHasAsked, got)
		}
	}
}

// Linux ignores a keep-alive that follows the gateway's probe within 500 ms. A client whose server may be dead gets no reply.
func TestKeepAliveAfterIdleProbe(t *testing.T) {
	for _, serverHasAnswered := range []bool{false, true} {
		d := newIdlePacketTest(t)
		d.command(commandProbeLeg, leg0)
		if serverHasAnswered {
			d.answer(leg0, 100, 100, 0)
		}
		d.wait(100)
		d.sendKeepAlive()
		if got := d.clientGets(flagACK); got != serverHasAnswered {
			t.Errorf("the server has answered: %v; the client's keep-alive is answered: %v", serverHasAnswered, got)
		}
	}
}

// A primary that only fails its health checks is better than a backup that a firewall has forgotten. The backup stays, because only
// its cable may be out.
func TestSilentBackupReplacesNoPrimary(t *testing.T) {
	for _, hasReturned := range []bool{false, true} {
		d := newIdlePacketTest(t)
		for range 300 {
			d.command(commandProbeLeg, leg1)
			d.wantBothLegs()
			d.wait(minute)
		}
		if hasReturned {
			d.answer(leg1, 100, 100, 0)
		}
		d.step.policy.not_up = 1 << leg0
		d.receive(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst + d.acked, length: 1, flags: flagACK, window: openWindow})
		if hasLeg(&d.conn, leg0) == hasReturned || !hasLeg(&d.conn, leg1) {
			t.Errorf("the backup has returned: %v; the legs have the states %d and %d", hasReturned, d.conn.leg[0].state, d.conn.leg[1].state)
		}
	}
}

// upload passes so many bytes of the client to all live legs, without payload.
func (p *packetTest) upload(length uint64) {
	for length > 0 {
		n := uint32(min(length, openWindow*packetTestUnit))
		p.receivePayload(clientEnd, segment{seq: packetTestFirst + p.asked, ack: packetTestFirst + p.acked, length: n, flags: flagACK, window: openWindow}, nil)
		p.asked += n
		length -= uint64(n)
		for l := range uint8(2) {
			if hasLeg(&p.conn, l) {
				p.answer(l, p.acked, p.acked, 0)
			}
		}
	}
}

// The numbers of a leg that was evicted 3 GiB ago seem to lie ahead. The remaining server has missed nothing.
func TestEvictedLegProvesNoMiss(t *testing.T) {
	d := newPacketTest(t, true)
	d.step.policy.out = 1 << leg1
	d.upload(3 << 30)
	d.answer(leg0, 0, 0, flagRST)
	d.wantLost(leg0, 0)
}

// A stateful server has lost the connection during a takeover. That server lacks data, and not the other server.
func TestLostLegLacksGigabytes(t *testing.T) {
	for _, length := range []uint64{1000, 3 << 30, 1 << 32} {
		d := newPacketTest(t, true)
		d.upload(length - uint64(d.asked))
		prev := d.conn
		copyReplicated(&d.conn, &prev)
		d.command(commandRecheck, 0)
		d.answer(leg0, 0, 0, 0)
		d.answer(leg1, 0, 0, flagRST)
		if got := lackingLegs(&d.conn); got != 1<<leg1 {
			t.Errorf("after %d bytes, the legs %02b lack data, want only the backup", length, got)
		}
	}
}

// A daemon that has missed exactly 4 GiB must not follow the session as if it were at its beginning.
func TestTapAfterGigabytes(t *testing.T) {
	for _, length := range []uint64{0, 1 << 32} {
		d := newOpeningPacketTest(t, false)
		d.receive(leg0, packetTestSYNACK)
		d.receive(leg1, packetTestSYNACK)
		d.upload(length)
		d.step.policy.has_session = 1
		d.receive(clientEnd, segment{seq: packetTestFirst, ack: packetTestFirst, length: 1, flags: flagACK, window: openWindow})
		if tap, _, exists := tapOf(&d.conn, &d.step, nil); !exists || tap.Acked != tap.First || tap.HasAcked != (length > 0) {
			t.Errorf("after %d bytes, the tap is %+v", length, tap)
		}
	}
}

// The daemon gets no copies of a long upload, but its numbers must not fall 2 GiB behind.
func TestViewsOfLongUpload(t *testing.T) {
	d := newPacketTest(t, false)
	last := uint32(packetTestFirst)
	for range 5000 {
		d.receivePayload(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst, flags: flagACK, window: openWindow}, nil)
		if d.step.effects.report != 0 {
			last = viewsOf(&d.conn, &d.step, &d.store, nil)[0].FirstRequest
		}
		d.upload(openWindow * packetTestUnit)
		if !conn.Before(last, packetTestFirst+d.asked) {
			t.Fatalf("the daemon's last view has the base %d, and the client has reached %d", last, packetTestFirst+d.asked)
		}
	}
}

// A stateful primary's RST closes the client's window. The gateway has not followed the clock in that RST, so the segment to the
// client must not have its timestamp.
func TestResetAfterSilenceKeepsClock(t *testing.T) {
	s := plainSchedule(600)
	s.stateful, s.exchanges[1].pause = true, restFor
	s.aging = &aging{steps: []int64{25 * day}, speeds: [3]int64{milliseconds, milliseconds, milliseconds}}
	s.faults[leg0] = fault{aborts, agingUntil + 500, forever}
	wantServed(t, s)
}
