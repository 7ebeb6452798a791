package datapath

import (
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	netlab "sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
)

// run runs shell commands on the host, one for each line.
func (h *host) run(t *testing.T, commands string) {
	t.Helper()
	h.do(t, func() error {
		for line := range strings.Lines(commands) {
			if out, err := exec.Command("sh", "-c", line).CombinedOutput(); err != nil {
				return fmt.Errorf("%s: %w: %s", line, err, out)
			}
		}
		return nil
	})
}

// A firewall rejects connections to a server by ICMP. The data plane must use the other server at once, or refuse
// the client if both servers are rejected.
func TestRefusedByICMP(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	l.open(t, nil)
	l.echo(t)
	reject := fmt.Sprintf("nft 'table inet f { chain in { type filter hook input priority 0; tcp dport %d reject with icmpx port-unreachable; }; }'", port)
	l.server[0].run(t, reject)
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		from := time.Now()
		echo(t, l.client.dial(t, vip), "the other server")
		labtest.Within(t, "the other server's response", time.Since(from), time.Second/2)
	})
	l.server[1].run(t, reject)
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		if _, err := l.client.connect(vip); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("both refuse: %v, want refused", err)
		}
	})
}

// narrow adds a host `far` behind the lab's client, with addresses 10.9.0.2 and fd09::2. The path there has
// a smaller MTU than the interfaces at both ends. `router` is the router before that part of the path.
func (l *lab) narrow(t *testing.T) (far, router *host) {
	t.Helper()
	const narrowNet, farNet = 8, 9
	labtest.Must(t, l.client.Connect(narrowNet), l.client.Sysctl("net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"))
	router = l.add(t, netlab.Spec{Name: "router", Number: 254, Networks: []int{narrowNet, farNet}, Router: true})
	far = l.add(t, netlab.Spec{Name: "far", Number: 2, Networks: []int{farNet}})
	l.client.run(t, `ip link set eth1 mtu 1300
		ip route add 10.9.0.0/24 via 10.8.0.254
		ip route add fd09::/64 via fd08::254`)
	router.run(t, "ip link set eth0 mtu 1300")
	router.routeVia(t, l.client, netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0"))
	l.gateway.routeVia(t, l.client, netip.MustParsePrefix("10.9.0.0/24"), netip.MustParsePrefix("fd09::/64"))
	return far, router
}

func TestNarrowPathToClient(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	l.open(t, nil)
	l.echo(t)
	far, _ := l.narrow(t)
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		transfer(t, far.dial(t, vip), 1<<20)
	})
}

// The client uses no path MTU discovery, so a router fragments its packets. The data plane must reassemble them.
func TestFragments(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	l.open(t, nil)
	l.echo(t)
	far, router := l.narrow(t)
	far.run(t, "sysctl -w net.ipv4.ip_no_pmtu_disc=1")
	transfer(t, far.dial(t, netip.AddrPortFrom(vip4, port)), 1<<20)
	router.run(t, "nstat -a IpFragCreates | grep -q IpFragCreates")
}

func TestNarrowPathToServer(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	l.open(t, func(s *Service) {
		server := netip.MustParseAddr("10.9.0.2")
		if s.Destinations[0].Is6() {
			server = netip.MustParseAddr("fd09::2")
		}
		s.Servers = []Server{serverAt(0, server)}
		useSources(s, netip.MustParseAddr("10.1.0.1"), netip.MustParseAddr("fd01::1"))
	})
	far, _ := l.narrow(t)
	l.server[0] = far
	l.echo(t)
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		transfer(t, l.server[1].dial(t, vip), 1<<20)
	})
}
