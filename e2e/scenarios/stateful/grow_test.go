package stateful

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// twoNames returns a configuration with a stateless and a stateful service on the same servers. Each service has
// its own virtual IP and its own names for the servers.
func twoNames(w *world.World, voters ...string) rig.Config {
	return rig.Config{
		Voters: voters, VIP: lab.VIP4.Next(), Services: []rig.Service{{Name: "web", Ports: "6379"}},
		Extra: fmt.Sprintf(`  - name: data
    addresses: [{address: %v/24, interface: eth0}]
    services:
      - {name: db, ports: [6379], stateful: true, servers: [{name: r1, address: %v}, {name: r2, address: %v}]}`,
			lab.VIP4, w.Lab.Host("s1").Addr4(), w.Lab.Host("s2").Addr4()),
	}
}

// TestGrow turns a gateway into a cluster, and back. The stale server must stay stale and get no write.
func TestGrow(t *testing.T) {
	t.Parallel()
	voters := []string{"g1", "g2", "w1"}
	begin := func(t *testing.T) (*world.World, *rig.Conn) {
		t.Parallel()
		w := world.New(t, lab.Options{}, "g2", "w1")
		w.Serve(rig.StartRedis)
		w.MustStart(twoNames(w))
		c := w.DialRedis()
		w.SetKey(c, "first")
		w.Operate("server", "maint", "r1", "--yes")
		w.Operate("server", "ready", "web/s1")
		return w, c
	}
	restart := func(w *world.World, voters ...string) {
		w.Must(w.Gateway.Configure(twoNames(w, voters...)))
		w.Must(errors.Join(w.Gateway.Signal(unix.SIGUSR2), w.Gateway.Wait(w.Ctx), w.Gateway.Restart()))
	}
	check := func(w *world.World, c *rig.Conn, key string) {
		w.Helper()
		w.SetKey(c, key)
		if got := w.RedisCLI("s1", "KEYS", key); strings.Contains(got, key) {
			w.Fatalf("the stale server got the key %s", key)
		}
		w.WaitStates("s1 stale, s2 up, r1 stale, r2 up")
	}

	t.Run("restart", func(t *testing.T) {
		w, c := begin(t)
		w.Must(w.Launch(twoNames(w, voters...), "g2", "w1"))
		g2, w1 := w.Node("g2"), w.Node("w1")
		restart(w, voters...)
		_, err := rig.Active(w.Ctx, w.Gateways)
		w.Must(err)
		check(w, c, "cluster")

		w.Must(g2.Signal(unix.SIGTERM), g2.Wait(w.Ctx), w1.Signal(unix.SIGTERM), w1.Wait(w.Ctx))
		labtest.WaitFor(w, func() bool { return strings.Contains(w.Gateway.Log(), `relinquished" virtual_ip=data`) })
		restart(w)
		w.WaitStates("s1 stale, s2 up, r1 stale, r2 up") // until then no host has the virtual IP, and a client gives up ARP after 3 s
		check(w, w.DialRedis(), "alone")
		if _, err := os.Stat(w.Gateway.Host.File("state/votes")); err == nil {
			t.Error("the votes remain, so a later cluster would continue from an obsolete record")
		}
	})

	t.Run("the new gateway is first", func(t *testing.T) {
		w, c := begin(t)
		w.Must(c.Close())
		w.StopGateway()
		g1 := w.Gateway
		w.Must(w.Launch(twoNames(w, voters...), "g2", "w1"))
		w.Gateway = w.Node("g2")
		w.Must(w.Gateway.Until(w.Ctx, "a takeover", world.IsActive("g2")))
		w.Must(g1.Configure(twoNames(w, voters...)), g1.Restart())
		w.Until("a lease", func() error { return w.Logged("virtual IP taken", "virtual_ip=data") })
		check(w, w.DialRedis(), "cluster")
	})
}

// TestOperationOutput checks that a command names all services that it concerns, and the servers' final states.
func TestOperationOutput(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(rig.StartRedis)
	w.MustStart(twoNames(w))
	w.SetKey(w.DialRedis(), "first")
	prints := func(want string, args ...string) {
		t.Helper()
		if out, err := w.Gateway.Command(w.Ctx, args...); err != nil || !strings.Contains(out, want) {
			t.Errorf("%q: %q (%v), want %q", args, out, err, want)
		}
	}
	w.Refused("can take over. Service web: 0 connections continue without s2", "server", "maint", "r2")
	prints("server s2 of service web is in maintenance", "server", "maint", "r2", "--yes")
	w.Must(w.Servers["s1"].Kill())
	w.Until("r1 to fail", func() error { return w.Logged("server=r1", "to=stale") })
	w.Refused("will be lost. All other", "server", "promote", "r2")
	prints("server r2 of service db is up", "server", "promote", "r2", "--yes")
}
