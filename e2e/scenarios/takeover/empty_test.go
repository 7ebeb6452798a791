package takeover

import (
	"fmt"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestVirtualIPWithoutService follows a deployment tool, which starts a cluster before its first service, and later removes the last one.
func TestVirtualIPWithoutService(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	w.Serve(world.TestServer(world.EchoPort))
	empty := rig.Config{Voters: []string{"g1", "g2"}, Timing: world.UsualTiming()}
	served := empty
	empty.Extra = fmt.Sprintf("virtual_ips: [{name: front, addresses: [{address: %v/24, interface: eth0}]}]", lab.VIP4)
	served.Services = []rig.Service{{Name: "echo", Ports: fmt.Sprint(world.EchoPort)}}
	reloadBoth := func(c rig.Config) {
		t.Helper()
		for _, w.Gateway = range w.Gateways {
			w.Reload(c)
		}
		w.Roles()
	}

	w.Must(w.Launch(empty))
	w.Roles()
	w.WantOutput(w.Command("status --check", true), "OK", "No service is configured")

	reloadBoth(served)
	w.FindActive()
	c := w.Dial(lab.VIP4, world.EchoPort)
	w.Must(c.Ask("say hello", "hello"))
	w.Must(c.Close())

	reloadBoth(empty)
	_, err := w.Gateway.Host.Isolate()
	w.Must(err)
	w.FollowTakeover()
	if w.Logged("to=impaired") == nil {
		t.Error("a gateway has counted as impaired, although no server has failed")
	}
}
