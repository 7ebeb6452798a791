package takeover

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/world"
	"sttcp/takeover/announce"
)

// TestBlockedClusterPorts checks that a standby leaves the virtual IP alone while a firewall blocks the cluster's ports, and admits
// only the client to the service. It must take over when the active gateway's firewall drops everything.
func TestBlockedClusterPorts(t *testing.T) {
	t.Parallel()
	w := world.NewDuo(t, false)
	active, standby := w.Roles()
	w.WaitStates("s1 up, s2 up")
	c := w.Dial(lab.VIP4, world.EchoPort)
	w.Echoes(c)
	run := func(command string, args ...string) {
		_, err := active.Host.Run(w.Ctx, command, args...)
		w.Must(err)
	}
	strays := func() uint64 {
		st, err := active.Admin.Status(w.Ctx)
		w.Must(err)
		return st.Plane.Dropped["unknown"]
	}
	before := strays()
	run("nft", "table inet f { chain c { type filter hook input priority 0; th dport 7946-7947 drop; th sport 7946-7947 drop; "+
		"ip daddr "+lab.VIP4.String()+" ip saddr != "+world.LocalAddress(c).String()+" tcp flags syn / syn,ack drop; }; }")
	w.Must(lab.Until(w.Ctx, "the standby's loss", func() error { return w.Logged("standby lost") }))
	time.Sleep(3 * time.Second) // nothing must happen
	w.Must(standby.Until(w.Ctx, "no takeover", world.IsActive(active.Host.Name)))
	if accepted := w.Service("echo").Accepted; accepted != 1 || strays() != before {
		t.Errorf("%d clients and %d stray packets are counted", accepted, strays()-before)
	}
	w.Echoes(c)

	run("nft", "add rule inet f c iifname != lo drop")
	w.Must(standby.Until(w.Ctx, "a takeover", world.IsActive(standby.Host.Name)))
}

// TestLivenessWithoutDaemon checks that a data plane without a daemon answers liveness probes only while its host has the address.
func TestLivenessWithoutDaemon(t *testing.T) {
	t.Parallel()
	w := world.NewDuo(t, false)
	active, standby := w.Roles()
	w.WaitStates("s1 up, s2 up")
	probe := func() error {
		return standby.Host.Do(func() error {
			ctx, cancel := context.WithTimeout(w.Ctx, 500*time.Millisecond)
			defer cancel()
			if !announce.IsServed(ctx, netip.AddrPortFrom(lab.VIP4, world.EchoPort)) {
				return errors.New("no answer")
			}
			return nil
		})
	}
	w.Must(standby.Signal(unix.SIGSTOP))
	w.Must(active.Signal(unix.SIGKILL))
	time.Sleep(2 * time.Second) // the daemon's last heartbeat expires
	w.Must(lab.Until(w.Ctx, "an answer", probe))
	_, err := active.Host.Run(w.Ctx, "ip", "addr", "flush", "to", lab.VIP4.String())
	w.Must(err)
	if probe() == nil {
		t.Error("a host without the address has answered")
	}
	w.Must(standby.Signal(unix.SIGCONT))
}
