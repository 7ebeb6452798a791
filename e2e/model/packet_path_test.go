//go:build cgo

package model

import (
	"slices"
	"testing"

	"sttcp/proxy/types/conn"
)

// sack returns a bare ACK with SACK blocks.
func sack(seq, ack uint32, blocks ...block) segment {
	s := segment{seq: packetTestFirst + seq, ack: packetTestFirst + ack, flags: flagACK, window: openWindow, sacks: uint8(len(blocks))}
	for i, b := range blocks {
		s.sack[2*i], s.sack[2*i+1] = packetTestFirst+b.left, packetTestFirst+b.right
	}
	return s
}

// wantSACKs checks the SACK blocks that the last step has sent to an end.
func (p *packetTest) wantSACKs(end uint8, want ...block) {
	p.t.Helper()
	var got []block
	if s := p.sent(end); s != nil {
		for i := range s.sacks {
			got = append(got, block{s.sack[2*i] - packetTestFirst, s.sack[2*i+1] - packetTestFirst})
		}
	}
	if !slices.Equal(got, want) {
		p.t.Fatalf("end %d gets the SACK blocks %v, want %v", end, got, want)
	}
}

// The client learns that a retransmission was needless only if it was needless for both servers.
func TestDSACKOfBothServers(t *testing.T) {
	d := newPacketTest(t, false)
	request := block{0, d.asked}
	d.receive(leg0, sack(0, d.asked, request))
	d.wantSACKs(clientEnd)
	d.receive(leg1, sack(0, d.asked, request))
	d.wantSACKs(clientEnd, request)
}

// At a closed gate both servers learn what the client has lost, but only the primary's retransmission passes.
func TestLossBehindGate(t *testing.T) {
	d := newPacketTest(t, true)
	d.answerBoth(0, 3000)
	d.receive(clientEnd, sack(d.asked, 0, block{1000, 3000}))
	d.wait(reordering)
	d.receive(clientEnd, sack(d.asked, 0, block{1000, 3000}))
	for _, leg := range []uint8{leg0, leg1} {
		d.wantSACKs(leg, block{1000, 3000})
	}
	for _, leg := range []uint8{leg1, leg0} {
		d.answer(leg, 0, 1000, 0)
		if passes := d.step.found.pass != 0; passes != (leg == leg0) {
			t.Errorf("the retransmission of s%d passes: %t", leg, passes)
		}
	}
}

// A segment is lost between a server and a closed gate, and the later bytes cannot pass. See must_report_gap().
func TestLossBeforeGate(t *testing.T) {
	d := newPacketTest(t, true)
	d.answerBoth(0, 1000)
	d.answer(leg1, 2000, 20_000, 0)
	d.answer(leg0, 1000, 20_000, 0)
	d.wantSACKs(leg1)
	d.acknowledge(1000, openWindow)
	d.wantSACKs(leg1, block{2000, 2000 + 3*1460})
}

// The client itself answers a server that repeats its SYN-ACK.
func TestRepeatedSYNACKReachesClient(t *testing.T) {
	d := newPacketTest(t, false)
	d.receive(leg1, segment{seq: packetTestFirst - 1, ack: packetTestFirst, flags: flagSYN | flagACK})
	if d.sent(leg1) != nil || d.sent(clientEnd) == nil {
		t.Fatalf("s1 gets %+v and the client %+v, want only a probe of the client", d.sent(leg1), d.sent(clientEnd))
	}
}

// Amid losses, a closed gate forwards the client's D-SACKs only for whole segments. See is_misleading_dsack().
func TestDSACKOfClient(t *testing.T) {
	received := block{2000, 3000}
	for _, duplicate := range []block{{500, 1000}, {2000, 2500}} {
		for isClosed, want := range map[bool][]block{false: {duplicate, received}, true: {received}} {
			d := newPacketTest(t, isClosed)
			d.answerBoth(0, 3000)
			d.receive(clientEnd, sack(d.asked, 1000, duplicate, received))
			d.wantSACKs(leg0, want...)
		}
	}
	whole := block{0, 1448}
	d := newPacketTest(t, true)
	d.answerBoth(0, 3000)
	d.receive(clientEnd, sack(d.asked, 3000, whole))
	d.wantSACKs(leg0, whole)
	d.wantSACKs(leg1)
}

// Both servers learn that their tail loss probes were needless. See answers_loss_probe().
func TestDSACKOfLossProbe(t *testing.T) {
	d := newPacketTest(t, true)
	d.answerBoth(0, 3000)
	d.answerBoth(2500, 3000)
	d.receive(clientEnd, sack(d.asked, 3000))
	probe := block{2500, 3000}
	d.receive(clientEnd, sack(d.asked, 3000, probe))
	d.wantSACKs(leg0, probe)
	d.wantSACKs(leg1, probe)
}

// answerBoth sends the same bytes of both servers.
func (p *packetTest) answerBoth(from, to uint32) {
	p.answer(leg0, from, to, 0)
	p.answer(leg1, from, to, 0)
}

// wantOnlyACK checks that the last step has sent both servers an acknowledgement number, and no SACK block.
func (p *packetTest) wantOnlyACK(upTo uint32) {
	p.t.Helper()
	for _, leg := range []uint8{leg0, leg1} {
		if s := p.sent(leg); s == nil || s.ack != packetTestFirst+upTo {
			p.t.Fatalf("s%d gets %+v, want the acknowledgement number %d", leg, s, packetTestFirst+upTo)
		}
		p.wantSACKs(leg)
	}
}

// takeOverGaps takes over a closed gate whose client lacks every second thousand of 6000 bytes, and fills the first gap.
func takeOverGaps(t *testing.T) *packetTest {
	d := newPacketTest(t, true)
	d.step.policy.stateful, d.step.policy.hold_limit = 0, 150
	prev := d.conn
	copyReplicated(&d.conn, &prev)
	d.command(commandRecheck, 0)
	d.answerBoth(6000, 6000)
	d.receive(clientEnd, sack(d.asked, 0, block{5000, 6000}, block{3000, 4000}, block{1000, 2000}))
	d.answerBoth(0, 1000)
	d.receive(clientEnd, sack(d.asked, 2000, block{5000, 6000}, block{3000, 4000}))
	return d
}

// After a takeover, the servers must repeat the bytes between the client's gaps too. See record_client_ack().
func TestRenegingAfterTakeover(t *testing.T) {
	d := takeOverGaps(t)
	d.wantOnlyACK(1000)
	d.wait(500)
	d.answer(leg0, 1000, 6000, 0)
	if d.step.found.pass != 0 && d.sent(clientEnd).length > 1000 {
		t.Fatal("the gate has opened, although the backup is not late")
	}
	d.answer(leg1, 1000, 6000, 0)
	if s := d.sent(clientEnd); s == nil || s.seq+s.length != packetTestFirst+6000 {
		t.Fatalf("the client gets %+v, want all remaining bytes", s)
	}
}

// Another gateway has acknowledged the bytes between the client's gaps to the backup, which therefore cannot repeat them.
func TestRenegingEnds(t *testing.T) {
	d := takeOverGaps(t)
	d.step.policy.hold_limit = 2000
	d.answer(leg0, 1000, 6000, 0)
	d.wait(1100)
	d.answerBoth(2000, 3000)
	d.wantBothLegs()
	if same := d.conn.proof.equal_to - packetTestFirst; same != 3000 {
		t.Fatalf("%d bytes are proven, want 3000", same)
	}
}

// The backup is lost while one of its segments is missing, and a later segment has passed. See can_fill_hole().
func TestOpenedGateFillsItsHole(t *testing.T) {
	d := newPacketTest(t, true)
	d.answer(leg0, 0, 2000, 0)
	d.answer(leg1, 1000, 2000, 0)
	d.step.policy.out = 1 << leg1
	d.command(u8(conn.CommandRecheck), leg0)
	if kept := d.conn.proof.kept[leg0]; kept != packetTestFirst || d.step.effects.report == 0 {
		t.Errorf("the store has the bytes from %d on, and the report is %d; the daemon must release all", kept-packetTestFirst, d.step.effects.report)
	}
}

// A primary that pauses in a download may be working on the rest, which a broken backup sends at once.
func TestStalledDownloadKeepsItsPrimary(t *testing.T) {
	d := newPacketTest(t, false)
	for d.acked <= downloadLength {
		d.answerBoth(d.acked, d.acked+chunk)
		d.acknowledge(d.acked+chunk, openWindow)
	}
	for range 4 {
		d.answer(leg1, d.acked, d.acked+chunk, 0)
		d.answer(leg0, d.acked, d.acked, 0)
		if d.wantBothLegs(); d.conn.primary != leg0 {
			t.Fatal("the backup has become the primary")
		}
		d.wait(lagLimit / 2)
	}
}

// The primary falls silent while the client lacks a segment and the backup lags. See shadow_must_repair().
func TestLaggingBackupRepairsLoss(t *testing.T) {
	d := newPacketTest(t, false)
	d.answerNoise(leg0, 0, 4*chunk)
	d.answerNoise(leg1, 0, 2*chunk)
	d.receive(clientEnd, sack(d.asked, chunk, block{2 * chunk, 4 * chunk}))
	if d.answerNoise(leg1, chunk, 2*chunk) {
		t.Fatal("the backup's retransmission passes, although the primary may still send its own")
	}
	d.wait(500)
	if !d.answerNoise(leg1, chunk, 2*chunk) {
		t.Fatal("the client does not get the lost segment, so the backup can never catch up")
	}
	if d.answer(leg1, 2*chunk, 3*chunk, 0); d.step.found.pass != 0 {
		t.Fatal("the client gets bytes that differ from the primary's")
	}
}
