package takeover

import (
	"errors"
	"syscall"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestHandoverCarriesProof moves the virtual IP while the backup owes a response that the client already has from the
// primary. Then the primary is killed. Only a client whose responses were equal may continue with the backup.
func TestHandoverCarriesProof(t *testing.T) {
	t.Parallel()
	for _, move := range []rig.Fault{rig.Switchover, rig.ShutDown} {
		t.Run(move.Name, func(t *testing.T) {
			t.Parallel()
			d := world.NewDuo(t, false)
			d.Must(d.WaitActive(d.Ctx))
			d.WaitStates("s1 up, s2 up")
			equal, differing := d.Dial(lab.VIP4, world.EchoPort), d.Dial(lab.VIP4, world.EchoPort)
			d.Must(errors.Join(equal.Ask("say hello", "hello"), differing.Ask("say hello", "hello")))
			d.Must(d.Servers["s2"].Stop())
			d.Must(equal.Ask("say one", "one"))
			d.Must(differing.Ask("@s1 say one\n@s2 say two", "one"))

			d.Cause(move, d.Gateway.Host)
			d.FollowTakeover()
			d.Must(errors.Join(equal.Ask("say more", "more"), differing.Ask("say more", "more")))
			// A program that dies with an unread request resets its connection. A FIN would count as an orderly end if the
			// program took long to close its listening socket.
			d.Must(errors.Join(d.Servers["s1"].Stop(), differing.Send("say last")))
			d.Must(errors.Join(d.Servers["s2"].Cont(), d.Servers["s1"].Kill()))

			d.Must(equal.Ask("say last", "last"))
			if err := world.WantLine(differing, "last"); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("the client of different responses got no reset, but: %v", err)
			}
			d.Must(equal.Close())
			d.Until("the end", func() error { return d.Logged("connection ended", "client="+equal.LocalAddr().String()) })
			if d.Logged("digests are restarted") == nil {
				t.Error("the log says that digests began anew")
			}
		})
	}
}

// TestTakeoverWithDifferentResponses cuts off the active gateway and the primary of a service whose responses differ.
// The backup cannot prove what the clients have, even between two responses. So they wait for the primary, and get a
// reset when the operator takes it out.
func TestTakeoverWithDifferentResponses(t *testing.T) {
	t.Parallel()
	d := world.NewDuo(t, false)
	differ := func() {
		d.Must(d.WaitActive(d.Ctx))
		d.WaitStates("s1 up, s2 up")
		d.Must(d.Dial(lab.VIP4, world.EchoPort).Send("@s1 say one\n@s2 say two"))
		d.Until("the comparison", func() error { return d.Logged("responses differ") })
	}
	differ()
	d.Cause(rig.Switchover, d.Gateway.Host) // both gateways must have seen a difference
	differ()
	var clients []*rig.Conn
	for range 20 {
		clients = append(clients, d.Dial(lab.VIP4, world.EchoPort))
	}
	for i := range 1000 {
		d.Must(clients[i%len(clients)].Ask("@s1 say one\n@s2 say two", "one"))
	}
	for _, c := range clients {
		d.WaitReplicated(c)
	}
	d.Cause(cutOffWithPrimary, d.Gateway.Host)
	d.FollowTakeover()
	d.WaitStates("s1 down, s2 up")
	waiting, err := d.Gateway.Admin.Connections(d.Ctx, admin.ConnFilter{Server: "s1"})
	d.Must(err)
	if n := len(waiting.Connections); n < len(clients) {
		t.Errorf("%d connections wait for s1, want all %d", n, len(clients))
	}
	d.Operate("server", "maint", "s1", "--yes")
	for _, c := range clients {
		if err := c.Ask("say again", "again"); !errors.Is(err, syscall.ECONNRESET) {
			t.Fatalf("instead of a reset: %v", err)
		}
	}
}

// TestSwitchoverAfterReload gives both commands without a pause, as a script does. The standby is late, and still lacks the
// connections from the new daemon.
func TestSwitchoverAfterReload(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	w.Serve((&world.WebDialog{IsNameless: true}).Serve)
	w.Must(w.Launch(rig.Config{Voters: []string{"g1", "g2"}, Timing: world.LongLease, Services: []rig.Service{{Name: "web", Ports: "80"}}}))
	w.FindActive()
	repair := w.Cause(rig.Paused, w.Standby().Host)
	w.Cause(rig.Reloaded, w.Gateway.Host)
	const lateness = 500 * time.Millisecond
	defer time.AfterFunc(lateness, repair).Stop()
	w.Cause(rig.Switchover, w.Gateway.Host)
}
