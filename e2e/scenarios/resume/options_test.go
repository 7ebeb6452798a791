package resume

import (
	"strings"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/operator/status"
)

// A connection moves to a server that has fewer TCP options and a smaller MTU, and that has never had a client.
func TestConnectionMovesToOlderServer(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		ipv6             bool
		gateway, finding string
	}{
		"IPv4":                       {false, "net.ipv4.tcp_timestamps=1", "no TCP timestamps and no SACK and an MSS of 1360 instead of 1460"},
		"IPv6":                       {true, "net.ipv4.tcp_timestamps=1", "no TCP timestamps and no SACK and an MSS of 1340 instead of 1440"},
		"gateway without timestamps": {false, "net.ipv4.tcp_timestamps=0", "no SACK and an MSS of 1360 instead of 1460"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStore(t, rig.Service{IPv6: test.ipv6})
			older := s.Lab.Host("s2")
			s.Must(s.Gateway.Host.Sysctl(test.gateway))
			s.Must(older.Sysctl("net.ipv4.tcp_timestamps=0", "net.ipv4.tcp_sack=0"), older.IP("link set eth0 mtu 1400"))
			s.WaitFinding(status.OptionsDiffer, "server s2 has "+test.finding)

			// The gateway remembers the options while the server is down, also through a reload.
			s.Must(s.Servers["s2"].Kill())
			s.WaitStates("s1 up, s2 down")
			s.Reload(s.config)
			c := s.Dial(world.VIP(test.ipv6), 80)
			s.order(c)
			s.ServeOn("s2", startPool)
			s.WaitStates("s1 up, s2 up")

			s.Must(s.Servers["s1"].Kill())
			s.WaitStates("s1 down, s2 up")
			s.order(c)
		})
	}
}

// The other server's MSS shrinks after the connection has opened, so that server could not serve the next request.
func TestDrainWaitsForConnectionThatSuitsNoOtherServer(t *testing.T) {
	t.Parallel()
	s := newStore(t, rig.Service{})
	c := s.Dial(lab.VIP4, 80)
	own := s.order(c)
	other := s.Lab.Host(rig.OtherServer(own))
	labtest.WaitFor(t, func() bool { return s.Service("svc").Joins.Sessions == 1 })

	s.Must(other.IP("link set eth0 mtu 1400"))
	s.AwaitStatusOf(c, "the risk", func(c status.Connection) bool { return c.Risk == inventory.MoveFailed })
	s.Must(other.IP("link set eth0 mtu 1500"))
	s.AwaitStatusOf(c, "the end of the risk", func(c status.Connection) bool { return c.Risk == inventory.NoRisk })

	s.Must(other.IP("link set eth0 mtu 1400"))
	s.WaitFinding(status.OptionsDiffer, other.Name)
	checkDrainWaits(s.World, own)
	s.order(c)
}

// The servers remember a narrow path to the virtual IP after one client's "packet too big", and announce a smaller MSS from then on.
// Their links are as wide as before, so the other clients' connections can still move.
func TestNarrowPathOfAnotherClient(t *testing.T) {
	t.Parallel()
	for name, ipv6 := range map[string]bool{"IPv4": false, "IPv6": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStore(t, rig.Service{IPv6: ipv6})
			vip := world.VIP(ipv6)
			c := s.Dial(vip, 80)
			own := s.order(c)
			other := s.Lab.Host(rig.OtherServer(own))

			_, err := rig.StartTestServer(s.Ctx, other, 9000)
			s.Must(err)
			s.config.Services = append(s.config.Services, rig.Service{Name: "bulk", Ports: "9000", IPv6: ipv6, Servers: []string{other.Name}, Extra: "legs: 1"})
			s.Reload(s.config)
			s.Must(s.Lab.Host("router").IP("route replace %v dev eth1 mtu lock 1300", world.LocalAddress(c)))
			tunnelled := s.Dial(vip, 9000)
			s.Must(tunnelled.Ask("say "+strings.Repeat("x", 1400), strings.Repeat("x", 1400)))
			if route, err := other.Run(s.Ctx, "ip", "route", "get", vip.String()); !strings.Contains(route, "mtu 1300") {
				t.Fatalf("the server's route is %s (%v)", route, err)
			}

			s.Must(s.Gateway.Restart(), s.Gateway.WaitUp(s.Ctx)) // the new daemon has never seen the larger MSS
			s.order(c)
			s.AwaitStatusOf(c, "the protection", func(c status.Connection) bool { return c.Protected })
			s.Operate("server", "drain", "svc/"+own)
			if got := s.order(c); got != other.Name {
				t.Errorf("%s serves the connection, want %s", got, other.Name)
			}
		})
	}
}
