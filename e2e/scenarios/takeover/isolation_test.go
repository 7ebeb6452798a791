package takeover

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// States of the virtual IP on a host.
const (
	absent    = "absent"
	limited   = "limited"
	unlimited = "unlimited"
)

// waitAddress waits until the virtual IP is in a state on a gateway's host.
func waitAddress(w *world.World, g *rig.Gateway, want string) {
	w.Helper()
	w.Until("an address that is "+want, func() error {
		out, err := g.Host.Run(w.Ctx, "ip", "address", "show", "dev", "eth0", "to", lab.VIP4.String())
		got := limited
		switch {
		case strings.TrimSpace(out) == "":
			got = absent
		case strings.Contains(out, "valid_lft forever"):
			got = unlimited
		}
		if err == nil && got != want {
			err = fmt.Errorf("it is %s on %s", got, g.Host.Name)
		}
		return err
	})
}

// TestIsolatedGatewayDies checks that the address leaves a host whose daemon dies during an isolation.
func TestIsolatedGatewayDies(t *testing.T) {
	t.Parallel()
	d := world.NewDuo(t, false)
	first, second := d.Roles()
	repair, err := first.Host.Isolate()
	d.Must(err)
	d.Must(second.Until(d.Ctx, "a takeover", world.IsActive(second.Host.Name)))
	c := d.Dial(lab.VIP4, world.EchoPort)
	waitAddress(d, first, limited)
	d.Must(first.Crash())
	waitAddress(d, first, absent)
	d.Must(repair())
	d.Must(c.Ask("say hello", "hello"))
}

// TestIsolationEnds checks that the address stays without a daemon again when an isolation has ended, even if the daemon
// has restarted meanwhile.
func TestIsolationEnds(t *testing.T) {
	t.Parallel()
	d := world.NewDuo(t, false)
	first, second := d.Roles()
	d.Must(errors.Join(second.Signal(unix.SIGTERM), second.Wait(d.Ctx)))
	c := d.Dial(lab.VIP4, world.EchoPort)
	d.Must(c.Ask("say one", "one"))
	repair, err := first.Host.Isolate()
	d.Must(err)
	waitAddress(d, first, limited)
	d.Must(errors.Join(first.Crash(), repair(), first.Restart()))
	d.Until("a takeover after a check of the address", func() error { return d.Logged("virtual IP taken") })
	waitAddress(d, first, unlimited)
	d.Must(c.Ask("say two", "two"))
}

// TestDeadGatewayReturns checks that the guard removes the address from a host whose daemon has died before its
// isolation, when this host returns beside a successor.
func TestDeadGatewayReturns(t *testing.T) {
	t.Parallel()
	t.Run("prompt guard", func(t *testing.T) { deadGatewayReturns(t, false) })
	t.Run("late guard", func(t *testing.T) { deadGatewayReturns(t, true) })
}

func deadGatewayReturns(t *testing.T, isLate bool) {
	t.Parallel()
	d := world.NewDuo(t, false)
	first, second := d.Roles()
	if isLate {
		d.Must(first.Host.SignalAll(unix.SIGSTOP))
	}
	d.Must(first.Crash())
	repair, err := first.Host.Isolate()
	d.Must(err)
	d.Must(second.Until(d.Ctx, "a takeover", world.IsActive(second.Host.Name)))
	c := d.Dial(lab.VIP4, world.EchoPort)
	d.Must(c.Ask("say one", "one"))
	waitAddress(d, first, unlimited)
	d.Must(repair())
	d.Must(first.Host.SignalAll(unix.SIGCONT))
	waitAddress(d, first, absent)
	waitAddress(d, second, unlimited)
	d.Must(c.Ask("say two", "two"))
}

// TestRestartBesideSuccessor checks that a daemon that inherits the address yields to a gateway that has taken over since.
// Its former daemon has noticed no isolation. Each gateway is the former one once, because one wins if the terms are equal.
func TestRestartBesideSuccessor(t *testing.T) {
	t.Parallel()
	t.Run("successor runs", func(t *testing.T) { restartBesideSuccessor(t, false) })
	t.Run("successor restarts", func(t *testing.T) { restartBesideSuccessor(t, true) })
}

func restartBesideSuccessor(t *testing.T, successorRestarts bool) {
	t.Parallel()
	d := world.NewDuo(t, false)
	for range d.Gateways {
		first, second := d.Roles()
		c := d.Dial(lab.VIP4, world.EchoPort)
		d.Must(c.Ask("say one", "one"))
		d.WaitReplicated(c)
		d.Must(first.Crash())
		repair, err := first.Host.Isolate()
		d.Must(err)
		d.Must(second.Until(d.Ctx, "a takeover", world.IsActive(second.Host.Name)))
		d.Must(c.Ask("say two", "two"))
		if successorRestarts {
			d.Must(errors.Join(second.Crash(), second.Restart(), second.WaitUp(d.Ctx)))
		}
		d.Must(errors.Join(repair(), first.Restart(), first.WaitUp(d.Ctx)))
		if active, _ := d.Roles(); active != second {
			t.Fatalf("%s has taken the virtual IP back", active.Host.Name)
		}
		waitAddress(d, first, absent)
		d.Must(c.Ask("say three", "three"))
	}
}

// TestReturningGatewayHolds draws the packets of the client and the servers back to a replaced gateway, while its daemon cannot react.
// If its data plane forwarded them, the successor would drop the backup.
func TestReturningGatewayHolds(t *testing.T) {
	t.Parallel()
	d := world.NewDuo(t, false)
	d.FindActive()
	first, _ := d.Roles()
	c := d.Dial(lab.VIP4, world.EchoPort)
	d.Must(c.Ask("say one", "one"))
	d.WaitReplicated(c)
	repair := d.Cause(rig.CutOff, first.Host)
	d.FollowTakeover()
	d.Until("a hold", func() error {
		if !strings.Contains(first.Log(), "forwarding paused") {
			return errors.New("it is not logged")
		}
		return nil
	})

	mac, err := first.Host.Run(d.Ctx, "ip", "-brief", "link", "show", "eth0")
	d.Must(err)
	setNeighbours := func(state string) (err error) {
		for _, host := range []string{"router", "s1", "s2"} {
			err = errors.Join(err, d.Lab.Host(host).IP("neigh replace %v dev eth0 lladdr %s nud %s", lab.VIP4, strings.Fields(mac)[2], state))
		}
		return err
	}
	d.Must(setNeighbours("permanent"), first.Signal(unix.SIGSTOP))
	repair()
	answered := make(chan error, 1)
	go func() { answered <- c.Ask("say two", "two") }()
	select {
	case err := <-answered:
		t.Fatalf("the replaced gateway has served the client, with the result %v", err)
	case <-time.After(150 * time.Millisecond):
	}
	d.Must(setNeighbours("stale"), first.Signal(unix.SIGCONT))
	d.Must(<-answered)
	waitAddress(d, first, absent)
	d.Must(c.Ask("say three", "three"), d.HasLegs(c, "s1", "s2"))
}
