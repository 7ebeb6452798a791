package datapath

import (
	"errors"
	"syscall"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/types/conn"
)

// The gate of a stateful service holds a response for ever if no server becomes active.
func TestDeadlockEndsInReset(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.Stateful = true })
	r := l.events(t, d)
	l.echo(t)
	labtest.Must(t, d.Services.SetActive(0, 0))
	c := l.client.dial(t, service4)
	echo(t, c, "hello")
	labtest.Must(t, d.Services.SetActive(0, NoServer))
	waits(t, c, "held")
	labtest.WaitFor(t, func() bool { e := d.table.entries[0].read(); return e.Conn.WaitsAtGate() })

	// passTime runs a round of Maintain, lets a time pass, and runs the next round.
	passTime := func(by time.Duration) {
		labtest.Must(t, d.vethPair.Send(d.Housekeeping.overdueCommands(false)...))
		for id, wait := range d.Housekeeping.deadlocks.waits {
			d.Housekeeping.deadlocks.waits[id] = gateWait{wait.next, wait.since - by.Milliseconds()}
		}
		labtest.Must(t, d.vethPair.Send(d.Housekeeping.overdueCommands(false)...))
	}
	passTime(conn.GateTimeout / 2)
	labtest.Must(t, d.Servers.SetServer(1, conn.ServerDown))
	passTime(conn.GateTimeout)
	labtest.Must(t, d.Servers.SetServer(1, conn.ServerUp))
	passTime(conn.GateTimeout / 2)
	waits(t, c, "a server's outage restarts the time")

	passTime(conn.GateTimeout / 2)
	wantEnd(t, r, c, conn.EndGateTimeout)
	labtest.Must(t, c.SetReadDeadline(time.Now().Add(timeout)))
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client reads %v, want a reset", err)
	}
}

// A client that does not read, or has not acknowledged earlier bytes, causes its wait itself.
func TestWaitForClientIsNoDeadlock(t *testing.T) {
	for name, tc := range map[string]struct {
		acked, edge uint32
		want        bool
	}{
		"the client is ready":       {acked: 1000, edge: 5000, want: true},
		"its window is closed":      {acked: 1000, edge: 1000},
		"it is away, and owes ACKs": {acked: 500, edge: 5000},
	} {
		var c conn.RawConn
		c.SetPhase(conn.PhaseServing)
		c.Gate.Holds, c.Sent.End, c.Delivered.Stream.ContiguousEnd = 1, 1000, 1000
		c.Client.Acked, c.Client.Edge = tc.acked, tc.edge
		if got := c.WaitsAtGate(); got != tc.want {
			t.Errorf("%s: it waits at the gate: %v", name, got)
		}
	}
}

// The data plane answers keep-alives for a silent server for longer if no server is up.
func TestServersUpArePublished(t *testing.T) {
	t.Parallel()
	d := newLab(t, true).open(t, nil)
	maintain(t, d)
	for id, want := range []uint8{1, 0} {
		labtest.Must(t, d.Servers.SetServer(uint16(id), conn.ServerDown))
		labtest.WaitFor(t, func() bool {
			d.Services.mu.Lock()
			defer d.Services.mu.Unlock()
			return d.table.globals.HasServerUp[0] == want
		})
	}
}
