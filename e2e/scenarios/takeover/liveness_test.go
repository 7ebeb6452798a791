package takeover

import (
	"fmt"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

const blockClusterPorts = "th dport 7946-7947 drop; th sport 7946-7947 drop;"

// loadFirewall gives a gateway an input chain with these rules.
func loadFirewall(w *world.World, g *rig.Gateway, rules string) {
	w.Helper()
	_, err := g.Host.Run(w.Ctx, "nft", "table inet f { chain c { type filter hook input priority 0; "+rules+" }; }")
	w.Must(err)
}

// TestBlockedClusterPorts checks that a standby leaves the virtual IP alone while a firewall blocks only the cluster's ports.
func TestBlockedClusterPorts(t *testing.T) {
	t.Parallel()
	w := world.NewDuo(t, false)
	active, standby := w.Roles()
	w.WaitStates("s1 up, s2 up")
	c := w.Dial(lab.VIP4, world.EchoPort)
	w.Echoes(c)
	strays := func() uint64 {
		st, err := active.Admin.Status(w.Ctx)
		w.Must(err)
		return st.Plane.Dropped["unknown"]
	}
	before := strays()
	loadFirewall(w, active, blockClusterPorts)
	w.Must(lab.Until(w.Ctx, "the standby's loss", func() error { return w.Logged("standby lost") }))
	time.Sleep(3 * time.Second) // nothing must happen
	w.Must(standby.Until(w.Ctx, "no takeover", world.IsActive(active.Host.Name)))
	if accepted := w.Service("echo").Accepted; accepted != 1 || strays() != before {
		t.Errorf("%d clients and %d stray packets are counted", accepted, strays()-before)
	}
	w.Echoes(c)
}

// TestBlockedClusterPortsWithoutDaemon checks the same for a gateway whose daemon has died, so that only its data plane answers.
func TestBlockedClusterPortsWithoutDaemon(t *testing.T) {
	t.Parallel()
	w := world.NewDuo(t, false)
	active, standby := w.Roles()
	w.WaitStates("s1 up, s2 up")
	w.Must(active.Crash())
	loadFirewall(w, active, blockClusterPorts)
	time.Sleep(3 * time.Second) // nothing must happen
	if w.Gateway = standby; w.Logged("virtual IP taken") == nil {
		t.Error("the standby has taken over an address that another host serves")
	}
	w.Echoes(w.Dial(lab.VIP4, world.EchoPort))
}

// TestFirewallBlocksClients checks that a standby replaces a gateway whose firewall blocks both the cluster and new clients. That
// gateway cannot be relied on to notice: its health checks may still pass, or its daemon may hang.
func TestFirewallBlocksClients(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(w *world.World, active *rig.Gateway){
		"servers pass": func(w *world.World, active *rig.Gateway) {
			loadFirewall(w, active, fmt.Sprintf("iifname lo accept; tcp sport %d accept; meta l4proto {tcp, udp} drop;", world.EchoPort))
		},
		"daemon hangs": func(w *world.World, active *rig.Gateway) {
			w.Must(active.Signal(unix.SIGSTOP))
			w.Cleanup(func() { w.Must(active.Signal(unix.SIGCONT)) })
			loadFirewall(w, active, "iifname != lo drop;")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := world.NewDuo(t, false)
			active, standby := w.Roles()
			w.WaitStates("s1 up, s2 up")
			fault(w, active)
			w.Must(standby.Until(w.Ctx, "a takeover", world.IsActive(standby.Host.Name)))
		})
	}
}
