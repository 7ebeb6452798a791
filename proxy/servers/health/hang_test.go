package health

import (
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/fakeclock"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// TestHungServer checks that a server is down although it accepts connections, if several connections in a row
// have dropped it because it did not answer.
func TestHungServer(t *testing.T) { fakeclock.Test(t, testHungServer) }

func testHungServer(t *testing.T) {
	cfg := &configs.Service{Lag: configs.LagLimits{Limit: time.Second}, Ports: []configs.PortRange{{First: 80, Last: 80}}}
	m := NewMonitor(&catalog.Service{Config: cfg, Servers: []catalog.Server{{ID: 7}, {ID: 8}}}, MonitorFuncs{})
	down := func() bool { return !m.diagnose(Result{Server: 1}).Up }
	lost := conn.LegLost{Server: 8, Why: conn.LostLags, Age: cfg.Lag.Limit}
	other := lost
	other.Age = 0
	for range hungAfter {
		m.RecordLost(other) // the server has responded, but differently
	}
	ambiguous := lost
	ambiguous.IsAmbiguous = true
	for range hungAfter {
		m.RecordLost(ambiguous) // the server may have received other requests
	}
	waiting := lost
	waiting.AwaitsACK = true
	for range hungAfter {
		m.RecordLost(waiting) // the server waits for the gateway
	}
	m.RecordLost(lost)
	m.RecordLost(lost)
	if down() {
		t.Error("a server that has given other responses, may have received other requests, or awaits an ACK is down")
	}
	m.RecordEnded(conn.Conn{ToClient: 2000, Legs: []conn.Leg{{Server: 7}, {Server: 8}}})
	m.RecordLost(lost)
	if down() {
		t.Error("a server that has answered in between is down")
	}
	m.RecordEnded(conn.Conn{ToClient: 2000, Legs: []conn.Leg{{Server: 7}, {Server: 8, Sent: ^uint32(99)}}}) // it lacks 100 bytes
	m.RecordLost(lost)
	m.RecordLost(lost)
	if !down() || !m.diagnose(Result{}).Up {
		t.Errorf("down: s2 %v, s1 %q", down(), m.diagnose(Result{}).Reason)
	}
	time.Sleep(hungFor)
	if down() || m.diagnose(Result{Server: 1, Err: errors.New("refused")}).Up {
		t.Error("the server is not tried again, or a failed check does not count")
	}
}

// A hung server is up again if its program reacts after a pause. A program that has reacted all the time hangs elsewhere.
func TestRecoveryFromHang(t *testing.T) {
	const pause = 100 * ms
	for prompt, wantsUp := range map[time.Duration]bool{ms: true, time.Minute: false} {
		addr, _ := serve(t, "127.0.0.1:0", func(c net.Conn) {
			io.Copy(io.Discard, c)
			time.Sleep(pause)
		})
		cfg := &configs.Service{Ports: []configs.PortRange{{First: 80, Last: 80}}}
		server := catalog.Server{Server: configs.Server{Address: addr.Addr(), Port: addr.Port()}}
		m := NewMonitor(&catalog.Service{Config: cfg, Servers: []catalog.Server{server}}, MonitorFuncs{})
		for range hungAfter {
			m.RecordLost(conn.LegLost{Why: conn.LostLags})
		}
		m.states[<-m.hung].hang.awaitRecovery(t.Context(), Path{To: addr}, prompt)
		if isUp := m.diagnose(Result{}).Up; isUp != wantsUp {
			t.Errorf("a reaction after %v, where %v is prompt: up is %t", pause, prompt, isUp)
		}
	}
}
