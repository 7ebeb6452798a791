package takeover

import (
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/operator/status"
)

// TestNoMixtureAfterTakeover cuts off the active gateway and the primary when the client has the first part of a response. The
// new gateway has seen none of these bytes. It may continue with the backup only if the backup's first part was the same.
func TestNoMixtureAfterTakeover(t *testing.T) {
	t.Parallel()
	// Each function runs before the response. It returns what must happen after the cut, so that the standby can take over.
	for name, prepare := range map[string]func(*world.World) (afterCut func()){
		"daemon runs": func(*world.World) func() { return func() {} },
		"daemon was dead": func(w *world.World) func() {
			w.Cause(rig.DaemonKilled, w.Gateway.Host)
			return func() {}
		},
		"standby hung": func(w *world.World) func() { return w.Cause(suspended, w.Standby().Host) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := world.NewDuo(t, false)
			c := dialReplicated(w)
			// The new gateway may not know the client's sequence number. It then needs a packet of the client for its reset.
			w.Must(c.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 100}))
			afterCut := prepare(w)
			cutWithinResponse(w, c, "apples", "lemons")
			afterCut()
			w.FollowTakeover()
			w.WaitStates("s1 down, s2 up")
			w.Operate("server", "maint", "s1", "--yes") // otherwise the client waits for the primary's return
			if rest, err := c.ReadLine(); rest != "" || !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("after the primary's first part, the client got %q and the error %v, want only a reset", rest, err)
			}
		})
	}
	t.Run("equal responses", func(t *testing.T) {
		t.Parallel()
		w := world.NewDuo(t, false)
		c := dialReplicated(w)
		cutWithinResponse(w, c, "apples", "apples")
		w.Must(world.WantLine(c, "more apples"), c.Ask("name", "served by host=s2 today"), c.HangUp())
	})
}

// TestFailoverAwaitsDaemon cuts off the primary while no daemon could replicate a failover. The gate is open, so the backup's
// response then needs the standby's confirmation only because the primary has changed.
func TestFailoverAwaitsDaemon(t *testing.T) {
	t.Parallel()
	service := rig.Service{Name: "echo", Ports: fmt.Sprint(world.EchoPort), Extra: "lag: {hold: 0s}"}
	w := world.NewDuoFor(t, world.UsualTiming(), world.TestServer(world.EchoPort), service, "g1", "g2")
	c := dialReplicated(w)
	restart := w.Cause(rig.DaemonKilled, w.Gateway.Host)
	w.Cause(rig.CutOff, w.Lab.Host("s1"))
	_, err := fmt.Fprintln(c, "name")
	w.Must(err, c.SetReadDeadline(time.Now().Add(2*longStall)))
	if n, err := c.TCPConn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("without a daemon, the client got %d bytes and the error %v, want a pause", n, err)
	}
	restart()
	w.Must(c.SetReadDeadline(time.Now().Add(world.Patience)), world.WantLine(c, "served by host=s2 today"))
}

// suspended hangs a whole machine. If only its programs hung, its kernel would keep the active gateway's records for them.
var suspended = rig.HostFault("suspended", func(victim *lab.Host) (rig.Repair, error) {
	resume, err := victim.Pause()
	if err != nil {
		return nil, err
	}
	reconnect, err := victim.Isolate()
	return func() error { return errors.Join(reconnect(), resume()) }, err
})

// dialReplicated returns a protected connection whose primary is s1, and which the standby has.
func dialReplicated(w *world.World) *rig.Conn {
	w.Helper()
	w.T = labtest.Limit(w.T.T, world.Patience) // a cluster's own limit is that of the long tests
	w.FindActive()
	c := w.Dial(lab.VIP4, world.EchoPort)
	w.Echoes(c)
	w.AwaitStatusOf(c, "a backup for s1", func(s status.Connection) bool { return s.Protected && s.Primary == "s1" })
	w.WaitReplicated(c)
	return c
}

// cutWithinResponse requests a response in two parts, whose text is ofPrimary or ofBackup. When the client has the first part,
// it cuts off the primary and the active gateway. The primary never sends its second part, so a late cut does no harm.
func cutWithinResponse(w *world.World, c *rig.Conn, ofPrimary, ofBackup string) {
	w.Helper()
	request := fmt.Sprintf("@s1 say %s\n@s1 silent\n@s2 say %s\n@s2 wait 2s\n@s2 say more %[2]s", ofPrimary, ofBackup)
	w.Must(c.Ask(request, ofPrimary))
	w.Cause(rig.CutOff, w.Gateway.Host)
	w.Cause(rig.CutOff, w.Lab.Host("s1"))
}

// TestMaskedResponsePassesStoppedStandby checks that masked text does not wait for a standby that cannot confirm it. The masked
// texts differ in length, so the standby can continue with the backup only if it has caught up on them.
func TestMaskedResponsePassesStoppedStandby(t *testing.T) {
	t.Parallel()
	const request, ofPrimary, ofBackup = "@s1 say id=one;\n@s2 say id=eleven;", "id=one;", "id=eleven;"
	// The long hold keeps the gate closed on a busy machine. It does not apply to the wait for the standby.
	const keys = `compare: {mask: ['id=(?P<masked>\w+);']}` + "\nlag: {hold: 5s, limit: 10s}"
	service := rig.Service{Name: "echo", Ports: fmt.Sprint(world.EchoPort), Extra: keys}
	w := world.NewDuoFor(t, world.UsualTiming(), world.TestServer(world.EchoPort), service, "g1", "g2")
	c := dialReplicated(w)
	active, standby := w.Roles()

	w.Must(standby.Stop())
	w.Must(c.Ask(request, ofPrimary))
	w.Must(active.Until(w.Ctx, "the loss of the standby", func(st admin.Status) error {
		if synced := st.VirtualIPs[0].Synced; len(synced) > 1 {
			return fmt.Errorf("%q are in sync", synced)
		}
		return nil
	}))
	w.Must(c.Ask(request, ofPrimary))
	w.Must(standby.Cont())
	if now, _ := w.Roles(); now != active {
		t.Fatalf("%s has taken over after its pause", now.Host.Name)
	}

	w.Cause(rig.CutOff, active.Host)
	w.FollowTakeover()
	if w.Logged(cluster.LogDistrust) == nil {
		t.Fatal("the standby was in sync, but does not trust its records")
	}
	w.Must(c.Ask(request, ofPrimary))
	w.Until("the protection", func() error { return w.ProtectedBy(c, "s1", "s2") })
	w.Cause(rig.Killed, w.Lab.Host("s1"))
	w.Must(c.Ask(request, ofBackup))
}

// TestBackupBehindOpenGate checks what an operator sees while the primary serves alone. The connection is not protected. But the
// service's verdict tolerates that for lag.limit, or its alert would flap with each late response.
func TestBackupBehindOpenGate(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(world.EchoPort))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "echo", Ports: fmt.Sprint(world.EchoPort), Extra: "lag: {limit: 1m}"}}})
	c := w.Dial(lab.VIP4, world.EchoPort)
	survives := func() error {
		st, err := w.Gateway.Admin.Status(w.Ctx)
		w.Must(err)
		if p := st.Protection[0].Server; p.Survives != status.SurvivalYes {
			return fmt.Errorf("the service's verdict is %+v", p)
		}
		return nil
	}
	w.Echoes(c)
	w.Until("the protection", func() error { return errors.Join(w.ProtectedBy(c, "s1", "s2"), survives()) })

	resume := w.Cause(rig.Paused, w.Lab.Host("s2"))
	for range 3 {
		w.Echoes(c) // only an open gate lets the response pass
		out := w.Command("connections --json", true)
		w.WantOutput(out, `"protected": false`)
		w.WantOutput(out, `"risk"`, string(inventory.Uncompared))
		w.Must(w.HasLegs(c, "s1", "s2"), survives())
	}

	resume()
	w.Until("the backup to catch up", func() error {
		w.Must(survives())
		return w.ProtectedBy(c, "s1", "s2")
	})
	w.WantOutput(w.Command("connections --json", true), `"protected": true`)
	w.Cause(rig.Killed, w.Lab.Host("s1"))
	w.Must(c.Ask("name", "served by host=s2 today"))
}
