//go:build cgo

package model

import (
	"math/rand/v2"
	"testing"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/types/conn"
)

// chunk is the length of the segments in these packet tests.
const chunk = 1000

// noise is the content of a response. Zeros would not change a digest.
var noise = func() []byte {
	data := make([]byte, 100*chunk)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data) // cannot fail
	return data
}()

// answerNoise is like answer, with the bytes of noise. It reports whether the whole payload passes.
func (p *packetTest) answerNoise(leg uint8, from, to uint32) bool {
	p.receivePayload(leg, segment{seq: packetTestFirst + from, length: to - from, ack: packetTestFirst + p.asked, flags: flagACK, window: openWindow}, noise[from:to])
	return p.step.found.pass != 0 && p.sent(clientEnd).length == to-from
}

// answerEverySecond sends a number of chunks with a gap after each. It returns how many chunks pass.
func (p *packetTest) answerEverySecond(leg uint8, from, count uint32) (passed uint32) {
	for i := range count {
		if at := from + 2*i*chunk; p.answerNoise(leg, at, at+chunk) {
			passed++
		}
	}
	return passed
}

func (p *packetTest) hasDigestOfNoise(end uint32) bool {
	return uint64(p.conn.delivered.sum) == key.Sum(packetTestFirst+packetTestResponse, noise[packetTestResponse:end])
}

// With one leg, each segment passes and the digest stays right, however the segments are ordered.
func TestAnyOrderPasses(t *testing.T) {
	const chunks = 8 * maxGaps
	for _, seed := range labtest.Seeds(t, 200) {
		d := newHTTPPacketTest(t)
		for _, i := range rand.New(rand.NewPCG(seed, 0)).Perm(chunks) {
			if at := packetTestResponse + uint32(i)*chunk; !d.answerNoise(leg0, at, at+chunk) {
				t.Fatalf("seed %d: chunk %d does not pass", seed, i)
			}
		}
		d.acknowledge(packetTestResponse+chunks*chunk, openWindow)
		if !d.hasDigestOfNoise(d.acked) || d.conn.delivered.is_void != 0 {
			t.Fatalf("seed %d: the digest is lost: %+v", seed, d.conn.delivered)
		}
	}
}

// A retransmission spans all gaps. The daemon learns whether that has spoiled the digest. See record_delivered().
func TestRepeatAcrossGaps(t *testing.T) {
	for gaps, keepsDigest := range map[uint32]bool{maxGaps: true, maxGaps + 1: false} {
		d := newHTTPPacketTest(t)
		end := packetTestResponse + 2*gaps*chunk
		d.answerEverySecond(leg0, packetTestResponse+chunk, gaps)
		d.answerNoise(leg0, packetTestResponse, end)
		if isRight, isVoid := d.hasDigestOfNoise(end), d.conn.delivered.is_void != 0; isRight != keepsDigest || isVoid == keepsDigest {
			t.Errorf("%d gaps: the digest is right: %t; it is reported as void: %t", gaps, isRight, isVoid)
		}
		d.acknowledge(end, openWindow)
		if d.request(10); d.conn.delivered.is_void != 0 {
			t.Errorf("%d gaps: the digest stays void for the next response", gaps)
		}
	}
}

// Late segments of the backup neither stop the gate nor make the gateway report a loss.
func TestGapsAtClosedGate(t *testing.T) {
	const end = 2 * maxGaps * chunk
	d := newPacketTest(t, true)
	d.answerNoise(leg0, 0, end)
	for _, first := range []uint32{chunk, 0} {
		if passed := d.answerEverySecond(leg1, first, maxGaps); passed != maxGaps || d.sent(leg1) != nil {
			t.Fatalf("%d of %d segments pass, and the backup gets %+v", passed, maxGaps, d.sent(leg1))
		}
	}
	if same := d.conn.proof.equal_to - packetTestFirst; same != end {
		t.Errorf("%d of %d bytes are proven", same, end)
	}
}

// A server's first segment is lost and not repeated in time. The gate opens only if the backup's copy is missing. See awaits_primary().
func TestGateStaysClosedAtGapOfPrimary(t *testing.T) {
	const end = 3 * chunk
	for _, first := range []struct{ ofPrimary, ofBackup uint32 }{{chunk, 0}, {0, chunk}, {chunk, chunk}} {
		d := newPacketTest(t, false)
		d.step.policy.hold_limit, d.conn.gate.status = defaultHold, u8(conn.GateClosed)
		d.answerNoise(leg1, first.ofBackup, end)
		d.answerNoise(leg0, first.ofPrimary, end)
		d.wait(defaultHold)
		d.command(commandRecheck, leg0)
		if isClosed := d.conn.gate.status == u8(conn.GateClosed); isClosed != (first.ofBackup == 0) {
			t.Errorf("first bytes %+v: the gate is closed: %t", first, isClosed)
		}
	}
}

// The mark moves over the gaps of both servers, so that each range is digested from the store.
func TestGapsAreDigested(t *testing.T) {
	const end = (2*maxGaps + 1) * chunk
	d := newPacketTest(t, false)
	d.answerEverySecond(leg0, chunk, maxGaps)
	d.answerEverySecond(leg1, chunk/2, maxGaps)
	d.step.policy.store_is_crowded = 1
	d.answerNoise(leg0, 0, end)
	d.answerNoise(leg1, 0, end)
	if !isProtected(&d.conn) {
		t.Errorf("the digests disagree: %+v", d.conn.proof)
	}
}

// The gate opens with two holes. When the daemon has filled the first hole, it learns of the second hole.
func TestReleaseGoesOnAfterHole(t *testing.T) {
	d := newPacketTest(t, true)
	d.answerNoise(leg0, 0, 4*chunk)
	d.answerEverySecond(leg1, chunk, 2)
	d.step.policy.out = 1 << leg1
	d.command(commandRecheck, leg0)
	d.step.origin = originReleased
	if !d.answerNoise(leg0, 0, chunk) || d.step.effects.report == 0 {
		t.Errorf("the client gets %+v, and the report is %d", d.sent(clientEnd), d.step.effects.report)
	}
}

// The backup learns of the client's gap only if the gap lasts, or if its own segment is missing. See hides_gap().
func TestLatePacketIsHiddenFromBackup(t *testing.T) {
	later := block{chunk, 5 * chunk}
	for name, blocks := range map[string][]block{"with SACK": {later}, "without SACK": nil} {
		d := newPacketTest(t, true)
		isTold := func(leg uint8) bool {
			d.receive(clientEnd, sack(d.asked, 0, blocks...))
			return d.sent(leg) != nil && int(d.sent(leg).sacks) == len(blocks)
		}
		d.answer(leg0, 0, later.right, 0)
		d.answer(leg1, later.left, later.right, 0)
		if !isTold(leg1) {
			t.Errorf("%s: the backup does not learn of its own gap", name)
		}
		if d.answer(leg1, 0, later.left, 0); isTold(leg1) || !isTold(leg0) {
			t.Errorf("%s: only the primary must learn of a new gap", name)
		}
		if d.wait(reordering); !isTold(leg1) {
			t.Errorf("%s: the backup does not learn of a loss", name)
		}
	}
}

// A retransmission has crossed its acknowledgement. See add_own_sacks().
func TestDSACKOfGateway(t *testing.T) {
	d := newPacketTest(t, false)
	d.answer(leg0, 0, 2*chunk, 0)
	d.acknowledge(2*chunk, openWindow)
	d.answer(leg0, 0, chunk, 0)
	d.wantSACKs(leg0, block{0, chunk})
	d.answer(leg1, 0, chunk, 0) // the backup only lags
	d.wantSACKs(leg1)
}
