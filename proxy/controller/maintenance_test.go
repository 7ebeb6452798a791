package controller

import (
	"errors"
	"strings"
	"testing"
	"time"

	"sttcp/proxy/operator/ops"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/conn"
)

// reasons returns the reasons of the connections that an operation lists.
func reasons(outcome ops.Outcome) string {
	var all []string
	for _, r := range outcome.Remaining {
		all = append(all, r.Reason)
	}
	return strings.Join(all, "; ")
}

// TestDrainOfNeedlessServer drains s1, which a connection has left, or which is only its useless backup.
func TestDrainOfNeedlessServer(t *testing.T) {
	for _, change := range []func(*conn.Conn){
		func(c *conn.Conn) { c.Legs[0].Up = false },
		func(c *conn.Conn) { c.Primary, c.Differs = 1, true },
	} {
		p, k := newFake(t, t.TempDir())
		change(&k.connections[0])
		if objection := objectionOf(t, p, "drain"); objection != "" {
			t.Errorf("%+v needs s1: %s", k.connections[0], objection)
		}
		p.finish(t)
	}
}

// TestDrainWaits checks that drain with a timeout waits until the last connection that needs the server has ended.
func TestDrainWaits(t *testing.T) {
	p, k := newFake(t, t.TempDir())
	defer p.finish(t)
	k.connections[0].Legs[1].Up = false
	drain := ops.Operation{Action: servers.DrainServer, Name: "web/s1", Timeout: time.Millisecond}
	outcome, err := p.Operations().Run(t.Context(), drain)
	if !errors.Is(err, ops.ErrTimeout) || !outcome.Unfinished || reasons(outcome) != "it continues without s2" {
		t.Errorf("after the timeout: %+v, %v", outcome, err)
	}
	drain.Timeout = time.Minute
	drain.Progress = func(progress ops.Progress) {
		if progress.Waiting == "until no connection needs web/s1: 1 to go" {
			k.connections = nil
		}
	}
	if outcome, err := p.Operations().Run(t.Context(), drain); err != nil || !strings.Contains(outcome.Summary, "it is safe") {
		t.Errorf("after the connection's end: %+v, %v", outcome, err)
	}
}
