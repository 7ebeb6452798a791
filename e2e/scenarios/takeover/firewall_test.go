package takeover

import (
	"fmt"
	"strings"
	"testing"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestTakeoverBehindFirewalls checks that a download and an idle connection survive their gateway, although firewalls in front of
// the client and the servers drop all segments outside the window.
func TestTakeoverBehindFirewalls(t *testing.T) {
	t.Parallel()
	w := world.NewDuo(t, false)
	for _, name := range []string{world.ClientHost, "s1", "s2"} {
		w.Must(w.Lab.Host(name).SetPath(lab.Path{TracksWindows: true}))
	}
	active, _ := w.Roles()
	w.WaitStates("s1 up, s2 up")
	idle := w.Dial(lab.VIP4, world.EchoPort)
	w.Must(idle.Ask("say one", "one"))
	download := rig.Talk(w.Dial(lab.VIP4, world.EchoPort), world.Downloads)
	w.WaitReplicated(download.Conn)
	w.Must(download.Reach(w.Ctx, world.StreamSize/5))

	w.Cause(rig.CutOff, active.Host)
	w.End(download)
	w.Must(idle.Ask("say two", "two"))
}

// TestClosedLink starts two gateways apart, so that both are active, and then lets only gossip pass some of their firewalls. The
// less preferred gateway must give way, no gateway may count a standby, and the doctor must fail at both ends.
func TestClosedLink(t *testing.T) {
	t.Parallel()
	for _, closed := range []string{"g1", "g2", "g1 g2"} {
		t.Run(closed, func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{}, "g2")
			w.Serve(world.TestServer(7))
			nft := func(hosts, commands string) {
				for name := range strings.FieldsSeq(hosts) {
					_, err := w.Lab.Host(name).Run(w.Ctx, "nft", commands)
					w.Must(err)
				}
			}
			const table = "table inet %s { chain c { type filter hook input priority 0; th dport %s drop; }; }"
			nft("g1 g2", fmt.Sprintf(table, "apart", "7946-7947"))
			nft("g1 g2", fmt.Sprintf("add chain inet apart out { type filter hook output priority 0; }; "+
				"add rule inet apart out ip daddr %v drop; add rule inet apart out ip6 daddr %v drop", lab.VIP4, lab.VIP6)) // the liveness probes
			nft(closed, fmt.Sprintf(table, "closed", "7947"))
			w.Must(w.Launch(rig.Config{Voters: []string{"g1", "g2"}, Services: []rig.Service{{Name: "echo", Ports: "7"}}}))
			for _, g := range w.Gateways {
				w.Must(g.Until(w.Ctx, "a takeover", world.IsActive(g.Host.Name)))
			}
			nft("g1 g2", "delete table inet apart")

			for _, g := range w.Gateways {
				w.Must(g.Until(w.Ctx, "one active gateway", world.IsActive("g1")))
			}
			w.Must(w.Node("g1").Until(w.Ctx, "no standby", func(st admin.Status) error {
				if standby := st.VirtualIPs[0].Standby(st.Nodes); len(standby) > 0 {
					return fmt.Errorf("%v is in sync", standby)
				}
				return nil
			}))
			for _, g := range w.Gateways {
				out, err := g.Command(w.Ctx, "doctor")
				if err == nil || !strings.Contains(out+err.Error(), "accept TCP port 7947") {
					t.Errorf("doctor on %s: %v\n%s", g.Host.Name, err, out)
				}
			}
			w.Must(w.Node("g2").Until(w.Ctx, "g2 to stay a standby", world.IsActive("g1")))
		})
	}
}
