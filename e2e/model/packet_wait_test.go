//go:build cgo

package model

import (
	"testing"

	"sttcp/proxy/types/conn"
)

// closeClient sends the client's FIN.
func (p *packetTest) closeClient() {
	p.receive(clientEnd, segment{seq: packetTestFirst + p.asked, ack: packetTestFirst + p.acked, flags: flagACK | flagFIN, window: openWindow})
	p.asked++
}

// The client has closed its side, and the primary's kernel answers probes while its program does nothing. See primary_owes_fin().
func TestPrimaryOwesFIN(t *testing.T) {
	for name, tc := range map[string]struct {
		isStateful, isUnconfirmed bool
		closesFirst               bool   // the backup closes before the client
		response                  uint32 // of both servers, long before the client closes
		ofPrimary, ofBackup       uint32 // further bytes
		isLost                    bool
	}{
		"a job without a response":                   {isLost: true},
		"a job whose length the backup knows":        {closesFirst: true, isLost: true},
		"an idle session":                            {response: 5, isLost: true},
		"an idle session that ends with a last word": {response: 5, ofBackup: 3, isLost: true},
		"stateful": {isStateful: true, isUnconfirmed: true, isLost: true},

		"the backup's program may have exited":      {isUnconfirmed: true},
		"the backup has timed out before":           {response: 5, closesFirst: true},
		"the backup has said goodbye before":        {response: 5, ofBackup: 3, closesFirst: true},
		"the stateful backup has stopped too early": {isStateful: true, isUnconfirmed: true, ofPrimary: 3},
	} {
		t.Run(name, func(t *testing.T) {
			d := newPacketTest(t, tc.isStateful)
			d.answerBoth(0, tc.response)
			d.acknowledge(tc.response, openWindow)
			d.wait(2 * lagLimit)
			closeBackup := func() { d.answer(leg1, tc.response, tc.response+tc.ofBackup, flagFIN) }
			if tc.closesFirst {
				closeBackup()
			}
			d.closeClient()
			closeBackup()
			d.answer(leg0, tc.response, tc.response+tc.ofPrimary, 0)
			if !tc.isUnconfirmed {
				d.command(commandPortOpen, leg1)
			}
			isLost := false
			for waited := 0; waited < 3*lagLimit && !isLost; waited += 1000 {
				d.wait(1000)
				closeBackup()
				d.answer(leg0, tc.response+tc.ofPrimary, tc.response+tc.ofPrimary, 0)
				isLost = d.step.effects.lost[leg0] == lostLags
				if isLost && waited+1000 < lagLimit {
					t.Fatalf("the primary is lost after only %d ms", waited+1000)
				}
			}
			if isLost != tc.isLost {
				t.Errorf("the primary is lost: %v", isLost)
			}
		})
	}
}

// A segment of the backup is missing, and the later bytes are equal. See plan_match().
func TestMaskWithinGap(t *testing.T) {
	for _, hasMasks := range []bool{false, true} {
		d := newPacketTest(t, true)
		d.step.policy.has_masks = flag(hasMasks)
		d.answer(leg0, 0, 3000, 0)
		d.answer(leg1, 1000, 3000, 0)
		if passes := d.step.found.pass != 0; passes == hasMasks {
			t.Errorf("the service has masks: %v; the bytes after the gap pass: %v", hasMasks, passes)
		}
	}
}

// The primary leads by more than its share of the store, and falls silent before it has repaired the client's loss. The backup can send
// only a little beyond that loss. See next_digested_to().
func TestLeadingPrimaryLeavesLoss(t *testing.T) {
	const lost, end = 20 * chunk, 60 * chunk
	d := newPacketTest(t, false)
	d.step.policy.gate_window = 8 * chunk
	for at := uint32(0); at < end; at += chunk {
		d.answerNoise(leg0, at, at+chunk)
		d.acknowledge(min(at, lost), openWindow)
	}
	for at := uint32(0); at <= lost; at += chunk {
		d.answerNoise(leg1, at, at+chunk)
	}
	d.answerNoise(leg1, lost, lost+chunk) // makes the data plane probe the primary
	d.wait(500)
	if !d.answerNoise(leg1, lost, lost+chunk) {
		t.Error("the client does not get the lost segment from the backup")
	}
}

// A backup that catches up needs more room than the client has, but must not size its segments by a window that the client never had.
func TestWindowOfServerIsBounded(t *testing.T) {
	const largest = 1 // in units
	d := &packetTest{t: t}
	d.step.policy = policy{lag_limit: lagLimit, gated: 1, gate_window: 512 << 10, store_room: maxFlight}
	d.step.choice.legs = 1<<leg0 | 1<<leg1
	initConn(&d.conn, 0)
	syn := packetTestSYN
	syn.window = largest * packetTestUnit
	d.receive(clientEnd, syn)
	d.receive(leg0, packetTestSYNACK)
	d.receive(leg1, packetTestSYNACK)
	d.acknowledge(0, largest)
	for at := uint32(0); at < 5000; at += 500 {
		d.answer(leg0, at, at+500, 0)
		d.acknowledge(at+500, largest)
		if s := d.sent(leg1); s == nil || s.window != largest {
			t.Fatalf("the backup gets %+v, want the client's largest window", s)
		}
	}
}

// A client whose only server is silent keeps its connection for longer if no other server could serve it. See is_outage().
func TestKeepAlivesForSilentServer(t *testing.T) {
	for hasServerUp, answersFor := range map[bool]uint32{true: 2 * minute, false: 15 * minute} {
		d := newIdlePacketTest(t)
		d.step.policy.has_server_up = flag(hasServerUp)
		d.answer(leg1, 100, 100, flagRST)
		d.sendKeepAlive()
		d.wait(answersFor)
		if d.sendKeepAlive(); !d.clientGets(flagACK) {
			t.Errorf("a server is up: %v; no answer after %d ms", hasServerUp, answersFor)
		}
		d.wait(1000)
		if d.sendKeepAlive(); d.clientGets(flagACK) {
			t.Errorf("a server is up: %v; an answer after more than %d ms", hasServerUp, answersFor)
		}
	}
}

// A client that lacks bytes ignores the server's RST, and its challenge ACK is subject to a rate limit. See settle_reset().
func TestResetAfterLostBytesIsRepeated(t *testing.T) {
	for _, acked := range []uint32{0, 100} {
		d := newPacketTest(t, false)
		d.answer(leg1, 0, 0, flagRST)
		d.answer(leg0, 0, 100, 0)
		d.acknowledge(acked, openWindow)
		d.answer(leg0, 100, 100, flagRST)
		d.wantPhase(conn.PhaseClosed)
		if d.command(commandRecheck, 0); d.clientGets(flagACK) != (acked == 0) {
			t.Errorf("the client has %d of 100 bytes, and gets %+v", acked, d.sent(clientEnd))
		}
	}
}

// A client that lacks the FIN ignores the RST after that FIN too.
func TestResetAfterLostFINIsRepeated(t *testing.T) {
	for _, acked := range []uint32{0, 1} {
		d := newPacketTest(t, false)
		d.answer(leg1, 0, 0, flagRST)
		d.answer(leg0, 0, 0, flagFIN)
		d.acknowledge(acked, openWindow)
		d.answer(leg0, 1, 1, flagRST)
		d.wantPhase(conn.PhaseClosed)
		if d.command(commandRecheck, 0); d.clientGets(flagACK) != (acked == 0) {
			t.Errorf("the client has acknowledged %d, and gets %+v", acked, d.sent(clientEnd))
		}
	}
}

// The client's ACK of the handshake is lost, and the client awaits a greeting. See is_too_early_to_park().
func TestEarlyResetRepeatsSYNACK(t *testing.T) {
	d := newOpeningPacketTest(t, false)
	d.step.policy.moves_on_failure, d.step.policy.has_session = 1, 1
	d.receive(leg1, segment{ack: packetTestFirst, flags: flagRST | flagACK})
	d.receive(leg0, packetTestSYNACK)
	if d.answer(leg0, 0, 0, flagRST); !d.clientGets(flagSYN) {
		t.Errorf("the client gets %+v, want the SYN-ACK", d.sent(clientEnd))
	}
}

// The successor has not seen the backup's bytes, and must still acknowledge them. Bytes that do not continue the stream may belong to
// a leg that has been replaced since. See restored_segment().
func TestRestoredBytesAreAcknowledged(t *testing.T) {
	for from, want := range map[uint32]uint32{0: 100, 50: 0} {
		d := newPacketTest(t, true)
		d.step.origin = originRestored
		d.answer(leg1, from, 100, 0)
		d.step.origin = originWire
		d.answer(leg0, 0, 100, 0)
		d.acknowledge(uint32(d.conn.sent.end)-packetTestFirst, openWindow)
		if got := uint32(d.conn.leg[leg1].acked) - packetTestFirst; got != want {
			t.Errorf("with the bytes from %d on, the backup gets an ACK of %d, want %d", from, got, want)
		}
	}
}
