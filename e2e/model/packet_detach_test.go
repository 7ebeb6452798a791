//go:build cgo

package model

import (
	"testing"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/conn"
)

// newHTTPPacketTest returns an HTTP connection with one leg that rests between two requests.
func newHTTPPacketTest(t *testing.T) *packetTest {
	d := newSolePacketTest(t)
	d.step.policy.moves_on_failure = 1
	d.allowResume()
	return d
}

func newDetachedPacketTest(t *testing.T) *packetTest {
	d := newHTTPPacketTest(t)
	d.order(conn.Detach(d.ends()))
	if s := d.sent(leg0); !isDetached(&d.conn) || s == nil || s.flags&flagRST == 0 {
		t.Fatalf("the connection is not detached, or its server gets %+v instead of a RST", s)
	}
	return d
}

func TestNewRequestEndsIdleMark(t *testing.T) {
	d := newHTTPPacketTest(t)
	d.order(conn.MarkIdle(d.ends()))
	d.requestAt(d.asked+10, 0) // a bare ACK overtakes the request
	d.request(10)
	d.order(conn.Detach(d.ends()))
	if d.answer(leg0, packetTestResponse, packetTestResponse, flagFIN); isDetached(&d.conn) {
		t.Error("the connection is detached with a request in flight")
	}
}

func TestLateCommandsLeaveConnectionDetached(t *testing.T) {
	d := newDetachedPacketTest(t)
	for _, kind := range []conn.CommandKind{conn.CommandRelease, conn.CommandEndHold, conn.CommandHold} {
		if d.order(conn.Command{Kind: kind}); !isDetached(&d.conn) || d.clientGets(flagFIN|flagRST) {
			t.Errorf("command %d ends a detached connection", kind)
		}
	}
}

// The client's FIN was held or lost, so its acknowledgement of the gateway's FIN has a number beyond what the gateway knows.
// A reset could destroy the last response in the client's buffer.
func TestDetachedCloseCrossesClientsFIN(t *testing.T) {
	d := newDetachedPacketTest(t)
	ends := d.ends()
	d.order(conn.Command{Kind: conn.CommandClose})
	d.receive(clientEnd, segment{seq: ends[0] + 1, ack: ends[1] + 1, flags: flagACK, window: openWindow})
	if d.clientGets(flagRST) {
		t.Fatal("the client is reset, although it has sent no data")
	}
	d.receive(clientEnd, segment{seq: ends[0], ack: ends[1] + 1, flags: flagACK | flagFIN, window: openWindow})
	if s := d.sent(clientEnd); s == nil || s.ack != ends[0]+1 || phaseOf(&d.conn) != conn.PhaseFinished {
		t.Errorf("the client's repeated FIN gets %+v, and the connection is %v", s, phaseOf(&d.conn))
	}
}

func closeDetachedWithoutDaemon(t *testing.T, seen *coverage) {
	d := newDetachedPacketTest(t)
	d.seen = seen
	d.step.policy.daemon_runs = 0
	ends := d.ends()
	d.receive(clientEnd, segment{seq: ends[0], ack: ends[1], flags: flagACK | flagFIN, window: openWindow})
	if s := d.sent(clientEnd); !d.clientGets(flagFIN) || s.seq != ends[1] || s.ack != ends[0]+1 {
		t.Fatalf("the client gets %+v, want a FIN that acknowledges its own", s)
	}
	d.receive(clientEnd, segment{seq: ends[0] + 1, ack: ends[1] + 1, flags: flagACK, window: openWindow})
	if phaseOf(&d.conn) != conn.PhaseFinished {
		t.Errorf("the connection is %v", phaseOf(&d.conn))
	}
}

func TestRequestWaitsForNextDaemon(t *testing.T) {
	d := newDetachedPacketTest(t)
	d.step.policy.daemon_runs = 0
	if d.request(10); d.clientGets(flagFIN|flagRST) || d.step.effects.tap.was_idle == 0 {
		t.Fatalf("the client gets %+v, and the next daemon %+v", d.sent(clientEnd), d.step.effects.tap)
	}
	d.step.now += 11_000
	if d.request(10); !d.clientGets(flagRST) {
		t.Error("the client still waits, although no daemon has returned")
	}
}

// A daemon that has just crashed still counts as running. The client must not miss a FIN that nobody will handle.
func TestIdleCloseWhileDaemonIsLate(t *testing.T) {
	for _, isMarked := range []bool{false, true} {
		d := newHTTPPacketTest(t)
		d.conn.taps.skip_to[session.Responses] = packetTestFirst + packetTestResponse
		if isMarked {
			d.order(conn.MarkIdle(d.ends()))
		}
		d.step.policy.daemon_is_late = 1
		if d.answer(leg0, packetTestResponse, packetTestResponse, flagFIN); isDetached(&d.conn) != isMarked || d.clientGets(flagFIN) == isMarked {
			t.Errorf("marked as idle: %t; the client gets %+v", isMarked, d.sent(clientEnd))
		}
	}
}

func TestDetachedClientGetsFINAfterTakeover(t *testing.T) {
	d := newDetachedPacketTest(t)
	d.takeOver()
	d.order(conn.Command{Kind: conn.CommandRecheck})
	if s := d.sent(clientEnd); !d.clientGets(flagFIN) || [2]uint32{s.ack, s.seq} != d.ends() {
		t.Errorf("the client gets %+v, want a FIN at %v", s, d.ends())
	}
	if d.requestAt(d.asked+10, 0); !d.clientGets(flagRST) {
		t.Error("the client gets no reset, although the former gateway has passed another request")
	}
}
