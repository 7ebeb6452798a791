package controller

import (
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/conn"
)

// TestUnprotected checks the reasons why a connection would not survive the loss of a server.
func TestUnprotected(t *testing.T) {
	p, k := newFake(t, t.TempDir())
	defer p.finish(t)
	check := func(want string) {
		t.Helper()
		all := slices.Collect(reporterOf(p).Connections)
		if len(all) != 1 || all[0].Unprotected != want || all[0].Primary != "s1" || all[0].Client != "10.9.0.10:4000" {
			t.Errorf("%+v, want one of s1 that is unprotected because %q", all, want)
		}
	}
	check("")
	k.connections[0].Differs = true
	check("the servers' responses differ")
	k.connections[0].Differs = false
	p.services[0].events.report(servers.HealthChanged{Service: p.services[0].Index, Server: 1, Reason: "health check failed"})
	check("s2 is down: health check failed")
	leg := &k.connections[0].Legs[1]
	leg.Up, leg.Lost = false, conn.LostSilent
	check("it continues without s2 (silent)")
	k.connections[0].Legs = k.connections[0].Legs[:1]
	check("it has only one server")
	k.connections[0].State = conn.StateClosing
	check("it is being closed")
	k.connections[0].State = conn.StateOpening
	if all := slices.Collect(reporterOf(p).Connections); len(all) != 0 {
		t.Errorf("%+v is listed, although its handshake is not complete", all)
	}
}

// TestUnansweredIsNoted checks the warning about servers that do not answer a SYN. Probably their replies take
// a route that does not lead through the gateway.
func TestUnansweredIsNoted(t *testing.T) {
	p, k := newFake(t, t.TempDir())
	defer p.finish(t)
	c := &k.connections[0]
	c.State, c.Age = conn.StateOpening, time.Minute
	for l := range c.Legs {
		c.Legs[l].Sent = 0
	}
	notes := func() string { return strings.Join(notesOf(p), "\n") }
	if !strings.Contains(notes(), "have not answered 1 new connections") {
		t.Errorf("notes: %s", notes())
	}
	c.Legs[0].Source = netip.MustParseAddrPort("10.9.0.100:2048")
	if got := notes(); strings.Contains(got, "source: vip") || !strings.Contains(got, "from 10.9.0.100. If they are running, their firewall") {
		t.Errorf("with source: vip, notes: %s", got)
	}
	p.services[0].Config.Source = configs.SourceClient
	if got := notes(); !strings.Contains(got, "must return through this gateway") {
		t.Errorf("with source: client, notes: %s", got)
	}
	var log strings.Builder
	p.loop.catchUp()
	logHandshakes := p.checker.handshakeLogger()
	p.checker.log = slog.New(slog.NewTextHandler(&log, nil))
	if err := errors.Join(logHandshakes(), logHandshakes()); err != nil || strings.Count(log.String(), "have not answered") != 1 {
		t.Errorf("%v; want one line in the log: %s", err, &log)
	}
	c.Legs[0].Sent = 1 // a server has answered, but the client has not completed the handshake
	if strings.Contains(notes(), "have not answered") {
		t.Errorf("notes: %s", notes())
	}
	err := labtest.EmptyHost(t).Do(func() error {
		if got := notes(); !strings.Contains(got, "no route to the client") {
			t.Errorf("without a route, notes: %s", got)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestKillConnection(t *testing.T) {
	p, k := newFake(t, t.TempDir())
	defer p.finish(t)
	other := k.connections[0]
	other.Slot++
	k.connections = append(k.connections, other)
	if err := p.Operations().Kill(t.Context(), []uint64{status.ConnectionID(other.ID)}); err != nil {
		t.Fatal(err)
	}
	if len(k.connections) != 1 || k.connections[0].ID == other.ID {
		t.Errorf("%+v is left", k.connections)
	}
}
