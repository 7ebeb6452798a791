package order

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/conn"
)

var usual = Timeouts{Response: time.Second, Silence: 5 * time.Millisecond, Lag: 10 * time.Second}

const start = time.Hour

// packet returns a packet of a connection. The tens of its slot are its client's address.
func packet(slot, seq uint32, size int) Packet {
	early := conn.DeferredSegment{ID: conn.ID{Slot: slot}, Seq: seq, Data: make([]byte, size)}
	return Packet{DeferredSegment: early, Client: netip.AddrFrom4([4]byte{10, 0, 0, byte(slot / 10)})}
}

// TestEndOfTurn lets a connection wait for a holder with which nothing happens any more.
func TestEndOfTurn(t *testing.T) {
	for _, c := range []struct {
		name     string
		state    conn.TokenState
		activity session.ServerActivity
		after    time.Duration
		action   Action
		probes   int
	}{
		{"closed within a request", conn.TokenFree, session.Executing, 0, Grant, 0},
		{"answered", conn.TokenAnswered, session.Idle, 0, Grant, 0},
		{"half a request", conn.TokenUnacknowledged, session.Idle, 0, Grant, 0},
		{"half of a pipeline is answered", conn.TokenAnswered, session.Executing, usual.Response, Preempt, 0},
		{"BRPOP", conn.TokenSilent, session.Blocking, usual.Silence, Preempt, 0},
		{"a server has lost the BRPOP", conn.TokenUnacknowledged, session.Blocking, usual.Lag, Preempt, 1},
		{"one server is slow", conn.TokenServerLags, session.Executing, usual.Lag, Preempt, 0},
		{"the client does not read", conn.TokenWindowFull, session.Executing, usual.Silence, Preempt, 0},
		{"the client has vanished", conn.TokenClientLags, session.Unframed, ackTimeout, Preempt, 0},
		{"returned packets are lost", conn.TokenGranted, session.Idle, grantTimeout, Grant, 0},
		{"a freeze holds the request", conn.TokenUnused, session.Executing, 0, Grant, 0},
		{"unframed, answered", conn.TokenAnswered, session.Unframed, 0, Grant, 0},
		{"unframed, several segments", conn.TokenResponding, session.Unframed, linger, Grant, 0},
		{"unframed, no response", conn.TokenSilent, session.Unframed, usual.Silence, Preempt, 0},
	} {
		var q Queue
		q.Add(packet(1, 0, 1))
		holder, now, probes := TokenHolder{State: c.state, Activity: c.activity, ActiveAt: start}, start, 0
		d := q.Step(now, holder, usual)
		for ; d.Action == Wait || d.Action == Probe; d = q.Step(now, holder, usual) {
			now = max(now, d.Until)
			probes += int(conn.Flag(d.Action == Probe))
		}
		if now-start != c.after || d.Action != c.action || probes != c.probes {
			t.Errorf("%s: action %d after %v and %d probes", c.name, d.Action, now-start, probes)
		}
	}
}

// turnsOf empties a queue, and returns the slots in the order of their time slices, which each take some time.
func turnsOf(q *Queue, each time.Duration) (slots []uint32) {
	for now := start; !q.IsEmpty(); now += each {
		slots = append(slots, q.Take(q.Step(now, TokenHolder{}, usual))[0].ID.Slot)
	}
	return slots
}

func TestClientsTakeTurns(t *testing.T) {
	var q, inherited Queue
	for _, slot := range []uint32{11, 12, 13, 21, 11, 31, 22} {
		q.Add(packet(slot, 0, 1))
	}
	for _, p := range q.Packets() {
		inherited.Add(p)
	}
	want := []uint32{11, 21, 31, 12, 22, 13}
	if len(q.Packets()) != len(want) {
		t.Error("the queue keeps a retransmission")
	}
	if got := turnsOf(&q, timeSlice); !slices.Equal(got, want) {
		t.Errorf("slow requests have the turns %v", got)
	}
	if got := turnsOf(&inherited, time.Millisecond); !slices.Equal(got, []uint32{11, 12, 13, 21, 22, 31}) {
		t.Errorf("short requests have the turns %v", got)
	}
}

func TestUploadsLeaveRoom(t *testing.T) {
	const uploads, size = 200, 16 << 10
	var q Queue
	for n := range uint32(uploads * 20) {
		q.Add(packet(n%uploads, n*size, size))
	}
	if q.Add(packet(uploads, 0, 100)); q.size > maxBytes {
		t.Errorf("the queue has %d bytes", q.size)
	}
	if !slices.Contains(turnsOf(&q, 0), uploads) || q.size != 0 {
		t.Errorf("the short request is lost, or %d bytes remain", q.size)
	}
}

// Add compares each packet with those that wait, so their number decides how much time a client can take from the daemon.
func TestTinyPacketsAreLimited(t *testing.T) {
	var q Queue
	for seq := range uint32(10_000) {
		q.Add(packet(1, seq, 1))
	}
	if waiting := len(q.Packets()); waiting > 1024 {
		t.Errorf("%d packets of one connection wait", waiting)
	}
}
