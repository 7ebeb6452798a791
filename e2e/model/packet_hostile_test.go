//go:build cgo

package model

import (
	"slices"
	"testing"
)

// newHeaderPacketTest has sent the client the SYN-ACK. Both servers still lack the PROXY header.
func newHeaderPacketTest(t *testing.T, serverWindow uint16) *packetTest {
	d := newOpeningPacketTest(t, false)
	initConn(&d.conn, len(headerV1))
	d.receive(clientEnd, packetTestSYN)
	synACK := packetTestSYNACK
	synACK.ack -= uint32(len(headerV1))
	synACK.window = serverWindow
	d.receive(leg0, synACK)
	d.receive(leg1, synACK)
	return d
}

// clientSegment returns a segment of the client that begins at an offset of its stream, and acknowledges the SYN-ACK.
func clientSegment(offset int, length uint32, flags uint8) segment {
	return segment{seq: uint32(packetTestFirst + offset), ack: packetTestFirst, length: length, flags: flagACK | flags, window: openWindow}
}

func TestClientCannotReachHeader(t *testing.T) {
	for name, test := range map[string]struct {
		segment
		passes bool
	}{
		"first bytes":            {clientSegment(0, 10, 0), true},
		"keep-alive with a byte": {clientSegment(-1, 1, 0), false},
		"early bytes":            {clientSegment(-len(headerV1), 100, 0), false},
		"early bytes with a FIN": {clientSegment(-5, 5, flagFIN), false},
		"early urgent pointer":   {clientSegment(-1, 1, flagURG), false},
	} {
		d := newHeaderPacketTest(t, openWindow)
		if d.receive(clientEnd, test.segment); d.forwards(leg0) != test.passes {
			t.Errorf("%s: s0 gets %+v", name, d.sent(leg0))
		}
	}
}

// A server with SYN cookies would accept a connection that the gateway takes for half-open.
func TestHandshakeNeedsExactAcknowledgement(t *testing.T) {
	d := newHeaderPacketTest(t, openWindow)
	if d.receive(clientEnd, clientSegment(-1, 0, 0).acknowledging(-1)); d.sent(leg0) != nil {
		t.Errorf("s0 gets %+v", d.sent(leg0))
	}
}

// The window that the store leaves is smaller than a unit of the client's window scale.
func TestCrowdedStoreLeavesAWindow(t *testing.T) {
	d := newPacketTest(t, true)
	d.conn.client.wscale, d.step.policy.gate_window = 14, headLength/2
	if d.acknowledge(0, 30); d.sent(leg1).window == 0 {
		t.Error("s1 gets a window of 0")
	}
}

// A probe carries the client's data, with a number that is lower by FAR.
func TestRecoveryCarriesNoDataToHeader(t *testing.T) {
	d := newHeaderPacketTest(t, openWindow)
	prev := d.conn
	copyReplicated(&d.conn, &prev)
	if d.receive(clientEnd, clientSegment(far-len(headerV1), 100, 0)); d.forwards(leg0) {
		t.Errorf("s0 gets %+v", d.sent(leg0))
	}
}

// The header is repeated for a server that reports its loss. But a server that rejects the header replies in the same way.
func TestHeaderIsRepeatedOnceForEachSegment(t *testing.T) {
	d := newHeaderPacketTest(t, openWindow)
	d.receive(clientEnd, clientSegment(0, 10, 0))
	d.wantHeaderRepeatedOnce(t)
}

// A SYN proxy announces a window of 0, and discards the header. The server behind it may wait for the header before it greets.
func TestHeaderIsRepeatedWhenWindowOpens(t *testing.T) {
	d := newHeaderPacketTest(t, 0)
	d.receive(clientEnd, clientSegment(0, 0, 0))
	d.wantHeaderRepeatedOnce(t)
}

// wantHeaderRepeatedOnce lets s0 send two ACKs that do not cover the header. Only the first ACK may draw the header.
func (p *packetTest) wantHeaderRepeatedOnce(t *testing.T) {
	t.Helper()
	for _, want := range []u8{1 << leg0, 0} {
		p.receive(leg0, clientSegment(0, 0, 0).acknowledging(-len(headerV1)))
		if got := p.step.effects.headers; got != want {
			t.Fatalf("the legs that get the header are %02b, want %02b", got, want)
		}
	}
}

// acknowledging returns the segment with an acknowledgement number at an offset of the other stream.
func (s segment) acknowledging(offset int) segment {
	s.ack = uint32(packetTestFirst + offset)
	return s
}

// resetNumbers returns the sequence numbers of the RSTs that the last step has sent to a server.
func (p *packetTest) resetNumbers(l uint8) (numbers []uint32) {
	if s := p.sent(l); s != nil && s.flags&flagRST != 0 {
		numbers = append(numbers, s.seq)
	}
	if p.step.effects.twice&(1<<l) != 0 {
		numbers = append(numbers, uint32(p.step.effects.probe_seq[l]))
	}
	return numbers
}

// The client has left a gap, and the server need not send a challenge ACK.
func TestResetHasTheServersNumber(t *testing.T) {
	for name, end := range map[string]func(*packetTest){
		"client":                     func(d *packetTest) { d.receive(clientEnd, clientSegment(120, 0, flagRST)) },
		"client, with an old number": func(d *packetTest) { d.receive(clientEnd, clientSegment(20, 0, flagRST)) },
		"gateway":                    func(d *packetTest) { d.command(commandKill, 0) },
	} {
		d := newPacketTest(t, false)
		d.receive(clientEnd, clientSegment(120, 0, 0))
		end(d)
		if got, want := d.resetNumbers(leg0), []uint32{packetTestFirst + 20, packetTestFirst + 120}; !slices.Equal(got, want) {
			t.Errorf("after a reset by the %s, s0 gets RSTs with the numbers %v, want %v", name, got, want)
		}
	}
}

func TestResetOfJoinHasTheServersNumber(t *testing.T) {
	d := newSolePacketTest(t)
	d.connect(optMSS|optSACK, 1460)
	d.inject(originReplayed, segment{ack: 1, length: packetTestLogin})
	d.command(commandKill, 0)
	first := uint32(d.conn.join.iss) + 1
	if got, want := d.resetNumbers(leg1), []uint32{first, first + packetTestLogin}; !slices.Equal(got, want) {
		t.Errorf("s1 gets RSTs with the numbers %v, want %v", got, want)
	}
}

// The gateway does not know the servers' numbers yet, so it could not reset the servers.
func TestResetDoesNotEndRecovery(t *testing.T) {
	d := newPacketTest(t, false)
	prev := d.conn
	copyReplicated(&d.conn, &prev)
	if d.receive(clientEnd, clientSegment(0, 0, flagRST)); phaseOf(&d.conn).IsFinal() {
		t.Error("the connection has ended, and the servers keep their legs")
	}
}

// A client with a fixed port must be able to connect again, although the servers of its previous connection have died.
func TestNewSYNEndsRecoveryWithSilentServers(t *testing.T) {
	d := newPacketTest(t, false)
	prev := d.conn
	copyReplicated(&d.conn, &prev)
	d.command(commandRecheck, 0)
	d.wait(2500)
	d.receive(clientEnd, segment{seq: packetTestFirst + 70_000, flags: flagSYN})
	challenge := d.sent(clientEnd)
	if challenge == nil {
		t.Fatal("the SYN gets no reply")
	}
	if d.receive(clientEnd, segment{seq: challenge.ack, flags: flagRST}); !phaseOf(&d.conn).IsFinal() {
		t.Error("the previous connection still blocks the port")
	}
}

// The client's next connection from the same port has another server.
func TestOlderConnectionOfUnusedLegIsReset(t *testing.T) {
	d := newOpeningPacketTest(t, false)
	d.conn.leg[leg1].state = legNone
	if d.receive(leg1, clientSegment(5000, 0, 0).acknowledging(20)); !slices.Equal(d.resetNumbers(leg1), []uint32{packetTestFirst + 20}) {
		t.Errorf("s1 gets %+v", d.sent(leg1))
	}
}

// The client has sent bytes out of order, so a server may expect any number from 20 to 120. A later number must be accepted, because
// lwIP's initial numbers grow by only 2 a second.
func TestSYNMayNotOverlapResetStream(t *testing.T) {
	d := newPacketTest(t, false)
	d.receive(clientEnd, clientSegment(50, 70, 0))
	d.receive(clientEnd, clientSegment(120, 0, flagRST))
	for first, want := range map[uint32]bool{0: false, 50: true, 120: true, 121: false, 70_000: false} {
		if got := overlapsResetStream(&d.conn, &segment{seq: packetTestFirst + first - 1}, false); got != want {
			t.Errorf("a stream that begins at %d overlaps: %v", first, got)
		}
	}
	if !overlapsResetStream(&d.conn, &segment{seq: packetTestFirst + 120}, true) {
		t.Error("a stream whose PROXY header begins before 120 does not overlap")
	}
}

// A tail loss probe repeats bytes that a server has not acknowledged yet.
func TestRetransmissionIsNotAmbiguous(t *testing.T) {
	d := newPacketTest(t, false)
	d.receive(clientEnd, clientSegment(20, 100, 0))
	if d.receive(clientEnd, clientSegment(70, 50, 0)); d.conn.client.is_ambiguous != 0 {
		t.Error("the connection is ambiguous")
	}
}

// The backup misses some duplicate ACKs. After five large steps, the client's clock seems to have run backwards for that server.
func TestClockThatWrapsIsAmbiguous(t *testing.T) {
	for tick, want := range map[uint32]bool{1: false, 1_000_000: false, 858_983_459: true} {
		d := newPacketTest(t, false)
		ack := clientSegment(20, 0, 0)
		ack.options = optTimestamps
		for range 5 {
			ack.tsval += tick
			d.receive(clientEnd, ack)
		}
		if got := d.conn.client.is_ambiguous != 0; got != want {
			t.Errorf("with steps of %d, the connection is ambiguous: %v", tick, got)
		}
	}
}

// A server's acknowledgement of the FIN's number is ambiguous if a byte of data has had that number too.
func TestConnectionFinishesOnlyAfterUnambiguousFIN(t *testing.T) {
	for name, test := range map[string]struct {
		before   segment
		finishes bool
	}{
		"ACK that has overtaken the FIN": {clientSegment(21, 0, 0), true},
		"byte at the FIN":                {clientSegment(20, 1, 0), false},
		"bytes after the FIN":            {clientSegment(20, 10, 0), false},
	} {
		d := newPacketTest(t, false)
		d.receive(clientEnd, test.before)
		d.receive(clientEnd, clientSegment(20, 0, flagFIN))
		d.asked++
		d.answer(leg0, 0, 0, flagFIN)
		d.answer(leg1, 0, 0, flagFIN)
		if d.acknowledge(1, openWindow); phaseOf(&d.conn).IsFinal() != test.finishes {
			t.Errorf("%s: the connection is %v", name, phaseOf(&d.conn))
		}
	}
}

func TestAmbiguousSegments(t *testing.T) {
	withWindow := func(s segment, window uint16) segment { s.window = window; return s }
	for name, test := range map[string]struct {
		segment
		isAmbiguous bool
	}{
		"next bytes":                       {clientSegment(20, 10, 0), false},
		"FIN":                              {clientSegment(20, 0, flagFIN), false},
		"keep-alive with a byte":           {clientSegment(19, 1, 0), false},
		"keep-alive":                       {clientSegment(19, 0, 0), false},
		"window update":                    {withWindow(clientSegment(20, 0, 0), 0), false},
		"window update with an old number": {withWindow(clientSegment(19, 0, 0), 0), true},
		"overlap":                          {clientSegment(15, 10, 0), true},
		"gap":                              {clientSegment(30, 10, 0), true},
		"urgent data":                      {clientSegment(20, 1, flagURG), true},
		"old acknowledgement":              {clientSegment(20, 10, 0).acknowledging(-1), true},
	} {
		d := newPacketTest(t, false)
		if d.receive(clientEnd, test.segment); (d.conn.client.is_ambiguous != 0) != test.isAmbiguous {
			t.Errorf("%s: the connection is ambiguous: %v", name, !test.isAmbiguous)
		}
	}
}
