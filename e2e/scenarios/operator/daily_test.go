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
)

// echoAt returns a service at a port, whose servers are the test servers.
func echoAt(name string, port int, keys string) rig.Service {
	servers := []string{fmt.Sprint("s1:", world.EchoPort), fmt.Sprint("s2:", world.EchoPort)}
	return rig.Service{Name: name, Ports: fmt.Sprint(port), Servers: servers, Extra: keys}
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
