package datapath

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	netlab "sttcp/e2e/harness/lab"
	"sttcp/proxy/types/conn"
)

// ipVersions are those of a client, its primary and its backup. Each has a service with its own virtual IP and source
// addresses, so that no connection profits from the MTU that a host has learnt for another one.
var ipVersions = []string{"444", "446", "464", "666", "664", "646"}

// inVersion returns the address with a number in the lab's network 1 (clients) or 2 (servers).
func inVersion(version byte, network, number int) netip.Addr {
	if version == '4' {
		return netlab.IPv4(network, number)
	}
	return netlab.IPv6(network, number)
}

// pathLab is a lab with a service for each of ipVersions. Its ends send large packets without checksums, as to a network card.
// The gateway cuts them and completes the checksums, so the receivers see and check what a wire would carry.
type pathLab struct {
	*lab
	plane *Datapath
	far   *host // see lab.narrow
}

func newPathLab(t *testing.T) *pathLab {
	t.Helper()
	l := &pathLab{lab: newLab(t, true)}
	l.far, _ = l.narrow(t)
	l.gateway.run(t, "ethtool -K eth0 tx off; ethtool -K eth1 tx off")
	l.plane = l.load(t, Config{Dir: pinDir(t), Connections: 256})
	var services []Service
	for id, version := range ipVersions {
		s := Service{ID: uint16(id), Destinations: []netip.Addr{inVersion(version[0], 1, 110+id)}, Legs: 2}
		for i := range l.server {
			server := serverAt(i, inVersion(version[1+i], 2, 11+i))
			server.Source = inVersion(version[1+i], 2, 110+id)
			s.Servers = append(s.Servers, server)
		}
		services = append(services, s)
		l.gateway.addr(t, "eth0", hostPrefix(s.Destinations[0]).String())
		l.gateway.addr(t, "eth1", inVersion('4', 2, 110+id).String()+"/32", inVersion('6', 2, 110+id).String()+"/128")
	}
	if err := l.plane.Services.SetServices(services); err != nil {
		t.Fatal(err)
	}
	l.admit(t, l.plane)
	l.echo(t)
	return l
}

// filter gives a host a firewall rule for arriving packets.
func (h *host) filter(t *testing.T, rule string) {
	t.Helper()
	h.run(t, "nft 'add table inet f; add chain inet f in { type filter hook prerouting priority -500; }; add rule inet f in "+rule+"'")
	t.Cleanup(func() { h.run(t, "nft flush ruleset") })
}

// narrowRoute gives the gateway a route with an MTU to one host, which loses longer packets without an ICMP error.
func (l *pathLab) narrowRoute(t *testing.T, to *host, device string, network, number int) {
	t.Helper()
	for _, version := range []byte("46") {
		route := fmt.Sprintf("%v dev %s", inVersion(version, network, number), device)
		l.gateway.run(t, "ip route add "+route+" mtu lock 1300")
		t.Cleanup(func() { l.gateway.run(t, "ip route del "+route) })
	}
	to.filter(t, "meta length > 1300 drop")
}

func (l *pathLab) narrowToClient(t *testing.T)  { l.narrowRoute(t, l.client, "eth0", 1, 2) }
func (l *pathLab) narrowToPrimary(t *testing.T) { l.narrowRoute(t, l.server[0], "eth1", 2, 11) }
func (l *pathLab) narrowToBackup(t *testing.T)  { l.narrowRoute(t, l.server[1], "eth1", 2, 12) }

// unlockedRoute is like narrowToClient, for a route whose MTU only the daemon can read.
func (l *pathLab) unlockedRoute(t *testing.T) {
	t.Helper()
	setRoutes(t, l.plane, map[netip.Prefix]Route{
		netip.MustParsePrefix("10.1.0.0/24"): {MTU: 1300}, netip.MustParsePrefix("fd01::/64"): {MTU: 1300},
	})
	t.Cleanup(func() { setRoutes(t, l.plane, nil) })
	l.client.filter(t, "meta length > 1300 drop")
}

func setRoutes(t *testing.T, d *Datapath, routes map[netip.Prefix]Route) {
	t.Helper()
	if err := d.Network.SetRoutes(routes); err != nil {
		t.Fatal(err)
	}
}

func (l *pathLab) clamp(t *testing.T) {
	t.Helper()
	l.gateway.filter(t, "tcp flags syn tcp option maxseg size set 1200")
	l.client.filter(t, "meta length > 1300 drop")
}

// belowIPv6 makes the path to the far client narrower for IPv4 than IPv6 permits.
func (l *pathLab) belowIPv6(t *testing.T) {
	t.Helper()
	l.client.run(t, "ip route add 10.9.0.2 via 10.8.0.254 mtu lock 1000")
	t.Cleanup(func() { l.client.run(t, "ip route del 10.9.0.2") })
}

// Large segments arrive in both directions, between all IP versions, wherever and whenever the path becomes narrow.
func TestEveryPacketArrives(t *testing.T) {
	t.Parallel()
	l := newPathLab(t)
	for _, path := range []struct {
		name           string
		before, during func(*testing.T)
		isFar          bool // the client is behind a router that reports a narrow link
		needsICMP      bool // otherwise the MSS must fit from the beginning
	}{
		{name: "wide"},
		{name: "narrow to the client", before: l.narrowToClient},
		{name: "narrow to the primary", before: l.narrowToPrimary},
		{name: "narrow to the backup", before: l.narrowToBackup},
		{name: "unlocked MTU", before: l.unlockedRoute},
		{name: "clamped by the firewall", before: l.clamp},
		{name: "narrow behind a router", isFar: true, needsICMP: true},
		{name: "too narrow for IPv6", before: l.belowIPv6, isFar: true, needsICMP: true},
		{name: "shrinks to the client", during: l.narrowToClient, needsICMP: true},
		{name: "shrinks to the primary", during: l.narrowToPrimary, needsICMP: true},
		{name: "shrinks to the backup", during: l.narrowToBackup, needsICMP: true},
	} {
		t.Run(path.name, func(t *testing.T) {
			for _, h := range append(l.server, l.client, l.far) {
				h.run(t, "ip route flush cache; ip -6 route flush cache")
				if !path.needsICMP {
					h.filter(t, "icmp type destination-unreachable drop; add rule inet f in icmpv6 type packet-too-big drop")
				}
			}
			l.gateway.run(t, "ip neighbour flush all")
			if path.before != nil {
				path.before(t)
			}
			from := l.client
			if path.isFar {
				from = l.far
			}
			var conns []net.Conn
			for id, version := range ipVersions {
				conns = append(conns, from.dial(t, netip.AddrPortFrom(inVersion(version[0], 1, 110+id), port)))
			}
			if path.during != nil {
				path.during(t)
				l.expireHops()
			}
			var running sync.WaitGroup
			for i, c := range conns {
				running.Go(func() {
					if err := echoBulk(c); err != nil {
						t.Errorf("IP versions %s: %v", ipVersions[i], err)
					}
				})
			}
			running.Wait()
			for _, c := range listed(t, l.plane) {
				if c.State == conn.StateOpen && !(c.Legs[0].Up && c.Legs[1].Up) {
					t.Errorf("IP versions %s: the connection has lost a leg: %+v", ipVersions[c.Service], c.Legs)
				}
			}
		})
	}
}

func listed(t *testing.T, d *Datapath) (all []conn.Conn) {
	t.Helper()
	if err := d.Queries.Connections(func(c conn.Conn) bool { all = append(all, c); return true }); err != nil {
		t.Fatal(err)
	}
	return all
}

// expireHops saves the second after which the data plane would look at the routes again.
func (l *pathLab) expireHops() {
	for slot := range l.plane.table.entries {
		e := &l.plane.table.entries[slot]
		e.lock()
		for i := range e.End {
			e.End[i].Hop.Until = planeClock() - hopExpired
		}
		e.unlock()
	}
}

// echoBulk sends an echo server enough for many segments, and checks the response.
func echoBulk(c net.Conn) error {
	sent, got := make([]byte, 32<<10), make([]byte, 32<<10)
	rand.Read(sent)
	err := c.SetDeadline(time.Now().Add(timeout))
	if err == nil {
		_, err = c.Write(sent) // it fits into the buffers
	}
	if err == nil {
		_, err = io.ReadFull(c, got)
	}
	if err == nil && !bytes.Equal(sent, got) {
		return errors.New("the response is wrong")
	}
	return err
}

// A client and a server run on the standby's host, so they are on the data plane's own host after a takeover. The new gateway
// also knows the MSS that the former one's firewall has set.
func TestTakeoverByTheHostOfBothEnds(t *testing.T) {
	t.Parallel()
	own4, own6 := inVersion('4', 2, secondGateway), inVersion('6', 2, secondGateway)
	p := newPair(t, 64, func(s *Service) {
		s.HoldLimit = time.Minute // a takeover keeps the backup only behind a closed gate
		if s.Servers[1].Address = own4; s.Destinations[0].Is6() {
			s.Servers[1].Address = own6
		}
	})
	standby := p.hosts[1]
	moving := `ip address VERB 10.1.0.100/32 dev eth0; ip address VERB fd01::100/128 dev eth0 nodad
		ip address VERB 10.2.0.100/32 dev lo; ip address VERB fd02::100/128 dev lo nodad`
	standby.run(t, strings.ReplaceAll(moving, "VERB", "del"))
	standby.run(t, `ip route add 10.1.0.100 via 10.2.0.1; ip route add fd01::100 via fd02::1 src fd02::3
		ip route add 10.2.0.100 via 10.2.0.1; ip route add fd02::100 via fd02::1`)
	setRoutes(t, p.planes[1], map[netip.Prefix]Route{
		netip.PrefixFrom(own4, 32): {IsLocal: true}, netip.PrefixFrom(own6, 128): {IsLocal: true},
	})
	p.hosts[0].filter(t, "tcp flags syn tcp option maxseg size set 1200")
	(&lab{server: []*host{p.server[0], standby}}).echo(t)

	conns := []net.Conn{standby.dial(t, netip.AddrPortFrom(vip4, port)), standby.dial(t, netip.AddrPortFrom(vip6, port))}
	for _, c := range conns {
		echo(t, c, "through the other gateway")
	}
	apply(t, p.planes[1], slices.Collect(p.planes[0].Replication.Snapshot))
	standby.run(t, strings.ReplaceAll(moving, "VERB", "add"))
	p.move(t, 1)
	for _, c := range conns {
		echo(t, c, "through this host")
	}
	if err := p.planes[1].Servers.SetServer(0, conn.ServerOut); err != nil {
		t.Fatal(err)
	}
	for _, c := range conns {
		if err := echoBulk(c); err != nil {
			t.Errorf("with only the server on this host: %v", err)
		}
	}
	for _, c := range listed(t, p.planes[1]) {
		if e := p.planes[1].table.entries[c.Slot].read(); e.Conn.Client.Mss != 1200 {
			t.Errorf("a joining server would get the MSS %d, want 1200", e.Conn.Client.Mss)
		}
	}
}
