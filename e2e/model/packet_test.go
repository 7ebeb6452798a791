//go:build cgo

package model

import (
	"slices"
	"testing"

	"sttcp/proxy/types/conn"
)

// packetTest passes single segments to the core, like packetdrill. It shows rules that depend on details which the model's
// TCP lacks, or on an exact order of packets. Leg 0 is the primary. All numbers count from each stream's first byte.
type packetTest struct {
	store store
	t     *testing.T
	conn  coreConn
	step  step
	seen  *coverage // if not nil, it records what the steps reach

	asked, acked uint32 // bytes that the client has sent and acknowledged
}

const (
	packetTestScale = 10
	packetTestUnit  = 1 << packetTestScale
	packetTestFirst = 1001 // number of the first byte of all three ends
	openWindow      = 1000 // in units
)

// packetTestSYN and packetTestSYNACK begin the streams of the client and of a server.
var (
	packetTestSYN    = segment{seq: packetTestFirst - 1, flags: flagSYN, window: 65535, mss: 1460, wscale: packetTestScale, options: optMSS | optScale | optSACK}
	packetTestSYNACK = segment{seq: packetTestSYN.seq, ack: packetTestFirst, flags: flagSYN | flagACK, window: 65535, mss: 1460, wscale: packetTestScale, options: packetTestSYN.options}
)

// newOpeningPacketTest has forwarded the client's SYN to both servers.
func newOpeningPacketTest(t *testing.T, stateful bool) *packetTest {
	d := &packetTest{t: t}
	d.step.now = 1_000_000
	d.step.policy = policy{lag_limit: lagLimit, stateful: flag(stateful), gated: 1, daemon_runs: 1, gate_window: 512 << 10, store_room: maxFlight}
	d.step.choice.legs = 1<<leg0 | 1<<leg1
	initConn(&d.conn, 0)
	d.receive(clientEnd, packetTestSYN)
	return d
}

// newPacketTest opens a connection, on which the client has sent one request. The gate of a stateless connection is open.
func newPacketTest(t *testing.T, stateful bool) *packetTest {
	d := newOpeningPacketTest(t, stateful)
	d.receive(leg0, packetTestSYNACK)
	d.receive(leg1, packetTestSYNACK)
	d.receive(clientEnd, segment{seq: packetTestFirst, ack: packetTestFirst, length: 20, flags: flagACK, window: openWindow})
	d.asked = 20
	d.answer(leg0, 0, 0, 0)
	d.answer(leg1, 0, 0, 0)
	return d
}

// receive runs one step. Every payload consists of zeros, so the servers' streams are equal.
func (p *packetTest) receive(from uint8, s segment) {
	p.receivePayload(from, s, make([]byte, s.length))
}

// prepare sets the input of the next step.
func (p *packetTest) prepare(from uint8, s segment) { *input(&p.step), p.step.from = s, u8(from) }

func (p *packetTest) receivePayload(from uint8, s segment, payload []byte) {
	p.prepare(from, s)
	made := runStep(&p.conn, &p.step, &p.store, payload)
	if err := made.checkListed(); err != nil {
		p.t.Fatal(err)
	}
	if p.seen != nil {
		p.seen.made.add(made)
		p.seen.recordStep(&p.conn, &p.step)
	}
	if p.store.err != nil {
		p.t.Fatal(p.store.err)
	}
}

// answer sends a server's bytes from one number up to another.
func (p *packetTest) answer(leg uint8, from, to uint32, flags uint8) {
	p.receive(leg, segment{seq: packetTestFirst + from, length: to - from, ack: packetTestFirst + p.asked, flags: flagACK | flags, window: openWindow})
}

// acknowledge sends the client's acknowledgement, with a window in units.
func (p *packetTest) acknowledge(upTo uint32, window uint16) {
	p.acked = upTo
	p.receive(clientEnd, segment{seq: packetTestFirst + p.asked, ack: packetTestFirst + upTo, flags: flagACK, window: window})
}

func (p *packetTest) command(kind, leg u8) {
	p.step.command.kind, p.step.command.leg = kind, leg
	p.receive(daemonEnd, segment{})
}

func (p *packetTest) wait(ms uint32) { p.step.now += s64(ms) }

// sent returns the segment that the last step has sent to an end, or nil.
func (p *packetTest) sent(end uint8) *segment {
	if p.step.effects.send&(1<<end) == 0 {
		return nil
	}
	return output(&p.step, end)
}

func (p *packetTest) clientGets(flags uint8) bool {
	s := p.sent(clientEnd)
	return s != nil && s.flags&flags != 0
}

func (p *packetTest) wantBothLegs() {
	p.t.Helper()
	if lost := p.step.effects.lost; lost != [2]u8{} {
		p.t.Fatalf("reasons of lost legs: %v, want none", lost)
	}
}

func (p *packetTest) isLate(leg uint8) bool { return p.step.effects.late&(1<<leg) != 0 }

func (p *packetTest) wantLost(leg uint8, why u8) {
	p.t.Helper()
	if got := p.step.effects.lost[leg]; got != why {
		p.t.Fatalf("s%d is lost for the reason %d, want %d", leg, got, why)
	}
}

// The handshake waits for a silent server, and a SYN with another number arrives. See opening_syn().
func TestOtherSYNReplacesOnlyOldSYN(t *testing.T) {
	for age, want := range map[uint32]bool{3000: false, 7000: true} {
		d := newOpeningPacketTest(t, false)
		d.receive(leg1, packetTestSYNACK)
		d.wait(age)
		other := packetTestSYN
		other.seq += 1 << 20
		d.receive(clientEnd, other)
		if isReplaced := uint32(d.conn.client.iss) == other.seq; isReplaced != want {
			t.Errorf("after %d ms, the SYN is replaced: %v", age, isReplaced)
		}
	}
}

// The step's choice of servers is that of the processor's last new connection, which may belong to another service.
func TestOtherSYNKeepsServers(t *testing.T) {
	d := newOpeningPacketTest(t, true)
	d.wait(7000)
	d.step.choice.legs = 1 << leg0
	other := packetTestSYN
	other.seq += 1 << 20
	if d.receive(clientEnd, other); d.sent(leg1) == nil {
		t.Error("the stateful backup gets no SYN")
	}
}

// The client has stopped reading, and its window ends at the last byte of the primary. See must_catch_up().
func TestBackupGetsRoomForProof(t *testing.T) {
	const last = 4 * packetTestUnit
	d := newPacketTest(t, false)
	d.answer(leg0, 0, last, 0)
	d.answer(leg1, 0, last-100, 0)
	d.acknowledge(last, 0)
	if s := d.sent(leg1); s == nil || int(s.window)*packetTestUnit < 100+1460 {
		t.Fatalf("s1 gets %+v, want a window for a full segment beyond the last byte", s)
	}
}

// The backup leads, and loses a segment. The range behind that gap reaches over the primary's last byte.
func TestBackupFillsGapBeforeLastByte(t *testing.T) {
	d := newPacketTest(t, false)
	d.answer(leg0, 0, 3500, 0)
	d.answer(leg1, 0, 1000, 0)
	d.acknowledge(3500, openWindow)
	d.answer(leg1, 2000, 5000, 0)
	d.answer(leg1, 1000, 2000, 0)
	d.answer(leg0, 3500, 3500, flagRST)
	if phaseOf(&d.conn) != conn.PhaseServing {
		t.Fatalf("the backup has not proven the primary's bytes: %+v", d.conn.proof)
	}
}

// The backup of a long download is always behind the mark. It must stay, and its first bytes must still be compared at the end.
func TestBackupLagsForGigabytes(t *testing.T) {
	const length, step = 3 * far, far / 16
	for _, balance := range []u64{0, 1} {
		d := newPacketTest(t, false)
		d.step.policy.store_is_crowded = 1
		d.answer(leg0, 0, 1000, 0)
		c := &d.conn
		c.proof.balance = balance
		for at := uint32(step); at <= length; at += step { // zeros do not change a digest, so they can be left out
			for l := range c.leg {
				c.leg[l].snd_nxt += step
				c.leg[l].data_end += step
				c.leg[l].acked += step
				c.proof.stream[l].contiguous_end += step
				c.proof.kept[l] += step
			}
			c.proof.digested_to += step
			c.sent.end += step
			c.delivered.stream.contiguous_end += step
			c.client.acked += step
			c.client.max_edge += step
			d.acknowledge(at+1000, openWindow)
			d.wantBothLegs()
		}
		d.answer(leg1, length, length+1000, 0)
		if isProtected(c) != (balance == 0) {
			t.Errorf("the first bytes had the balance %d, and the proof is %+v", balance, c.proof)
		}
	}
}

// A server sends into a small window only when its persist timer expires, which can take longer than lag.limit.
func TestSmallWindowIsNoLag(t *testing.T) {
	const end = 100 + 2*packetTestUnit
	d := newPacketTest(t, true)
	d.answer(leg0, 0, 100, 0)
	d.answer(leg1, 0, 100, 0)
	d.acknowledge(100, 2)
	d.step.policy.gated = 0
	d.answer(leg1, 100, end, 0)
	d.answer(leg0, 100, end-packetTestUnit+100, 0)
	d.acknowledge(end-packetTestUnit+100, 1)
	for range 10 {
		d.wait(lagLimit)
		d.answer(leg0, d.acked, d.acked, 0)
		d.answer(leg1, d.acked, end, 0)
		if d.wantBothLegs(); d.isLate(leg0) {
			t.Fatal("the primary is late, although it waits for the client's window")
		}
	}
	d.acknowledge(d.acked, 100)
	d.wait(lagLimit + 1)
	d.answer(leg0, d.acked, d.acked, 0)
	d.answer(leg1, d.acked, end, 0)
	if !d.isLate(leg0) {
		t.Error("the primary is not late, although the window is open")
	}
}

// uIP answers only a keep-alive with a byte.
func TestKeepAliveKeepsItsByte(t *testing.T) {
	d := newPacketTest(t, false)
	d.answer(leg0, 0, 100, 0)
	d.answer(leg1, 0, 100, 0)
	d.acknowledge(100, openWindow)
	for _, l := range []uint8{leg0, leg1} {
		d.answer(l, 99, 100, 0)
		if probe := d.sent(clientEnd); probe == nil || probe.seq != packetTestFirst+99 || probe.length != 1 {
			t.Errorf("the keep-alive of s%d reaches the client as %+v", l, probe)
		}
	}
}

// The servers' FINs were lost. A TCP that does not trim its retransmissions repeats the last byte with the FIN.
func TestLastByteWithFINIsNoKeepAlive(t *testing.T) {
	d := newPacketTest(t, false)
	d.answer(leg0, 0, 100, flagFIN)
	d.answer(leg1, 0, 100, flagFIN)
	d.acknowledge(100, openWindow)
	if d.answer(leg0, 99, 100, flagFIN); !d.clientGets(flagFIN) {
		t.Errorf("the client gets %+v", d.sent(clientEnd))
	}
}

// After a takeover, some keep-alives have the number that an idle client expects, which a strict firewall lets pass.
func TestKeepAliveAfterTakeover(t *testing.T) {
	d := newPacketTest(t, false)
	prev := d.conn
	copyReplicated(&d.conn, &prev)
	d.command(commandRecheck, 0)
	d.answer(leg0, 5000, 5000, 0)
	d.answer(leg1, 5000, 5000, 0)
	var numbers []uint32
	for range 2 {
		d.command(commandKeepAlive, 0)
		numbers = append(numbers, d.sent(clientEnd).seq)
	}
	if !slices.Contains(numbers, packetTestFirst+5000-1) {
		t.Errorf("keep-alives have the numbers %v, and the client expects %d", numbers, packetTestFirst+5000)
	}
}

// A keep-alive of the primary looks like the reply to the successor's probe, but its number is one too low. The primary ignores
// the window in an ACK of that number, so a paused download would not continue.
func TestKeepAliveIsTakenForReply(t *testing.T) {
	for told, needsProbe := range map[uint32]bool{5000: false, 4999: true} {
		d := newPacketTest(t, false)
		prev := d.conn
		copyReplicated(&d.conn, &prev)
		d.command(commandRecheck, 0)
		d.answer(leg0, told, told, 0)
		d.answer(leg1, 5000, 5000, 0)
		d.acknowledge(5000, openWindow)
		if isProbed := d.step.effects.twice == 1<<leg0; isProbed != needsProbe {
			t.Errorf("the primary has told %d, and the client has 5000 bytes; the primary is probed: %v", told, isProbed)
		}
	}
}

// A backup that keeps advancing, but ever further behind, owes the proof for as long as its oldest mark is old. The
// status takes this time for its lag.
func TestSlowBackupOwesProof(t *testing.T) {
	const second, fast, slow = 1000, 4000, 1000
	d := newPacketTest(t, false)
	for i := range uint32(20) {
		d.wait(second)
		d.answer(leg0, i*fast, (i+1)*fast, 0)
		d.acknowledge((i+1)*fast, openWindow)
		d.answer(leg1, i*slow, (i+1)*slow, 0)
	}
	if proof := &d.conn.proof; proof.is_protected != 0 || d.step.now-proof.equal_at < 12*second {
		t.Errorf("the backup is 15 s behind, but has owed the proof for %d ms", d.step.now-proof.equal_at)
	}
}

// A stateful server may confirm a write by closing the connection. So its FIN passes the gate like a response.
func TestFINWaitsAtGate(t *testing.T) {
	closeAlone := func() *packetTest {
		d := newPacketTest(t, true)
		d.answer(leg0, 0, 0, flagFIN)
		d.command(commandPortOpen, leg0)
		if d.clientGets(flagFIN) {
			t.Fatal("the client gets the FIN before the backup has answered")
		}
		return d
	}
	d := closeAlone()
	d.answer(leg1, 0, 0, flagFIN)
	d.wait(100)
	if d.command(commandRecheck, 0); !d.clientGets(flagFIN) {
		t.Error("the client gets no FIN, although both servers have sent one")
	}
	d = closeAlone()
	d.answer(leg1, 0, 10, 0)
	if d.clientGets(flagFIN) || conn.ProofState(d.conn.proof.state) != conn.ProofDiverged {
		t.Errorf("the backup has answered with data: the client gets %+v, and the proof has the state %d", d.sent(clientEnd), d.conn.proof.state)
	}
	d.step.policy.gated = 0
	if d.command(commandRecheck, 0); !d.clientGets(flagFIN) {
		t.Error("the client gets no FIN, although the backup has diverged")
	}
}

// The primary closes, the backup has sent much more, and the proof does not come. The client probably has half a
// response, and must not take it for a whole one.
func TestCutOffResponseEndsInReset(t *testing.T) {
	d := newPacketTest(t, false)
	d.answer(leg1, 1000, 10_000, 0) // its first segment is lost
	d.answer(leg0, 0, 3000, 0)
	d.answer(leg0, 3000, 3000, flagFIN)
	d.acknowledge(3000, openWindow)
	var flags []uint8
	const outage = 120_000 // PRIMARY_OUTAGE, for which the data plane awaits the backup's retransmission
	for range outage/lagLimit + 2 {
		d.wait(lagLimit)
		d.command(commandRecheck, 0)
		if s := d.sent(clientEnd); s != nil {
			flags = append(flags, s.flags&(flagFIN|flagRST))
		}
	}
	if slices.Contains(flags, flagFIN) || !slices.Contains(flags, flagRST) {
		t.Errorf("the client gets segments with the flags %v, want a RST and no FIN", flags)
	}
}

// The client's later bytes reply to the primary's responses, so a stateless backup that has diverged must not get them.
func TestDivergedBackupIsReset(t *testing.T) {
	for _, stateful := range []bool{false, true} {
		d := newPacketTest(t, stateful)
		d.step.policy.gated = 0
		d.answer(leg0, 0, 100, 0)
		d.command(u8(conn.CommandDiverged), 0)
		isReset := d.sent(leg1) != nil && d.sent(leg1).flags&flagRST != 0
		d.receive(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst + 100, length: 20, flags: flagACK, window: openWindow})
		getsRequest := d.sent(leg1) != nil && d.sent(leg1).length > 0
		if isReset == stateful || getsRequest != stateful || d.sent(leg0).flags&flagRST != 0 {
			t.Errorf("stateful: %t; the backup is reset: %t, and gets the request: %t; the primary gets %+v", stateful, isReset, getsRequest, d.sent(leg0))
		}
	}
}

// An operator's failover must wait for the proof, spare the backup, and never happen to a stateful service.
func TestManualFailover(t *testing.T) {
	for _, stateful := range []bool{false, true} {
		d := newPacketTest(t, stateful)
		d.answer(leg0, 0, 100, 0)
		d.command(commandFailOver, leg0)
		d.answer(leg1, 0, 0, 0) // to the probe
		d.command(commandFailOver, leg0)
		d.wantBothLegs()
		d.answer(leg1, 0, 100, 0)
		d.command(commandFailOver, leg1)
		d.wantBothLegs()
		if d.command(commandFailOver, leg0); stateful {
			d.wantBothLegs()
			continue
		}
		if reset := d.sent(leg0); reset == nil || reset.flags&flagRST == 0 || d.clientGets(flagRST) {
			t.Fatalf("the primary gets %+v, and the client %+v", reset, d.sent(clientEnd))
		}
		if d.answer(leg1, 100, 200, 0); d.sent(clientEnd) == nil || d.sent(clientEnd).length != 100 {
			t.Fatalf("the client gets %+v of the backup's response", d.sent(clientEnd))
		}
	}
}

// The proof stays complete while the backup is silent, or takes no more of an upload. Its primary must stay nevertheless.
func TestManualFailoverNeedsWorkingBackup(t *testing.T) {
	d := newPacketTest(t, false)
	d.wait(5000)
	if d.command(commandFailOver, leg0); d.sent(leg1) == nil {
		t.Fatal("the backup gets no probe")
	}
	d.command(commandFailOver, leg0)
	d.wantBothLegs()
	d.receive(clientEnd, segment{seq: packetTestFirst + d.asked, ack: packetTestFirst, length: 1000, flags: flagACK, window: openWindow})
	d.answer(leg1, 0, 0, 0)
	d.asked += 1000
	d.answer(leg0, 0, 0, 0)
	d.command(commandFailOver, leg0)
	d.wantBothLegs()
	d.answer(leg1, 0, 0, 0)
	if d.command(commandFailOver, leg0); d.step.effects.lost[leg0] != lostManual {
		t.Fatal("the primary stays, although the backup has caught up")
	}
}

// The backup has closed an idle connection. See must_leave().
func TestDrainedServerOutlastsClosedOne(t *testing.T) {
	for _, isDrained := range []bool{true, false} {
		d := newPacketTest(t, false)
		d.wait(10)
		d.answer(leg0, 0, 10, 0)
		d.answer(leg1, 0, 10, flagFIN)
		d.acknowledge(10, openWindow)
		d.step.policy.has_session = 1
		d.step.policy.not_up = 1 << leg0
		d.step.policy.drained = flag(isDrained) << leg0
		d.wait(rtoMin)
		d.answer(leg1, 10, 10, flagFIN)
		if stays := hasLeg(&d.conn, leg0); stays != isDrained {
			t.Errorf("the primary is only drained: %t; it keeps its leg: %t", isDrained, stays)
		}
	}
}

// A server that hangs counts as drained. The backup has sent a whole response. See must_leave().
func TestDrainedServerDelaysNoResponse(t *testing.T) {
	d := newPacketTest(t, false)
	d.step.policy.has_session = 1
	d.answer(leg1, 0, 10, flagFIN)
	d.step.policy.not_up = 1 << leg0
	d.step.policy.drained = 1 << leg0
	d.conn.leg[leg1].close_confirmed = 1
	d.command(commandRecheck, 0)
	if hasLeg(&d.conn, leg0) {
		t.Error("the client still waits for the primary")
	}
}

// The backup may have failed too since the primary's last probe. See has_missed_probes().
func TestSilentServerGoesWhenOtherIsHeard(t *testing.T) {
	d := newPacketTest(t, false)
	request := segment{seq: packetTestFirst + d.asked, ack: packetTestFirst, length: 20, flags: flagACK, window: openWindow}
	d.asked += request.length
	for _, pause := range []uint32{0, 200, 400, 800, 1600} {
		d.wantBothLegs()
		d.wait(pause)
		d.receive(clientEnd, request)
		d.wantBothLegs()
		d.answer(leg1, 0, 0, 0)
	}
	d.wantLost(leg0, lostSilent)
}

// A late primary is only reported, and loses its leg at the long deadline. Without a daemon, nobody would act on that report. The
// primary must have been heard after the deadline, because its response may have gone to another gateway. See has_lagged().
func TestLatePrimary(t *testing.T) {
	for daemonRuns, deadline := range map[bool]int{true: 16 * lagLimit, false: lagLimit} {
		d := newPacketTest(t, false)
		d.step.policy.daemon_runs = flag(daemonRuns)
		d.answer(leg1, 0, 10, 0)
		const interval = lagLimit/2 + 1
		for waited := interval; waited < deadline+interval; waited += interval {
			d.wantBothLegs()
			d.wait(interval)
			d.answer(leg1, 0, 10, 0)
			d.wantBothLegs()
			if d.answer(leg0, 0, 0, 0); d.isLate(leg0) != (waited > lagLimit) { // the reply to a probe
				t.Fatalf("after %d ms, the primary is late: %t", waited, d.isLate(leg0))
			}
		}
		d.wantLost(leg0, lostLags)
	}
}

// After a takeover, the data plane probes a server that sends a keep-alive. See were_both_silent().
func TestNewProbeIsNoOutage(t *testing.T) {
	d := newPacketTest(t, false)
	d.conn.takeover = u8(conn.TakeoverRecent)
	d.answer(leg1, 0, 10, 0)
	d.answer(leg0, 0, 20, 0)
	d.acknowledge(20, openWindow)
	keepAlive := segment{seq: packetTestFirst + 9, ack: packetTestFirst + d.asked, flags: flagACK} // of a backup that hangs
	d.receive(leg1, keepAlive)
	d.wait(keepAliveEvery)
	d.receive(leg1, keepAlive)
	if d.conn.leg[leg1].lag == 0 {
		t.Error("the backup no longer counts as behind, although its window is still closed")
	}
}

// The backup's FIN comes before the daemon has applied the masks. See may_be_masked().
func TestShortBackupAwaitsMasks(t *testing.T) {
	d := newPacketTest(t, false)
	d.step.policy.has_masks = 1
	d.step.policy.store_is_crowded = 1 // so only digests are kept, which the shorter response never reaches
	d.answer(leg0, 0, 11, 0)
	d.answer(leg1, 0, 10, flagFIN)
	d.wantBothLegs()
	d.command(commandPortOpen, leg1)
	d.wantBothLegs()
	d.answer(leg0, 11, 2000, 0) // more than masked text can explain
	d.wantLost(leg1, lostEnded)
}

// An overloaded server drops a SYN, and the spare server is dead. The client must go on waiting for the overloaded server.
func TestRefusalOfSpareLeavesSilentServer(t *testing.T) {
	d := &packetTest{t: t}
	d.step.choice.legs = 1 << leg0
	d.step.choice.spare = 1 << leg1
	initConn(&d.conn, 0)
	syn := segment{seq: packetTestFirst - 1, flags: flagSYN, window: 65535}
	d.receive(clientEnd, syn)
	d.step.now += 1000
	if d.receive(clientEnd, syn); d.sent(leg1) == nil {
		t.Fatal("the spare server gets no SYN")
	}
	if d.receive(leg1, segment{ack: packetTestFirst, flags: flagRST | flagACK}); d.clientGets(flagRST) || d.sent(leg0) == nil {
		t.Errorf("the client gets %+v, and the silent server %+v", d.sent(clientEnd), d.sent(leg0))
	}
}

// A repeated SYN has the client's MSS, whatever the server has answered to the first one.
func TestRepeatedSYNHasClientsMSS(t *testing.T) {
	d := newOpeningPacketTest(t, false)
	answer := packetTestSYNACK
	answer.mss = 8960
	d.receive(leg1, answer)
	d.step.policy.not_up = 1 << leg0
	d.command(commandRecheck, 0)
	if syn := d.sent(leg1); syn == nil || syn.mss != packetTestSYN.mss {
		t.Errorf("the server gets %+v", syn)
	}
}

// A new client leaves a silent server as soon as that is down, and not only when somebody repeats a SYN. But the other server's
// first SYN-ACK is too old to open the connection.
func TestOpeningLeavesServerThatIsDown(t *testing.T) {
	for _, stateful := range []bool{false, true} {
		d := newOpeningPacketTest(t, stateful)
		d.receive(leg1, packetTestSYNACK)
		if d.command(commandRecheck, 0); d.clientGets(flagSYN) || d.sent(leg1) != nil {
			t.Errorf("stateful is %t: the connection leaves a server that is up", stateful)
		}
		d.step.policy.not_up = 1 << leg0
		if d.command(commandRecheck, 0); d.clientGets(flagSYN) || (d.sent(leg1) == nil) != stateful {
			t.Errorf("stateful is %t: the client gets %+v, and the other server %+v", stateful, d.sent(clientEnd), d.sent(leg1))
		}
		if d.receive(leg1, packetTestSYNACK); d.clientGets(flagSYN) == stateful {
			t.Errorf("stateful is %t: the client gets %+v", stateful, d.sent(clientEnd))
		}
	}
}

func TestOpeningMovesToSpareThatIsUp(t *testing.T) {
	for notUp, moves := range map[u8]bool{0: false, 1 << leg0: true, 1 << leg1: false, 1<<leg0 | 1<<leg1: false} {
		d := &packetTest{t: t}
		d.step.choice.legs, d.step.choice.spare = 1<<leg0, 1<<leg1
		initConn(&d.conn, 0)
		d.receive(clientEnd, packetTestSYN)
		d.step.policy.not_up = notUp
		if d.command(commandRecheck, 0); (d.sent(leg1) != nil) != moves {
			t.Errorf("not up: %b; the spare gets %+v", notUp, d.sent(leg1))
		}
	}
}

// A further server replaces only a leg that has got nowhere, and never the last silent one. See replaceable_leg().
func TestReplaceableLeg(t *testing.T) {
	type input struct {
		from uint8
		segment
	}
	refusal := segment{ack: packetTestFirst, flags: flagRST | flagACK}
	otherSYN := packetTestSYN
	otherSYN.seq += 1 << 20
	for name, tc := range map[string]struct {
		before []input
		next   input
		want   uint8
	}{
		"both are silent":                  {nil, input{clientEnd, packetTestSYN}, leg1},
		"one refuses, and one is silent":   {[]input{{leg0, refusal}}, input{clientEnd, packetTestSYN}, leg0},
		"both refuse":                      {[]input{{leg0, refusal}}, input{leg1, refusal}, leg0},
		"one refuses twice":                {[]input{{leg0, refusal}}, input{leg0, refusal}, nobody},
		"the other server may still reply": {nil, input{leg0, refusal}, nobody},
		"one has accepted":                 {[]input{{leg1, packetTestSYNACK}}, input{clientEnd, packetTestSYN}, nobody},
		"the SYN may be forged":            {nil, input{clientEnd, otherSYN}, nobody},
	} {
		d := newOpeningPacketTest(t, false)
		for _, each := range tc.before {
			d.receive(each.from, each.segment)
		}
		d.wait(1000)
		d.prepare(tc.next.from, tc.next.segment)
		if got := replaceableLeg(&d.conn, &d.step); got != tc.want {
			t.Errorf("%s: leg %d is replaceable, want %d", name, got, tc.want)
		}
	}
}

// A gateway that was frozen or cut off may have had a successor, which has given the client more of the primary's bytes. See
// is_client_position_known().
func TestFailoverAsksSilentClient(t *testing.T) {
	for _, clientHas := range []uint32{0, 4} {
		d := newPacketTest(t, false)
		d.step.policy.has_peers, d.step.policy.hold_limit, d.conn.gate.status = 1, defaultHold, u8(conn.GateClosed)
		d.wait(5000)
		if d.answer(leg0, 0, 0, flagRST); d.sent(clientEnd) == nil {
			t.Fatal("the client gets no probe")
		}
		d.acknowledge(clientHas, openWindow)
		d.answer(leg1, 0, 10, 0)
		if passes := d.sent(clientEnd) != nil && d.sent(clientEnd).length > 0; passes != (clientHas == 0) {
			t.Errorf("the client has %d bytes that this gateway has not sent, and gets the backup's bytes: %t", clientHas, passes)
		}
	}
}

// Both servers send a last response and a RST. The client gets the response first, although it has to wait for the standby.
func TestLastWordsPrecedeReset(t *testing.T) {
	d := newPacketTest(t, false)
	d.step.policy.needs_confirmation, d.step.policy.hold_limit, d.conn.gate.status = 1, defaultHold, u8(conn.GateClosed)
	for _, l := range []uint8{leg0, leg1} {
		d.answer(l, 0, 10, 0)
		if d.answer(l, 10, 10, flagRST); d.clientGets(flagRST) {
			t.Fatal("the client is reset before it has the response")
		}
	}
	d.step.command.attempt = d.conn.gate.confirm_seq
	d.command(u8(conn.CommandConfirm), 0)
	d.step.origin = originReleased
	d.receive(leg1, segment{seq: packetTestFirst, length: 10, flags: flagACK})
	if out := d.sent(clientEnd); out == nil || out.length != 10 {
		t.Fatalf("the client gets %+v, want the response", out)
	}
	d.step.origin = originWire
	if d.acknowledge(10, openWindow); !d.clientGets(flagRST) {
		t.Error("the client gets no RST after the response")
	}
}

// A backup that is short of memory has taken back its window. That server ignores each ACK with a number beyond the window.
func TestACKFitsShrunkWindow(t *testing.T) {
	d := newPacketTest(t, false)
	edge := packetTestFirst + d.asked
	d.receive(clientEnd, segment{seq: edge, ack: packetTestFirst, length: 500, flags: flagACK, window: openWindow})
	d.asked += 500
	d.answer(leg0, 0, 2000, 0)
	d.acknowledge(1000, openWindow)
	d.receive(leg1, segment{seq: packetTestFirst, ack: edge, length: 1000, flags: flagACK})
	if s := d.sent(leg1); s == nil || s.seq != edge {
		t.Errorf("the gateway's ACK is %+v, want the number %d", s, edge)
	}
	d.acknowledge(2000, openWindow)
	if s := d.sent(leg1); s == nil || s.seq != edge {
		t.Errorf("the client's ACK becomes %+v, want the number %d", s, edge)
	}
}

// Other servers accept segments beyond the window that they took back, and ignore the window in each ACK with a lower number.
func TestWindowUpdateHasBothNumbers(t *testing.T) {
	d := newPacketTest(t, false)
	edge := packetTestFirst + d.asked
	d.receive(clientEnd, segment{seq: edge, ack: packetTestFirst, length: 500, flags: flagACK})
	d.receive(leg1, segment{seq: packetTestFirst, ack: edge, flags: flagACK})
	if d.acknowledge(0, 0); d.step.effects.twice != 0 {
		t.Error("an ACK with a closed window is sent twice")
	}
	d.acknowledge(0, openWindow)
	if s := d.sent(leg1); s == nil || s.seq != edge {
		t.Errorf("the window update becomes %+v, want the number %d", s, edge)
	}
	if e := d.step.effects; e.twice != 1<<leg0|1<<leg1 || uint32(e.probe_seq[leg1]) != edge+500 {
		t.Errorf("the legs %b get copies with the numbers %v, want both legs and %d", e.twice, e.probe_seq, edge+500)
	}
}
