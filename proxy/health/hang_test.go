package health

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/configs"
	"sttcp/proxy/catalog"
	"sttcp/proxy/datapath"
	"sttcp/proxy/servers"
)

// TestHungServer checks that a server is down although it accepts connections, if several connections in a row
// have dropped it because it did not answer.
func TestHungServer(t *testing.T) { synctest.Test(t, testHungServer) }

func testHungServer(t *testing.T) {
	cfg := &configs.Service{Lag: configs.Lag{Limit: time.Second}, Ports: []configs.PortRange{{First: 80, Last: 80}}}
	m := NewMonitor(&catalog.Service{Config: cfg, Servers: []catalog.Server{{ID: 7}, {ID: 8}}}, Gateway{})
	down := func() bool { return m.whyDown(Result{Server: 1}) != "" }
	lost := datapath.Lost{Server: 8, Why: datapath.LostLags, Age: cfg.Lag.Limit}
	other := lost
	other.Age = 0
	for range hungAfter {
		m.NoteLost(other) // the server has answered, but differently
	}
	m.NoteLost(lost)
	m.NoteLost(lost)
	if down() {
		t.Error("a server that has given other answers is down")
	}
	m.NoteEnded(datapath.Connection{ToClient: 2000, Legs: []datapath.Leg{{Server: 7}, {Server: 8}}})
	m.NoteLost(lost)
	if down() {
		t.Error("a server that has answered in between is down")
	}
	m.NoteEnded(datapath.Connection{ToClient: 2000, Legs: []datapath.Leg{{Server: 7}, {Server: 8, Sent: ^uint32(99)}}}) // it lacks 100 bytes
	m.NoteLost(lost)
	m.NoteLost(lost)
	if !down() || m.whyDown(Result{}) != "" {
		t.Errorf("down: s2 %v, s1 %q", down(), m.whyDown(Result{}))
	}
	time.Sleep(hungFor)
	if down() || m.whyDown(Result{Server: 1, Err: errors.New("refused")}) == "" {
		t.Error("the server is not tried again, or a failed check does not count")
	}
}

// TestConfirmed checks that only a new check that agrees with a server's state confirms it.
func TestConfirmed(t *testing.T) {
	cfg := &configs.Service{Ports: []configs.PortRange{{First: 80, Last: 80}}}
	m := NewMonitor(&catalog.Service{Config: cfg, Servers: []catalog.Server{{ID: 7}}}, Gateway{Report: func(servers.Event) {}})
	since := time.Now()
	for _, r := range []Result{{Began: since.Add(-time.Second), Decided: true}, {Began: since, Err: errors.New("refused")}} {
		if m.report(r); m.IsConfirmed(0, since) {
			t.Errorf("%+v confirms the state", r)
		}
	}
	if m.report(Result{Began: since, Decided: true}); !m.IsConfirmed(0, since) {
		t.Error("the state is not confirmed")
	}
}
