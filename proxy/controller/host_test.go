package controller

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/proxy/operator/ops"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/conn"
)

// The note about refused connections names the firewall only if it has a chain that refuses.
func TestRefusals(t *testing.T) {
	l := newLab(t)
	p, k := newFake(t, t.TempDir())
	note := func() string {
		t.Helper()
		l.in(t, "g", p.checker.watchCounters)
		return findingOf(p, status.Refused).Text
	}
	expect := func(got, want string) {
		t.Helper()
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("note %q, want %q", got, want)
		}
	}
	expect(note(), "")
	k.dropped["not_admitted"]++
	expect(note(), "no nftables chain")
	l.run(t, "ip netns exec NS-g nft add table ip a")
	l.run(t, "ip netns exec NS-g nft add chain ip a in {type filter hook input priority 0;policy drop;}")
	k.dropped["not_admitted"]++
	expect(note(), "(ip a in)")
}

// TestSilentRouterIsNoted checks the note about a client that waits because its router does not reply to ARP. A
// silent client in the gateway's own network is no problem of the gateway.
func TestSilentRouterIsNoted(t *testing.T) {
	l := newLab(t)
	p, k := newFake(t, t.TempDir())
	defer p.finish(t)
	c := &k.connections[0]
	c.State, c.Age, c.Legs[0].Sent = conn.StateOpening, time.Minute, 1
	l.run(t, "ip -n NS-g route add default via 10.9.0.253")
	l.run(t, "ip -n NS-g neigh add 10.9.0.253 dev eth0 nud failed")
	l.run(t, "ip -n NS-g neigh add 10.9.0.10 dev eth0 nud failed")
	for client, want := range map[string]bool{"10.8.0.10:4000": true, "10.9.0.10:4000": false} {
		c.Client = netip.MustParseAddrPort(client)
		l.in(t, "g", func() error {
			if notes := strings.Join(notesOf(p), "\n"); strings.Contains(notes, "does not reply") != want {
				t.Errorf("client %s, notes: %s", client, notes)
			}
			return nil
		})
	}
}

// TestOutageNotes checks that failing health checks alone do not count as an outage of a stateless service, because
// the data plane continues to use its servers.
func TestOutageNotes(t *testing.T) {
	p, _ := newFake(t, t.TempDir())
	defer p.finish(t)
	web := p.services[0]
	expect := func(want status.FindingKind) {
		t.Helper()
		if findingOf(p, want).Service != "web" {
			t.Errorf("findings: %+v; want %s", reporterOf(p).Findings(), want)
		}
	}
	for i := range web.Servers {
		web.events.report(servers.HealthChanged{Service: web.Index, Server: i, Reason: "health check failed"})
	}
	expect(status.NoHealthyServer)
	for _, name := range []string{"web/s1", "web/s2"} {
		if _, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.MaintServer, Name: name, Confirmed: true}); err != nil {
			t.Fatal(err)
		}
	}
	expect(status.Outage)
}

func TestDropsAreFound(t *testing.T) {
	p, k := newFake(t, t.TempDir())
	defer p.finish(t)
	for counter, want := range map[string]status.Finding{
		"table_full": {Kind: status.Full, Resource: "table"},
		"no_port":    {Kind: status.Full, Resource: "ports"},
		"port_taken": {Kind: status.PortTaken},
	} {
		isWanted := func(f status.Finding) bool { return f.Kind == want.Kind && f.Resource == want.Resource }
		before := reporterOf(p).Findings()
		k.dropped[counter]++
		err := p.checker.watchCounters()
		after := reporterOf(p).Findings()
		if err != nil || slices.ContainsFunc(before, isWanted) || !slices.ContainsFunc(after, isWanted) {
			t.Errorf("%s: before %+v, then %+v, %v", counter, before, after, err)
		}
	}
}

// A reload may come sooner than the first periodic heartbeat.
func TestEndingDaemonSendsHeartbeat(t *testing.T) {
	c, kernel := newFake(t, t.TempDir())
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	c.checker.sendHeartbeats(ended)
	if kernel.heartbeats != 1 {
		t.Errorf("the daemon has sent %d heartbeats, want 1", kernel.heartbeats)
	}
}
