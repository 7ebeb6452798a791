package e2e

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/docs/snippet"
	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
)

// TestChangeVoters follows the recipes in docs/RECIPES.md while a client writes: it adds a gateway and removes the
// witness. Then the active gateway dies, so the lease needs the vote of the new node. The connection must continue, and
// the stale server must get no write.
func TestChangeVoters(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{}, "g2", "g3", "w1")
	w.serve(rig.StartRedis)
	nodes := map[string]*rig.Gateway{}
	config := func(voters []string) rig.Config {
		return rig.Config{Voters: voters, Services: []rig.Service{{Name: "db", Ports: "6379", Extra: "stateful: true"}}}
	}
	start := func(name string, voters []string) {
		g, err := rig.RunGateway(w.lab.Host(name), config(voters))
		w.no(err)
		nodes[name] = g
	}
	reload := func(name string, voters []string) {
		_, err := config(voters).Write(nodes[name].Host)
		w.no(err)
		_, err = nodes[name].Command(w.ctx, "reload")
		w.no(err)
	}
	awaitActive := func(gateways ...string) (standbys []string) {
		var running []*rig.Gateway
		for _, name := range gateways {
			running = append(running, nodes[name])
		}
		active, err := rig.Active(w.ctx, running)
		w.no(err)
		w.gw = active
		return slices.DeleteFunc(gateways, func(name string) bool { return name == active.Host.Name })
	}
	awaitChange := func(to string) {
		w.until("a change of the voters", func() error {
			for _, g := range nodes {
				if strings.Contains(g.Log(), to) {
					return nil
				}
			}
			return fmt.Errorf("no node has logged %s", to)
		})
	}

	voters := []string{"g1", "w1", "g2"}
	for _, name := range voters {
		start(name, voters)
	}
	standbys := awaitActive("g1", "g2")
	w.waitStates("s1 up, s2 up")
	w.order("server", "maint", "s1", "--yes")
	client, _ := w.write("during")
	w.waitStates("s1 stale, s2 up")

	voters = append(voters, "g3")
	for _, name := range []string{"w1", standbys[0], w.gw.Host.Name} {
		reload(name, voters)
	}
	awaitActive("g1", "g2")
	w.no(w.gw.Until(w.ctx, "a note about the missing node", hasNote("the voters are still g1, g2, w1", "in use on g3")))
	start("g3", voters)
	awaitChange(`to="[g1 g2 g3 w1]"`)
	standbys = awaitActive("g1", "g2", "g3")

	voters = []string{"g1", "g2", "g3"}
	for _, name := range append(standbys, w.gw.Host.Name) {
		reload(name, voters)
	}
	awaitChange(`to="[g1 g2 g3]"`)
	w.no(errors.Join(nodes["w1"].Signal(unix.SIGTERM), nodes["w1"].Wait(w.ctx)))

	standbys = awaitActive("g1", "g2", "g3")
	w.no(w.gw.Crash())
	awaitActive(standbys...)
	w.end(client)
	w.set(w.dialRedis(), "after")
	w.waitStates("s1 stale, s2 up")
	if keys := w.direct("s1", "KEYS", "*"); keys != "" {
		t.Errorf("the stale server got the keys %q", keys)
	}
}

// hasNote returns a condition: a note of the status contains all parts.
func hasNote(parts ...string) func(admin.Status) error {
	return func(st admin.Status) error {
		if !slices.ContainsFunc(st.Notes, func(note string) bool { return hasAll(note, parts) }) {
			return fmt.Errorf("the notes are: %s", strings.Join(st.Notes, "; "))
		}
		return nil
	}
}

// TestRemoveStatefulCluster stops the nodes in the order of the recipe "Remove". The client of a stateful service must be served
// during the drain, and then get a reset.
func TestRemoveStatefulCluster(t *testing.T) {
	t.Parallel()
	steps, err := snippet.Steps("../docs/RECIPES.md")
	w := newWorld(t, lab.Options{}, "g2", "w1")
	w.no(err)
	order := steps[slices.IndexFunc(steps, func(s snippet.Step) bool { return s.Section == "Remove" })].Machines
	w.serve(testServer(7))
	nodes := map[string]*rig.Gateway{}
	for _, name := range order {
		nodes[name], err = rig.RunGateway(w.lab.Host(name), rig.Config{
			Voters: []string{"g1", "g2", "w1"}, Services: []rig.Service{{Name: "db", Ports: "7", Extra: "stateful: true"}}, Extra: "drain: 3s",
		})
		w.no(err)
	}
	w.gw, err = rig.Active(w.ctx, []*rig.Gateway{nodes["g1"], nodes["g2"]})
	w.no(err)
	if w.gw != nodes["g2"] { // in the recipe, g2 is active
		nodes["g1"], nodes["g2"] = nodes["g2"], nodes["g1"]
	}
	w.waitStates("s1 up, s2 up")
	client := w.dial(lab.VIP4, 7)
	w.echoes(client)

	for _, name := range order {
		w.no(nodes[name].Signal(unix.SIGTERM))
		if nodes[name] == w.gw {
			w.until("stopping", func() error { return w.logged("msg=stopping") })
			w.echoes(client)
		}
		w.no(nodes[name].Wait(w.ctx))
	}
	if _, err := client.ReadLine(); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the client gets %v instead of a reset; the gateway: %s", err, w.gw.Log())
	}
}
