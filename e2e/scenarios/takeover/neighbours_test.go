package takeover

import (
	"fmt"
	"net"
	"net/netip"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// The router and the servers ignore announcements, and would keep the dead gateway's Ethernet address for an hour.
func TestNeighboursThatIgnoreAnnouncements(t *testing.T) {
	t.Parallel()
	for _, version := range []string{"ipv4", "ipv6"} {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			service := rig.Service{Name: "echo", Ports: fmt.Sprint(world.EchoPort), IPv6: version == "ipv6", Extra: "legs: 2"}
			w := world.NewDuoFor(t, world.UsualTiming(), world.TestServer(world.EchoPort), service, "g1", "g2")
			w.FindActive()
			c := w.Dial(world.VIP(service.IPv6), world.EchoPort)
			w.Echoes(c)
			w.WaitReplicated(c)
			for _, name := range []string{"router", "s1", "s2"} {
				host := w.Lab.Host(name)
				w.Must(host.Sysctl("net.ipv4.conf.eth0.drop_gratuitous_arp=1", "net."+version+".neigh.eth0.delay_first_probe_time=3600"))
				_, err := host.DropArriving("ip6 daddr ff02::1")
				w.Must(err)
				// The standby's kernel must not need to ask for the host, because its request could teach the host too.
				w.Must(w.Standby().Host.IP("neigh replace %v dev eth0 lladdr %v", addressOf(host, service.IPv6), ethernetOf(w, host)))
			}
			w.Cause(rig.PoweredOff, w.Gateway.Host)
			w.FollowTakeover()
			w.Echoes(c)
		})
	}
}

func addressOf(h *lab.Host, ipv6 bool) netip.Addr {
	if ipv6 {
		return h.Addr6()
	}
	return h.Addr4()
}

func ethernetOf(w *world.World, h *lab.Host) net.HardwareAddr {
	var link *net.Interface
	w.Must(h.Do(func() (err error) {
		link, err = net.InterfaceByName("eth0")
		return err
	}))
	return link.HardwareAddr
}
