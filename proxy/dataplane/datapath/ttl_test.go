package datapath

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"

	netlab "sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
)

// setTTL makes a host send its packets with a TTL.
func (h *host) setTTL(t *testing.T, ttl int) {
	t.Helper()
	labtest.Must(t, h.Sysctl(fmt.Sprint("net.ipv4.ip_default_ttl=", ttl), fmt.Sprint("net.ipv6.conf.eth0.hop_limit=", ttl)))
}

// Both ends discard a segment that could not have passed 31 more routers.
func TestEndsWithAnyTTLAreServed(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	l.echo(t)
	ends := append([]*host{l.client}, l.server...)
	for _, h := range ends {
		h.filter(t, "meta l4proto tcp ip ttl lt 32 drop; add rule inet f in meta l4proto tcp ip6 hoplimit lt 32 drop")
	}
	for _, ttl := range []int{1, 2, 32, 33, 64, 128, 129, 160, 255} {
		for _, h := range ends {
			h.setTTL(t, ttl)
		}
		t.Run(fmt.Sprint(ttl), func(t *testing.T) {
			versions(t, func(t *testing.T, vip netip.AddrPort) { labtest.Must(t, echoBulk(l.client.dial(t, vip))) })
		})
	}
	if n := drops(t, d, "expired"); n > 0 {
		t.Errorf("%d packets have expired", n)
	}
}

// loopLab has a router that sends packets for the client and the first server back to the gateway. It uses one IP version.
type loopLab struct {
	pathLab
	router                       *host
	version                      byte
	clientAddress, serverAddress netip.Addr
}

func newLoopLab(t *testing.T, version byte) *loopLab {
	t.Helper()
	l := &loopLab{lab: newLab(t, true), version: version}
	l.clientAddress = inVersion(version, clientNet, l.client.Number)
	l.serverAddress = inVersion(version, serverNet, l.server[0].Number)
	l.router = l.add(t, netlab.Spec{Name: "router", Number: 50, Networks: []int{serverNet}, Router: true})
	l.router.routeVia(t, l.gateway, hostPrefix(l.clientAddress), hostPrefix(l.serverAddress))
	l.router.filter(t, "quota over 1 mbytes drop") // ends a loop that the gateway does not end
	return l
}

// listenAtServer opens a service whose legs have the same addresses and ports as the client's connection.
func (l *loopLab) listenAtServer(t *testing.T) netip.AddrPort {
	t.Helper()
	l.plane = l.open(t, func(s *Service) {
		s.Source, s.Legs, s.Servers = SourceClient, 1, s.Servers[:1]
		s.Destinations = []netip.Addr{s.Servers[0].Address}
	})
	l.gateway.run(t, fmt.Sprintf("ip -%c rule add iif eth0 lookup 100\nip route add local %v dev lo table 100", l.version, l.serverAddress))
	l.client.routeVia(t, l.gateway, hostPrefix(l.serverAddress))
	l.echo(t)
	return netip.AddrPortFrom(l.serverAddress, port)
}

// misroute makes the gateway send the packets for an address to the router.
func (l *loopLab) misroute(t *testing.T, to netip.Addr) {
	t.Helper()
	labtest.Must(t, l.gateway.IP("route add %v via %v", to, inVersion(l.version, serverNet, l.router.Number)))
	l.expireHops()
}

// sendSYN starts a connection that is not expected to open.
func (l *loopLab) sendSYN(t *testing.T, to netip.AddrPort) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		if c, err := l.client.Dial(t.Context(), "tcp", to.String()); err == nil {
			c.Close()
		}
	}()
	t.Cleanup(func() { <-done })
}

func (l *loopLab) awaitExpiry(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	labtest.T{T: t, Ctx: ctx}.Until("the end of the loop", func() error {
		if drops(t, l.plane, "expired") == 0 {
			return errors.New("no packet has expired")
		}
		return nil
	})
}

func TestRoutingLoopEnds(t *testing.T) {
	t.Parallel()
	connect := func(t *testing.T, l *loopLab) *net.TCPConn {
		c := l.client.dial(t, l.listenAtServer(t))
		echo(t, c, "passes")
		return c
	}
	write := func(t *testing.T, c net.Conn, length int) {
		_, err := fmt.Fprintln(c, strings.Repeat("x", length))
		labtest.Must(t, err)
	}
	for name, startLoop := range map[string]func(*testing.T, *loopLab){
		"SYN": func(t *testing.T, l *loopLab) {
			service := l.listenAtServer(t)
			l.misroute(t, l.serverAddress)
			l.sendSYN(t, service)
		},
		"request": func(t *testing.T, l *loopLab) {
			c := connect(t, l)
			l.misroute(t, l.serverAddress)
			write(t, c, 1)
		},
		"response": func(t *testing.T, l *loopLab) {
			c := connect(t, l)
			l.misroute(t, l.clientAddress)
			write(t, c, 1)
		},
		"packet too big": func(t *testing.T, l *loopLab) {
			l.client.setTTL(t, 65) // with an even TTL, the error would expire at the router, which the gateway cannot count
			c := connect(t, l)
			labtest.Must(t, l.gateway.IP("route add %v dev eth1 mtu lock 1280", l.serverAddress))
			l.misroute(t, l.clientAddress)
			write(t, c, 1300)
		},
		// The router's NAT stands for a second gateway. Each round of the SYN opens another connection.
		"gateways that are each other's servers": func(t *testing.T, l *loopLab) {
			vip := inVersion(l.version, clientNet, 100)
			l.plane = l.open(t, func(s *Service) { s.Legs, s.Servers = 1, s.Servers[:1] })
			l.router.routeVia(t, l.gateway, hostPrefix(vip))
			l.router.run(t, fmt.Sprintf("nft 'table %s nat { "+
				"chain in { type nat hook prerouting priority -100; meta l4proto tcp dnat to %v; }; "+
				"chain out { type nat hook postrouting priority 100; meta l4proto tcp masquerade; }; }'",
				map[byte]string{'4': "ip", '6': "ip6"}[l.version], vip))
			l.misroute(t, l.serverAddress)
			l.sendSYN(t, netip.AddrPortFrom(vip, port))
		},
	} {
		for _, version := range []byte("46") {
			t.Run(fmt.Sprintf("%s/IPv%c", name, version), func(t *testing.T) {
				t.Parallel()
				l := newLoopLab(t, version)
				startLoop(t, l)
				l.awaitExpiry(t)
			})
		}
	}
}
