package operator

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// echoAt returns a service at a port, whose servers are the test servers.
func echoAt(name string, port int, keys string) rig.Service {
	servers := []string{fmt.Sprint("s1:", world.EchoPort), fmt.Sprint("s2:", world.EchoPort)}
	return rig.Service{Name: name, Ports: fmt.Sprint(port), Servers: servers, Extra: keys}
}

// TestServerThatMissesRequestsIsNamed drains a server of four services. Only one of them has a request meanwhile, and must hear of that.
func TestServerThatMissesRequestsIsNamed(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(world.EchoPort))
	w.MustStart(rig.Config{Services: []rig.Service{
		echoAt("idle", 81, "legs: 2"), echoAt("acknowledged", 82, "legs: 2\nacknowledge: [missed_requests]"),
		echoAt("single", 83, "legs: 1"), echoAt("busy", 84, "legs: 2"),
	}})
	w.WantOutput(w.Command("check", true), "note: services idle, busy:", "misses requests", "stateful: true")
	idle, acknowledged, busy := w.Dial(lab.VIP4, 81), w.Dial(lab.VIP4, 82), w.Dial(lab.VIP4, 84)
	for _, c := range []*rig.Conn{idle, acknowledged, busy} {
		w.Echoes(c)
	}
	w.Operate("server", "drain", "s2")
	for _, c := range []*rig.Conn{acknowledged, w.Dial(lab.VIP4, 83), busy} {
		w.Echoes(c)
	}
	w.Operate("server", "ready", "s2")

	w.WaitFinding(status.MissedRequests, "service busy: server s2 has missed requests since")
	w.Must(w.Logged("level=WARN", "a server misses requests", "service=busy", "server=s2", "stateful: true"))
	st, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	if all := slices.DeleteFunc(st.Findings, func(f status.Finding) bool { return f.Kind != status.MissedRequests }); len(all) != 1 {
		t.Errorf("the findings are %v", all)
	}
	w.CloseAndCheckLine(busy, "lost=s2:drained")
}

// TestLastRequestIsMissed has a client that sends nothing after the request which its backup has not got.
func TestLastRequestIsMissed(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(world.EchoPort))
	w.MustStart(rig.Config{Services: []rig.Service{echoAt("app", 81, "legs: 2")}})
	c := w.Dial(lab.VIP4, 81)
	w.Echoes(c)
	backup := rig.OtherServer(w.PrimaryHost().Name)
	w.Cause(rig.CutOff, w.Lab.Host(backup))
	w.Echoes(c)
	w.WaitFinding(status.MissedRequests, "server "+backup+" has missed requests")
}

// TestDrainOfSharedMachine drains a server whose machine has another service's server too.
func TestDrainOfSharedMachine(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(world.EchoPort))
	serveIndex(w, "s1")
	serveIndex(w, "s2")
	w.MustStart(rig.Config{Extra: `virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - {name: web, ports: [80], legs: 1, servers: [{name: web1, address: 10.9.0.11}, {name: web2, address: 10.9.0.12}]}
      - {name: app, ports: [9000], legs: 1, servers: [{name: s1, address: 10.9.0.11}, {name: s2, address: 10.9.0.12, backup: true}]}
`})
	w.WantOutput(w.Command("server drain web1", true), "Do not stop its machine", "first drain app/s1")

	c := w.Dial(lab.VIP4, world.EchoPort)
	w.Echoes(c)
	w.Operate("server", "drain", "s1")
	out := w.Command("server drain web1", true)
	w.WantOutput(out, "Do not stop its machine", "these connections")
	w.WantOutput(out, "app", "it needs the server s1")

	w.Must(c.Close())
	w.WaitNoConnections()
	w.WantOutput(w.Command("server drain web1", true), "it is safe to stop")
}

// TestReloadIsNoFailure reloads each gateway, as an upgrade does, and reads the time line of the other gateway's status page.
func TestReloadIsNoFailure(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	w.Serve(world.TestServer(world.EchoPort))
	active, standby := w.StartPair(echoAt("app", 81, "legs: 2"))
	timelineOf := func(g *rig.Gateway) (entries []string) {
		out, err := g.Host.Run(w.Ctx, "curl", "-s", pageURL+"status.json")
		var page struct {
			Timeline []struct{ Tone, Title string }
		}
		w.Must(err, json.Unmarshal([]byte(out), &page))
		for _, e := range page.Timeline {
			entries = append(entries, e.Tone+": "+e.Title)
		}
		return entries
	}
	for reloaded, watching := range map[*rig.Gateway]*rig.Gateway{standby: active, active: standby} {
		prev := len(timelineOf(watching))
		_, err := reloaded.Command(w.Ctx, "reload")
		w.Must(err)
		w.Roles()
		w.Until("a time line without a failure", func() error {
			entries := timelineOf(watching)
			news := strings.Join(slices.Concat(entries[:len(entries)-prev], timelineOf(reloaded)), "\n")
			if !strings.Contains(news, "was away") || strings.Contains(news, "bad:") || strings.Contains(news, "warning:") {
				return errors.New(news)
			}
			return nil
		})
	}
}
