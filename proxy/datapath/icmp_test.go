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

// A firewall rejects connections to a server by ICMP. The plane must use the other server at once, or refuse
// the client if both servers are rejected.
func TestRefusedByICMP(t *testing.T) {
	l := newLab(t, true)
	l.open(t, nil)
	l.echo(t)
	reject := fmt.Sprintf("nft 'table inet f { chain in { type filter hook input priority 0; tcp dport %d reject with icmpx port-unreachable; }; }'", port)
	l.server[0].run(t, reject)
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		from := time.Now()
		echo(t, l.client.dial(t, vip), "the other server")
		if d := time.Since(from); d > time.Second/2 {
			t.Errorf("the other server answers after %v", d)
		}
	})
	l.server[1].run(t, reject)
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		if _, err := l.client.connect(vip); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("both refuse: %v, want refused", err)
		}
	})
}

// narrow adds a host `far` behind the lab's client, with addresses 10.73.9.2 and fd73:9::2. The path there has
// a smaller MTU than the interfaces at both ends. `router` is the router before that part of the path.
func (l *lab) narrow(t *testing.T) (far, router *host) {
	t.Helper()
	far, router = newHost(t), newHost(t)
	l.client.do(t, func() error { return veth("narrow", 100, router) })
	router.do(t, func() error { return veth("far", 100, far) })
	l.client.addr(t, "narrow", "10.73.8.1/24", "fd73:8::1/64")
	router.addr(t, "up", "10.73.8.2/24", "fd73:8::2/64")
	router.addr(t, "far", "10.73.9.1/24", "fd73:9::1/64")
	far.addr(t, "up", "10.73.9.2/24", "fd73:9::2/64")
	l.client.run(t, `sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
		ip link set narrow mtu 1300
		ip route add 10.73.9.0/24 via 10.73.8.2
		ip route add fd73:9::/64 via fd73:8::2`)
	router.run(t, `sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
		ip link set dev up mtu 1300
		ip route add default via 10.73.8.1
		ip route add default via fd73:8::1`)
	far.run(t, `ip route add default via 10.73.9.1
		ip route add default via fd73:9::1`)
	l.gateway.run(t, `ip route add 10.73.9.0/24 via 10.73.1.2
		ip route add fd73:9::/64 via fd73:1::2`)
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

// The client uses no path MTU discovery, so a router fragments its packets. The plane must reassemble them.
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
		server := netip.MustParseAddr("10.73.9.2")
		if s.Destinations[0].Is6() {
			server = netip.MustParseAddr("fd73:9::2")
		}
		s.Servers = []Server{{ID: 0, Addr: server}}
		useSources(s, netip.MustParseAddr("10.73.1.1"), netip.MustParseAddr("fd73:1::1"))
	})
	far, _ := l.narrow(t)
	l.server[0] = far
	l.echo(t)
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		transfer(t, l.server[1].dial(t, vip), 1<<20)
	})
}
