//go:build cgo

package model

import (
	"testing"

	"sttcp/proxy/types/conn"
)

// rarePacketTests reach the transitions and flags that phase schedules reach seldom or never. TestPhases runs them.
var rarePacketTests = map[string]func(t *testing.T, seen *coverage){
	"a detached client closes without a daemon": closeDetachedWithoutDaemon,
	"a server gives a paused client up":         givePausedClientUp,
	"the last ACK comes during a splice": func(t *testing.T, seen *coverage) {
		d := newPacketTest(t, false)
		d.seen, d.step.policy.has_peers = seen, 1
		d.answer(leg0, 0, 100, flagFIN)
		d.answer(leg1, 0, 100, flagFIN)
		d.receive(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst + 101, flags: flagACK | flagFIN, window: openWindow})
		d.command(commandKeepAlive, 0) // the splice must wait for the client's reply
		d.answer(leg0, 101, 101, flagRST)
		d.wantPhase(conn.PhaseSplicing)
		d.asked++
		d.answer(leg1, 101, 101, 0)
		d.wantPhase(conn.PhaseFinished)
	},
	"a dialogue waits for a backup that has been late": func(t *testing.T, seen *coverage) {
		d := newOpeningPacketTest(t, false)
		d.seen = seen
		d.step.policy.is_dialogue, d.step.policy.hold_limit, d.step.policy.late = 1, defaultHold, 1<<leg1
		d.receive(leg0, packetTestSYNACK)
		d.receive(leg1, packetTestSYNACK)
		d.acknowledge(0, openWindow)
		d.answer(leg0, 0, 5, 0)
		d.wantBothLegs()
		if !hasLeg(&d.conn, leg1) || d.conn.gate.status != u8(conn.GateClosed) {
			t.Error("the greeting does not wait for the backup")
		}
	},
	"an announced close does not park": func(t *testing.T, seen *coverage) {
		d := newHTTPPacketTest(t)
		d.seen = seen
		d.request(10)
		d.asked += 10
		head := []byte("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 5000\r\n\r\n")
		s := segment{seq: d.ends()[1], ack: d.ends()[0], length: uint32(len(head)), flags: flagACK, window: openWindow}
		d.receivePayload(leg0, s, head)
		d.answer(leg0, packetTestResponse+s.length, packetTestResponse+s.length+5000, flagFIN)
		d.wantPhase(conn.PhaseServing)
	},
}

// givePausedClientUp lets a stateful backup time out before the primary. The client gets the primary's bytes, but its next request
// must not reach that server alone.
func givePausedClientUp(t *testing.T, seen *coverage) {
	d := newPacketTest(t, true)
	d.seen = seen
	d.answer(leg0, 0, 5000, 0)
	d.answer(leg1, 0, 5000, 0)
	d.acknowledge(5000, 0)
	d.wait(60_000)
	d.acknowledge(5000, openWindow)
	d.answer(leg0, 5000, 9000, 0)
	d.answer(leg1, 5000, 6000, flagFIN)
	d.command(commandPortOpen, leg1)
	d.step.command.request_end = u32(packetTestFirst + d.asked)
	d.step.command.only_reads = 1
	d.command(u8(conn.CommandAbandoned), 0)
	if d.answer(leg0, 6000, 9000, 0); d.sent(clientEnd) == nil || d.sent(clientEnd).length != 3000 {
		t.Fatalf("the client gets %+v, want the rest of the primary's bytes", d.sent(clientEnd))
	}
	d.receive(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst + 9000, length: 10, flags: flagACK, window: openWindow})
	if !d.clientGets(flagRST) || d.sent(leg0).length > 0 {
		t.Errorf("the client gets %+v, and the primary %+v", d.sent(clientEnd), d.sent(leg0))
	}
}

func (p *packetTest) wantPhase(want conn.Phase) {
	p.t.Helper()
	if got := phaseOf(&p.conn); got != want {
		p.t.Fatalf("the connection is %v, want %v", got, want)
	}
}
