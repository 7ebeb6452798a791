package stateful

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/snippet"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// TestChangeVoters follows the recipes in docs/CLUSTER.md while a client writes: it adds a gateway and removes the
// witness. Then the active gateway dies, so the lease needs the vote of the new node. The connection must continue, and
// the stale server must get no write.
func TestChangeVoters(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2", "g3", "w1")
	w.Serve(rig.StartRedis)
	nodes := map[string]*rig.Gateway{}
	config := func(voters []string) rig.Config {
		return rig.Config{Voters: voters, Services: []rig.Service{{Name: "db", Ports: "6379", Extra: "stateful: true"}}}
	}
	start := func(name string, voters []string) {
		w.Must(w.Launch(config(voters), name))
		nodes[name] = w.Node(name)
	}
	reload := func(name string, voters []string) {
		w.Must(nodes[name].Configure(config(voters)))
		_, err := nodes[name].Command(w.Ctx, "reload")
		w.Must(err)
	}
	awaitActive := func(gateways ...string) (standbys []string) {
		var running []*rig.Gateway
		for _, name := range gateways {
			running = append(running, nodes[name])
		}
		active, err := rig.Active(w.Ctx, running)
		w.Must(err)
		w.Gateway = active
		return slices.DeleteFunc(gateways, func(name string) bool { return name == active.Host.Name })
	}
	awaitChange := func(to string) {
		w.Until("a change of the voters", func() error {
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
	w.WaitStates("s1 up, s2 up")
	w.Operate("server", "maint", "s1", "--yes")
	client, _ := startWriter(w, "during")
	w.WaitStates("s1 stale, s2 up")

	voters = append(voters, "g3")
	for _, name := range []string{"w1", standbys[0], w.Gateway.Host.Name} {
		reload(name, voters)
	}
	awaitActive("g1", "g2")
	w.Must(w.Gateway.Until(w.Ctx, "a note about the missing node", hasNote("the voters are still g1, g2, w1", "in use on g3")))
	start("g3", voters)
	awaitChange(`to="[g1 g2 g3 w1]"`)
	standbys = awaitActive("g1", "g2", "g3")

	voters = []string{"g1", "g2", "g3"}
	for _, name := range append(standbys, w.Gateway.Host.Name) {
		reload(name, voters)
	}
	awaitChange(`to="[g1 g2 g3]"`)
	w.Must(errors.Join(nodes["w1"].Signal(unix.SIGTERM), nodes["w1"].Wait(w.Ctx)))

	standbys = awaitActive("g1", "g2", "g3")
	w.Must(w.Gateway.Crash())
	awaitActive(standbys...)
	w.End(client)
	w.SetKey(w.DialRedis(), "after")
	w.WaitStates("s1 stale, s2 up")
	if keys := w.RedisCLI("s1", "KEYS", "*"); keys != "" {
		t.Errorf("the stale server got the keys %q", keys)
	}
}

// hasNote returns a condition: a note of the status contains all parts.
func hasNote(parts ...string) func(admin.Status) error {
	return func(st admin.Status) error {
		if !slices.ContainsFunc(st.Findings, func(f status.Finding) bool { return world.HasAll(f.Text, parts) }) {
			return fmt.Errorf("the findings are %q", st.Findings)
		}
		return nil
	}
}

// TestRemoveStatefulCluster stops the nodes in the order of the recipe "Remove". The client of a stateful service must be served
// during the drain, and then get a reset.
func TestRemoveStatefulCluster(t *testing.T) {
	t.Parallel()
	steps, err := snippet.Steps("../../../docs/OPERATIONS.md")
	w := world.New(t, lab.Options{}, "g2", "w1")
	w.Must(err)
	order := steps[slices.IndexFunc(steps, func(s snippet.Step) bool { return s.Section == "Remove" })].Machines
	w.Serve(world.TestServer(7))
	services := []rig.Service{{Name: "db", Ports: "7", Extra: "stateful: true"}}
	w.Must(w.Launch(rig.Config{Voters: []string{"g1", "g2", "w1"}, Services: services, Extra: "drain: 3s"}, order...))
	active, standby := w.Roles()
	nodes := map[string]*rig.Gateway{"g1": standby, "g2": active, "w1": w.Node("w1")} // as in the recipe
	w.WaitStates("s1 up, s2 up")
	client := w.Dial(lab.VIP4, 7)
	w.Echoes(client)

	for _, name := range order {
		w.Must(nodes[name].Signal(unix.SIGTERM))
		if nodes[name] == w.Gateway {
			w.Until("stopping", func() error { return w.Logged("msg=stopping") })
			w.Echoes(client)
		}
		w.Must(nodes[name].Wait(w.Ctx))
	}
	if _, err := client.ReadLine(); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the client gets %v instead of a reset; the gateway: %s", err, w.Gateway.Log())
	}
}
