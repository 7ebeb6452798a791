package proxy

import (
	"errors"
	"strings"
	"testing"
	"time"

	"sttcp/proxy/datapath"
	"sttcp/proxy/servers"
	"sttcp/proxy/status"
)

// reasons returns the reasons of the connections that an order lists.
func reasons(outcome status.Outcome) string {
	var all []string
	for _, r := range outcome.Remaining {
		all = append(all, r.Reason)
	}
	return strings.Join(all, "; ")
}

// TestDrainListsWhatWouldBeLost drains s1, the primary of a connection of a service without a session.
func TestDrainListsWhatWouldBeLost(t *testing.T) {
	for _, tc := range []struct {
		want   string
		change func(*Controller, *datapath.Connection)
	}{
		{"", func(*Controller, *datapath.Connection) {}},
		{"", func(_ *Controller, c *datapath.Connection) { c.Legs[0].Up = false }},
		{"", func(_ *Controller, c *datapath.Connection) { c.Primary, c.Differs = 1, true }},
		{"it has no other server", func(_ *Controller, c *datapath.Connection) { c.Legs[1].Up = false }},
		{"it has no other server", func(_ *Controller, c *datapath.Connection) { c.Legs[1].Ended = true }},
		{"the servers' answers differ", func(_ *Controller, c *datapath.Connection) { c.Differs = true }},
		{"no answer of its other server has been compared yet", func(_ *Controller, c *datapath.Connection) { c.Unconfirmed = true }},
		{"its other server lags for longer than lag.limit", func(_ *Controller, c *datapath.Connection) { c.Unproven = time.Hour }},
		{"its other server is not up", func(p *Controller, _ *datapath.Connection) {
			p.report(p.services[0].group, servers.Health{Server: 1, Reason: "health check failed"})
		}},
	} {
		p, k := newFake(t, t.TempDir())
		tc.change(p, &k.connections[0])
		outcome, err := p.Order(t.Context(), Order{Action: servers.DrainServer, Name: "web/s1"})
		if isSafe := strings.Contains(outcome.Summary, "it is safe"); err != nil || reasons(outcome) != tc.want || isSafe != (tc.want == "") {
			t.Errorf("%+v, %v; want the reason %q", outcome, err, tc.want)
		}
		p.finish(t)
	}
}

// TestDrainWaits checks that drain with a timeout waits until the last connection that needs the server has ended.
func TestDrainWaits(t *testing.T) {
	p, k := newFake(t, t.TempDir())
	defer p.finish(t)
	k.connections[0].Legs[1].Up = false
	drain := Order{Action: servers.DrainServer, Name: "web/s1", Timeout: time.Millisecond}
	outcome, err := p.Order(t.Context(), drain)
	if !errors.Is(err, errTimeout) || !outcome.Unfinished || reasons(outcome) != "it has no other server" {
		t.Errorf("after the timeout: %+v, %v", outcome, err)
	}
	drain.Timeout = time.Minute
	drain.Progress = func(progress status.Progress) {
		if progress.Waiting == "until no connection needs web/s1: 1 to go" {
			k.connections = nil
		}
	}
	if outcome, err := p.Order(t.Context(), drain); err != nil || !strings.Contains(outcome.Summary, "it is safe") {
		t.Errorf("after the connection's end: %+v, %v", outcome, err)
	}
}
