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

// The client has closed its side, and the backup has closed without a response, while its port stays open. The primary may be working
// on a slow request. See lacks_reply().
func TestFINOfBackupIsNoResponse(t *testing.T) {
	for _, isStateful := range []bool{false, true} {
		d := newPacketTest(t, isStateful)
		d.closeClient()
		d.answer(leg1, 0, 0, flagFIN)
		d.command(commandPortOpen, leg1)
		for waited := 0; waited < 3*lagLimit; waited += 1000 {
			d.wait(1000)
			d.answer(leg1, 0, 0, flagFIN)
			d.wantLost(leg0, 0)
			d.answer(leg0, 0, 0, 0)
			d.wantLost(leg0, 0)
		}
	}
}

// One server's window is closed in an upload. That server is blamed only if the other server reads. See has_kept_reading().
func TestClosedWindowBesideOpenWindow(t *testing.T) {
	for window, isBlamed := range map[uint16]bool{1: false, openWindow / 3: false, openWindow: true} {
		for full := range uint8(2) {
			d := newPacketTest(t, false)
			announce := func(leg uint8, window uint16) bool {
				d.receive(leg, segment{seq: packetTestFirst, ack: packetTestFirst + d.asked, flags: flagACK, window: window})
				return d.step.effects.lost[full] == lostLags || d.isLate(full)
			}
			d.receive(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst, length: 1000, flags: flagACK, window: openWindow})
			d.asked += 1000
			isLost := false // or, if it is the primary, reported
			for waited := 0; waited < 3*lagLimit && !isLost; waited += 1000 {
				isLost = announce(full^1, window) || announce(full, 0)
				d.wait(1000)
			}
			if isLost != isBlamed {
				t.Errorf("beside a window of %d units, leg %d is lost: %v", window, full, isLost)
			}
		}
	}
}

// Both programs have shrunk their buffers after the handshake, so the window of the server that reads on is small. See
// record_max_window().
func TestClosedWindowBesideSmallBuffer(t *testing.T) {
	const small = 8 // units
	d := newOpeningPacketTest(t, false)
	d.receive(leg0, packetTestSYNACK)
	d.receive(leg1, packetTestSYNACK)
	announce := func(leg uint8, window uint16) bool {
		d.receive(leg, segment{seq: packetTestFirst, ack: packetTestFirst + d.asked, flags: flagACK, window: window})
		return d.step.effects.lost[leg1] == lostLags
	}
	for range 12 {
		d.receive(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst, length: small * packetTestUnit, flags: flagACK, window: openWindow})
		d.asked += small * packetTestUnit
		announce(leg0, small)
		announce(leg1, small)
	}
	for range 3 * lagLimit / 1000 {
		if announce(leg0, small) || announce(leg1, 0) {
			return
		}
		d.wait(1000)
	}
	t.Error("the server that has stopped reading is not lost")
}

// The table in close.h. The backup's kernel has acknowledged all bytes.
func TestEndsOfAJob(t *testing.T) {
	const confirmed, diverged, reset = "a FIN", "a FIN, when the backup has diverged", "a RST"
	fin, rst, both := []uint8{flagFIN}, []uint8{flagRST}, []uint8{flagFIN, flagRST}
	for name, tc := range map[string]struct {
		lastWrite, response uint32
		mayGreet            bool
		ends                []uint8 // of the backup
		want                string
	}{
		"a FIN":                            {ends: fin, want: confirmed},
		"a RST":                            {ends: rst, want: diverged},
		"a RST after a FIN":                {ends: both, want: diverged},
		"a response, a RST":                {response: 5, ends: rst, want: confirmed},
		"a response, a RST after a FIN":    {response: 5, ends: both, want: confirmed},
		"a greeting, a FIN":                {response: 5, mayGreet: true, ends: fin, want: confirmed},
		"a greeting, a RST":                {response: 5, mayGreet: true, ends: rst, want: diverged},
		"a greeting, a RST after a FIN":    {response: 5, mayGreet: true, ends: both, want: diverged},
		"a greeting and a response, a RST": {response: 11, mayGreet: true, ends: rst, want: confirmed},
		"a line end, a FIN":                {lastWrite: 2, ends: fin, want: confirmed},
		"a line end, a RST":                {lastWrite: 2, ends: rst, want: reset},
		"a line end, a RST after a FIN":    {lastWrite: 2, ends: both, want: reset},
		"a line end, a response, a RST":    {lastWrite: 2, response: 5, ends: rst, want: confirmed},
		"a line end, a greeting, a RST":    {lastWrite: 2, response: 5, mayGreet: true, ends: rst, want: reset},
		"a second part of a job, a RST":    {lastWrite: 9, ends: rst, want: diverged},
	} {
		for _, order := range []string{"primary first", "backup first"} {
			t.Run(name+"/"+order, func(t *testing.T) {
				d := newPacketTest(t, true)
				d.step.policy.greeting = 5 * u16(flag(tc.mayGreet))
				d.sendMore(tc.lastWrite)
				d.answerBoth(0, tc.response)
				d.acknowledge(tc.response, openWindow)
				closePrimary := func() { d.answer(leg0, tc.response, tc.response, flagFIN) }
				if order == "primary first" {
					closePrimary()
					d.command(commandPortOpen, leg0)
				}
				for sentFINs, flags := range tc.ends {
					d.answer(leg1, tc.response+uint32(sentFINs), tc.response+uint32(sentFINs), flags)
					d.wait(10)
				}
				if order == "backup first" {
					closePrimary()
				}
				if got := d.endOfJob(); got != tc.want {
					t.Errorf("the client gets %s, want %s", got, tc.want)
				}
				if hasDoubt := lackingLegs(&d.conn) == 1<<leg1; hasDoubt != (tc.want == reset) {
					t.Errorf("the daemon finds a partial write: %v", hasDoubt)
				}
			})
		}
	}
}

// sendMore lets the client send further bytes, which both servers acknowledge.
func (p *packetTest) sendMore(length uint32) {
	p.receive(clientEnd, segment{seq: packetTestFirst + p.asked, ack: packetTestFirst, length: length, flags: flagACK, window: openWindow})
	p.asked += length
	p.answerBoth(0, 0)
}

// endOfJob plays the daemon for a healthy backup, and returns how the client's connection ends.
func (p *packetTest) endOfJob() string {
	p.wait(100)
	if p.command(commandRecheck, 0); p.conn.sent.closed != 0 {
		return "a FIN"
	}
	p.wantLost(leg1, lostReset)
	if p.command(commandPortOpen, leg1); p.clientGets(flagRST) {
		return "a RST"
	}
	if p.conn.sent.closed != 0 || !entryOf(&p.conn).Differs() {
		return "no end, or a FIN before the backup's mark is on disk"
	}
	p.step.policy.gated = 0
	if p.command(commandRecheck, 0); !p.clientGets(flagFIN) {
		return "no end"
	}
	return "a FIN, when the backup has diverged"
}

// The client has waited for the greeting, so even a short response confirms its job. See is_fin_only_response().
func TestResponseAfterGreetingDelaysNoFIN(t *testing.T) {
	for received, wantsFIN := range map[uint32]bool{5: true, 4: false} {
		d := newPacketTest(t, true)
		d.step.policy.greeting = 5
		d.answerBoth(0, received)
		d.receive(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst + received, length: 20, flags: flagACK, window: openWindow})
		d.asked += 20
		d.answerBoth(received, 7)
		d.answer(leg1, 7, 7, flagFIN)
		if d.answer(leg0, 7, 7, flagFIN); d.clientGets(flagFIN) != wantsFIN {
			t.Errorf("a client that has waited for %d of 5 bytes gets its FIN at once: %v", received, !wantsFIN)
		}
	}
}

// Both servers have read a job and closed, and the line end arrives while their FIN is delayed. See delays_fin().
func TestLateLineEndDoesNotOvertakeFIN(t *testing.T) {
	d := newPacketTest(t, true)
	d.answer(leg0, 0, 0, flagFIN)
	d.answer(leg1, 0, 0, flagFIN)
	d.receive(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst, length: 2, flags: flagACK, window: openWindow})
	if d.sent(leg0) != nil || d.sent(leg1) != nil {
		t.Error("a server receives the line end, and would answer it with a RST")
	}
	if got := d.endOfJob(); got != "a FIN" {
		t.Errorf("the client gets %s", got)
	}
}

// The backup has closed long before the primary, and its kernel has forgotten the connection. See record_abort().
func TestResetOfForgottenConnectionIsNoAbort(t *testing.T) {
	d := newPacketTest(t, true)
	d.answer(leg1, 0, 0, flagFIN)
	d.wait(200_000)
	d.receive(leg1, segment{seq: packetTestFirst, flags: flagRST})
	if d.answer(leg0, 0, 0, flagFIN); !d.clientGets(flagFIN) {
		t.Error("the client gets no FIN")
	}
}

// The backup has closed before the job arrived, and its RST is still on the way when the primary confirms that job.
func TestFINWaitsForMissingBytes(t *testing.T) {
	d := newPacketTest(t, true)
	d.answer(leg1, 0, 0, flagFIN)
	d.wait(100)
	d.receive(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst, length: 50, flags: flagACK, window: openWindow})
	d.asked += 50
	if d.answer(leg0, 0, 0, flagFIN); d.clientGets(flagFIN) {
		t.Error("the client gets a FIN for bytes that the backup is missing")
	}
}

// The backup has completed a job and closed just before the line end arrived. The primary takes longer. See is_primary_late().
func TestLineEndWaitsForSlowPrimary(t *testing.T) {
	for length, want := range map[uint32]u8{2: 0, 50: lostMissed} {
		d := newPacketTest(t, true)
		d.answer(leg1, 0, 0, flagFIN)
		d.receive(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst, length: length, flags: flagACK, window: openWindow})
		d.asked += length
		d.answer(leg0, 0, 0, 0)
		d.receive(leg1, segment{seq: packetTestFirst, flags: flagRST})
		d.wait(2000)
		d.command(commandPortOpen, leg1)
		d.wantLost(leg1, want)
		d.wait(lagLimit)
		d.command(commandRecheck, 0)
		d.wantLost(leg1, lostMissed)
	}
}

// The primary's response has waited for lag.hold. See drop_outrun().
func TestLateBackupLeavesDialogue(t *testing.T) {
	for name, tc := range map[string]struct {
		isDialogue bool
		ofBackup   uint32
		want       u8
	}{
		"no dialogue":        {ofBackup: 2},
		"in time":            {isDialogue: true, ofBackup: 5},
		"part of a response": {isDialogue: true, ofBackup: 2, want: lostDiffers},
		"no response":        {isDialogue: true, want: lostLags},
	} {
		t.Run(name, func(t *testing.T) {
			d := newPacketTest(t, false)
			d.step.policy.is_dialogue, d.step.policy.hold_limit, d.conn.gate.status = flag(tc.isDialogue), defaultHold, u8(conn.GateClosed)
			d.answer(leg1, 0, tc.ofBackup, 0)
			d.answer(leg0, 0, 5, 0)
			d.acknowledge(tc.ofBackup, openWindow)
			d.wait(defaultHold)
			d.answer(leg0, 0, 5, 0)
			d.wantLost(leg1, tc.want)
		})
	}
}

// Both servers have closed their side before a takeover, and go on reading. See learn_bounds().
func TestGateHoldsNoFINAfterTakeover(t *testing.T) {
	d := newPacketTest(t, true)
	d.answer(leg0, 0, 5, flagFIN)
	d.answer(leg1, 0, 5, flagFIN)
	d.acknowledge(6, openWindow)
	prev := d.conn
	copyReplicated(&d.conn, &prev)
	d.command(commandRecheck, 0)
	for range 3 {
		d.answer(leg0, 6, 6, 0)
		d.answer(leg1, 6, 6, 0)
		d.acknowledge(6, openWindow)
	}
	if !phaseOf(&d.conn).IsOpen() || rawConn(&d.conn).WaitsAtGate() {
		t.Errorf("in phase %v, the gate holds a byte: %v", phaseOf(&d.conn), rawConn(&d.conn).WaitsAtGate())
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

// A client that lacks bytes ignores the server's RST, and its challenge ACK is subject to a rate limit. See follow_up_reset().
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

// In a cluster, a failover begins with a probe, whose window the client ignores. If the upload had stopped at the former primary's closed
// window, the client would otherwise wait for its persist timer.
func TestFailoverReopensWindow(t *testing.T) {
	d := newPacketTest(t, false)
	d.step.policy.has_peers = 1
	d.receive(leg0, segment{seq: packetTestFirst, ack: packetTestFirst + d.asked, flags: flagACK})
	d.wait(lagLimit)
	d.step.policy.not_up = 1 << leg0
	d.command(commandRecheck, 0)
	if probe := d.sent(clientEnd); d.conn.primary != leg1 || probe == nil || probe.seq != packetTestFirst-1 {
		t.Fatalf("the primary is s%d, and the client gets %+v; want a failover and a probe", d.conn.primary, probe)
	}
	d.acknowledge(0, openWindow)
	if update := d.sent(clientEnd); update == nil || update.seq != packetTestFirst || update.window == 0 {
		t.Errorf("after its reply the client gets %+v, want a window update", update)
	}
}
