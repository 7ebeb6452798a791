package health

import (
	"errors"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/bubble"
	"sttcp/proxy/catalog"
	"sttcp/proxy/conn"
)

// TestHungServer checks that a server is down although it accepts connections, if several connections in a row
// have dropped it because it did not answer.
func TestHungServer(t *testing.T) { bubble.Test(t, testHungServer) }

func testHungServer(t *testing.T) {
	cfg := &configs.Service{Lag: configs.Lag{Limit: time.Second}, Ports: []configs.PortRange{{First: 80, Last: 80}}}
	m := NewMonitor(&catalog.Service{Config: cfg, Servers: []catalog.Server{{ID: 7}, {ID: 8}}}, Gateway{})
	down := func() bool { return !m.diagnose(Result{Server: 1}).Up }
	lost := conn.Lost{Server: 8, Why: conn.LostLags, Age: cfg.Lag.Limit}
	other := lost
	other.Age = 0
	for range hungAfter {
		m.NoteLost(other) // the server has responded, but differently
	}
	m.NoteLost(lost)
	m.NoteLost(lost)
	if down() {
		t.Error("a server that has given other responses is down")
	}
	m.NoteEnded(conn.Conn{ToClient: 2000, Legs: []conn.Leg{{Server: 7}, {Server: 8}}})
	m.NoteLost(lost)
	if down() {
		t.Error("a server that has answered in between is down")
	}
	m.NoteEnded(conn.Conn{ToClient: 2000, Legs: []conn.Leg{{Server: 7}, {Server: 8, Sent: ^uint32(99)}}}) // it lacks 100 bytes
	m.NoteLost(lost)
	m.NoteLost(lost)
	if !down() || !m.diagnose(Result{}).Up {
		t.Errorf("down: s2 %v, s1 %q", down(), m.diagnose(Result{}).Reason)
	}
	time.Sleep(hungFor)
	if down() || m.diagnose(Result{Server: 1, Err: errors.New("refused")}).Up {
		t.Error("the server is not tried again, or a failed check does not count")
	}
}
