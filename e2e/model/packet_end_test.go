//go:build cgo

package model

import (
	"testing"

	"sttcp/proxy/types/conn"
)

// Both servers send a whole response, but only one server closes. The other server's kernel answers probes, and its program may
// hang. The client gets the FIN only if it is the primary's, and ends a download. See ends_response_with_fin().
func TestFINOfOneServerAfterResponse(t *testing.T) {
	const short, download = 100, 200 << 10
	for name, tc := range map[string]struct {
		closer        uint8
		length, pause uint32
		isUnconfirmed bool
		clientGetsFIN bool
	}{
		"the primary closes after a download":       {closer: leg0, length: download, clientGetsFIN: true},
		"the primary closes after a short response": {closer: leg0, length: short},
		"the backup closes after a download":        {closer: leg1, length: download},
		"the backup closes after a short response":  {closer: leg1, length: short},
		"the primary closes an idle connection":     {closer: leg0, length: download, pause: 1000},
		"the primary may have crashed":              {closer: leg0, length: download, isUnconfirmed: true},
	} {
		d := newPacketTest(t, false)
		d.answer(leg0, 0, tc.length, 0)
		d.answer(leg1, 0, tc.length, 0)
		d.acknowledge(tc.length, openWindow)
		d.wait(tc.pause)
		d.answer(tc.closer, tc.length, tc.length, flagFIN)
		if !tc.isUnconfirmed {
			d.command(commandPortOpen, u8(tc.closer))
		}
		for waited := 0; waited < 3*lagLimit; waited += 1000 {
			if waited <= lagLimit && d.conn.sent.closed != 0 {
				t.Errorf("%s: the client gets a FIN after only %d ms", name, waited)
			}
			d.wait(1000)
			d.answer(tc.closer, tc.length, tc.length, flagFIN)
			d.answer(tc.closer^1, tc.length, tc.length, 0)
		}
		if hasFIN := d.conn.sent.end == u32(packetTestFirst+tc.length+1); hasFIN != tc.clientGetsFIN {
			t.Errorf("%s: the client gets a FIN: %v", name, hasFIN)
		}
	}
}

// The backup closes while its port stays open, as when the process of one session dies. The client's side is open, so the
// primary must stay. See lacks_reply(), has_sent_closing_message() and must_leave().
func TestFINOfBackupSparesPrimary(t *testing.T) {
	for name, tc := range map[string]struct {
		isStateful, isDrained bool
		response, goodbye     uint32 // lengths
	}{
		"with a goodbye":                         {response: 5, goodbye: 12},
		"with a goodbye, stateful":               {response: 5, goodbye: 12, isStateful: true},
		"with a goodbye, drained":                {response: 5, goodbye: 12, isDrained: true},
		"after a message that needs no response": {},
		"stateful":                               {isStateful: true},
		"the primary is drained":                 {isDrained: true},
	} {
		t.Run(name, func(t *testing.T) {
			d := newPacketTest(t, tc.isStateful)
			d.wait(1000)
			d.receive(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst, length: 5, flags: flagACK, window: openWindow})
			d.asked = uint32(d.conn.client.snd_nxt) - packetTestFirst
			d.answer(leg0, 0, tc.response, 0)
			d.answer(leg1, 0, tc.response, 0)
			d.acknowledge(tc.response, openWindow)
			d.wait(2 * lagLimit)
			d.answer(leg1, tc.response, tc.response+tc.goodbye, flagFIN)
			d.command(commandPortOpen, leg1)
			d.step.policy.not_up, d.step.policy.drained = flag(tc.isDrained), flag(tc.isDrained)
			for waited := 0; waited < 3*lagLimit; waited += 1000 {
				d.wait(1000)
				d.answer(leg1, tc.response, tc.response+tc.goodbye, flagFIN)
				d.wantLost(leg0, 0)
				d.answer(leg0, tc.response, tc.response, 0)
				d.wantLost(leg0, 0)
			}
		})
	}
}

// The record is older than a join at the same server, so the server's reply has the numbers of another leg. The connection cannot
// continue, and its client must not hang. See has_missed_join().
func TestTakeoverWithRecordOfPrevLeg(t *testing.T) {
	for distance, wantsReset := range map[uint32]bool{joinDistance: true, 2 * maxFlight: false} {
		d := newPacketTest(t, false)
		d.step.policy.has_session = 1
		d.answer(leg1, 0, 0, flagRST)
		prev := d.conn
		copyReplicated(&d.conn, &prev)
		d.command(commandRecheck, 0)
		d.receive(leg0, segment{seq: packetTestFirst, ack: packetTestFirst + d.asked + distance, flags: flagACK, window: openWindow})
		d.acknowledge(0, openWindow)
		if d.clientGets(flagRST) != wantsReset {
			t.Errorf("the server is %d bytes ahead, and the client gets %+v", distance, d.sent(clientEnd))
		}
		if phase := phaseOf(&d.conn); phase != conn.PhaseServing {
			t.Errorf("the segment may be forged, but the connection is %v", phase)
		}
	}
}

// The backup's process dies within a request that may write. The rest of the primary's response could confirm that write.
func TestAbandonedWriteIsNotConfirmed(t *testing.T) {
	d := newPacketTest(t, true)
	d.receive(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst, flags: flagACK | flagFIN, window: openWindow})
	d.answer(leg0, 0, 9000, 0)
	d.answer(leg1, 0, 5000, flagFIN)
	d.command(commandPortOpen, leg1)
	d.step.command.request_end = u32(packetTestFirst + d.asked)
	if d.command(u8(conn.CommandAbandoned), 0); !d.clientGets(flagRST) {
		t.Errorf("the client gets %+v, want a RST", d.sent(clientEnd))
	}
}

// A server has stopped early, and its last bytes are late. They may differ, so the comparison must not end before they arrive.
func TestAbandonWaitsForLateBytes(t *testing.T) {
	for name, short := range map[string]uint8{"primary": leg0, "backup": leg1} {
		t.Run(name, func(t *testing.T) {
			d := newPacketTestWithLateBytes(t, short)
			d.wantAbandoned(false)
			d.answer(short, 0, 5000, 0)
			d.wantAbandoned(true)
		})
	}
}

// A backup that has reset its leg retransmits nothing, so the client must not wait for the late bytes.
func TestResetEndsWaitForLateBytes(t *testing.T) {
	d := newPacketTestWithLateBytes(t, leg1)
	d.answer(leg1, 0, 0, flagRST)
	d.command(commandPortOpen, leg1)
	d.wantAbandoned(true)
}

// The digests are compared only at the mark. If the backup has closed before the mark, the client must not wait for that comparison.
func TestUnreachableMarkEndsWaitForLateBytes(t *testing.T) {
	d := newPacketTestWithLateBytes(t, leg1)
	d.conn.proof.digested_to = packetTestFirst + 9000
	d.answer(leg1, 0, 5000, 0)
	d.wantAbandoned(true)
}

// newPacketTestWithLateBytes returns a stateful connection whose client has left. One server has stopped after 5000 of 9000 bytes, and
// only its FIN has arrived.
func newPacketTestWithLateBytes(t *testing.T, short uint8) *packetTest {
	d := newPacketTest(t, true)
	d.receive(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst, flags: flagACK | flagFIN, window: openWindow})
	d.answer(short^1, 0, 9000, 0)
	d.answer(short, 5000, 5000, flagFIN)
	d.command(commandPortOpen, u8(short))
	return d
}

// wantAbandoned sends CommandAbandoned, and checks whether the data plane accepts that verdict.
func (p *packetTest) wantAbandoned(want bool) {
	p.t.Helper()
	p.step.command.request_end = u32(packetTestFirst + p.asked)
	p.command(u8(conn.CommandAbandoned), 0)
	if got := p.conn.proof.is_abandoned != 0; got != want {
		p.t.Fatalf("abandoned: %t, want %t", got, want)
	}
}

// A probe carries the client's last bytes and its FIN to the servers, so the client never repeats that FIN.
func TestFINDuringRecoveryCounts(t *testing.T) {
	t.Run("the servers speak first", func(t *testing.T) { closeDuringRecovery(t, false) })
	t.Run("the client speaks first", func(t *testing.T) { closeDuringRecovery(t, true) })
}

func closeDuringRecovery(t *testing.T, isClientFirst bool) {
	d := newPacketTest(t, false)
	prev := d.conn
	prev.gate.status = u8(conn.GateClosed)
	copyReplicated(&d.conn, &prev)
	d.receive(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst, length: 5, flags: flagACK | flagFIN, window: openWindow})
	d.answer(leg0, 0, 0, 0)
	d.answer(leg1, 0, 0, 0)
	d.asked += 5 + 1
	if isClientFirst {
		d.acknowledge(0, openWindow)
	}
	d.answer(leg0, 0, 0, flagFIN)
	d.answer(leg1, 0, 0, flagFIN)
	d.acknowledge(0, openWindow)
	d.acknowledge(1, openWindow)
	d.wantPhase(conn.PhaseFinished)
}

// The backup has closed short of the bytes that the client has. A client that only waits must learn of that, although the RST is lost.
func TestFailedFailoverReachesSilentClient(t *testing.T) {
	for name, endBackup := range map[string]func(d *packetTest){
		"FIN": func(d *packetTest) { d.answer(leg1, 0, 50, flagFIN) },
		"RST": func(d *packetTest) { d.answer(leg1, 0, 0, flagRST) },
	} {
		t.Run(name, func(t *testing.T) {
			d := newPacketTest(t, false)
			d.answer(leg0, 0, 100, 0)
			d.acknowledge(100, openWindow)
			d.answer(leg0, 100, 100, flagRST)
			d.wantPhase(conn.PhaseSplicing)
			endBackup(d)
			d.wantPhase(conn.PhaseClosed)
			if d.command(commandRecheck, 0); !d.clientGets(flagACK) {
				t.Fatal("the client gets no keep-alive")
			}
			if d.acknowledge(100, openWindow); !d.clientGets(flagRST) {
				t.Error("the client's reply draws no RST")
			}
		})
	}
}

// The client's FIN waits behind bytes that only the failed primary had.
func TestUnreachableFINResetsClient(t *testing.T) {
	d := newPacketTest(t, false)
	d.answerBoth(0, 50)
	d.acknowledge(50, openWindow)
	d.answer(leg1, 50, 50, flagFIN)
	d.conn.sent.closed, d.conn.sent.fin = 1, packetTestFirst+100+1
	d.answer(leg0, 50, 50, flagRST)
	d.acknowledge(50, openWindow)
	d.wantPhase(conn.PhaseClosed)
}

// newParkedPacketTest returns a connection whose only server has just sent a FIN.
func newParkedPacketTest(t *testing.T) *packetTest {
	d := newSolePacketTest(t)
	d.step.policy.moves_on_failure = 1
	d.answer(leg0, d.ends()[1]-packetTestFirst, d.ends()[1]-packetTestFirst, flagFIN)
	d.wantPhase(conn.PhaseParked)
	return d
}

// The only server dies while the command that ends a freeze's parking is under way.
func TestOutdatedReleaseKeepsParking(t *testing.T) {
	d := newParkedPacketTest(t)
	d.order(conn.Release(true))
	d.wantPhase(conn.PhaseParked)
}

// The tap that reports a parking can be lost, so the next segment of either side reports the parking again.
func TestParkingIsReportedAgain(t *testing.T) {
	d := newParkedPacketTest(t)
	end := d.ends()[1] - packetTestFirst
	if d.answer(leg0, end, end, flagFIN); d.step.effects.tap.has_changed == 0 {
		t.Error("the server's repeated FIN is not reported")
	}
	d.acknowledge(end, openWindow)
	if d.acknowledge(end, openWindow); d.step.effects.tap.has_changed == 0 {
		t.Error("the client's segment is not reported")
	}
}

// The client must learn of a kill even if no server ever answers. The legs stay until they have shown which server lacks data.
func TestKillInStatefulRecovery(t *testing.T) {
	d := newPacketTest(t, true)
	d.takeOver()
	if d.command(commandKill, 0); !d.clientGets(flagACK) {
		t.Error("a silent client gets no keep-alive")
	}
	d.receive(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst, length: 5, flags: flagACK, window: openWindow})
	if !d.clientGets(flagRST) {
		t.Error("the client gets no RST")
	}
	if s := d.sent(leg0); s != nil && s.length > 0 {
		t.Error("a server gets a request after the kill")
	}
	d.answer(leg0, 0, 0, 0)
	d.wantPhase(conn.PhaseRecovering)
	d.answer(leg1, 0, 0, 0)
	d.wantPhase(conn.PhaseClosed)
}
