package rig

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
)

// The addresses that all gateways of a Spread share. They belong to no network.
var (
	Shared4 = netip.MustParseAddr("10.6.0.100")
	Shared6 = netip.MustParseAddr("fd06::100")
)

// Spread describes gateways that share one virtual IP, "front", behind a router with ECMP.
//
//	rc ---- router ---- g1, g2, ..., s1, s2
//
// Build a lab of its Hosts, give its Config to Scene.Start, and call Scene.RouteShared.
type Spread struct {
	Gateways int // at most 4
	Shards   int
	StaysPut bool // preempt: false
	IPv6     bool // the virtual IP and its shards have addresses of both IP versions
	// Routed gives gateway N the network N for itself. The router must then learn the routes to the shards, as by StartFRR.
	Routed bool
}

// Names returns the names of the gateways' hosts.
func (s Spread) Names() (names []string) {
	for i := range s.Gateways {
		names = append(names, fmt.Sprint("g", i+1))
	}
	return names
}

// Hosts returns the client rc, the router, the gateways, and two servers.
func (s Spread) Hosts() []lab.Spec {
	hosts := lab.Standard("rc", "s1", "s2")
	if !s.Routed {
		return slices.Concat(hosts, lab.Standard("router"), lab.Standard(s.Names()...))
	}
	router := lab.Standard("router")[0]
	for i, name := range s.Names() {
		own := []int{i + 1}
		hosts = append(hosts, lab.Spec{Name: name, Number: i + 1, Networks: own, Router: true})
		router.Networks = slices.Concat(router.Networks, own)
	}
	return append(hosts, router)
}

// Config returns the configuration of all gateways.
func (s Spread) Config(services ...Service) Config {
	return Config{Spread: &s, Voters: s.Names(), Services: services}
}

// sources returns the shards' addresses, in quotes.
func (s Spread) sources() (all []string) {
	next4 := lab.IPv4(lab.LAN, 101)
	next6 := lab.IPv6(lab.LAN, 101)
	if s.Routed { // as in configs/examples/frr
		next4 = netip.MustParseAddr("10.6.1.0")
		next6 = netip.MustParseAddr("fd06::1:0")
	}
	for range s.Shards {
		all = append(all, fmt.Sprintf("%q", next4))
		if s.IPv6 {
			all = append(all, fmt.Sprintf("%q", next6))
		}
		next4 = next4.Next()
		next6 = next6.Next()
	}
	return all
}

// write writes the virtual IP as an item of virtual_ips.
func (s Spread) write(b *strings.Builder, l *lab.Lab, services []Service) {
	const address = "      - {address: %q, interface: eth0}\n"
	b.WriteString("  - name: front\n    spread: true\n    addresses:\n")
	fmt.Fprintf(b, address, Shared4)
	if s.IPv6 {
		fmt.Fprintf(b, address, Shared6)
	}
	fmt.Fprintf(b, "    source_addresses: [%s]\n", strings.Join(s.sources(), ", "))
	if s.StaysPut {
		b.WriteString("    preempt: false\n")
	}
	fmt.Fprintf(b, "    prefer: [%s]\n    services:\n", strings.Join(s.Names(), ", "))
	for _, service := range services {
		service.write(b, l)
	}
}

// RouteShared makes the router spread the flows to the shared addresses over these gateways, by static routes.
func (s *Scene) RouteShared(gateways ...*Gateway) error {
	var hops4, hops6 string
	for _, g := range gateways {
		hops4 += fmt.Sprint(" nexthop via ", g.Host.Addr4())
		hops6 += fmt.Sprint(" nexthop via ", g.Host.Addr6())
	}
	if err := s.Rehash(); err != nil {
		return err
	}
	return s.Lab.Host("router").IP("route replace %v%s\nroute replace %v%s", Shared4, hops4, Shared6, hops6)
}

// Rehash changes the router's ECMP hash, which moves flows to other gateways. Before the first call, the hash ignores ports,
// so all flows of a client reach the same gateway.
func (s *Scene) Rehash() error {
	// See fib_multipath_hash_fields in Linux's ip-sysctl.rst. The three lowest bits select the addresses and the protocol.
	const bothPorts, variants = 0x30, 8
	// A client that changes its hash at each timeout would find a working next hop by itself. Not every kernel has this setting.
	_ = s.Lab.Host("rc").Sysctl("net.core.txrehash=0")
	s.rehashes++
	fields := bothPorts | s.rehashes%variants
	return s.Lab.Host("router").Sysctl(
		fmt.Sprint("net.ipv4.fib_multipath_hash_fields=", fields), "net.ipv4.fib_multipath_hash_policy=3",
		fmt.Sprint("net.ipv6.fib_multipath_hash_fields=", fields), "net.ipv6.fib_multipath_hash_policy=3")
}

// Others returns all gateways but one.
func (s *Scene) Others(but *Gateway) []*Gateway {
	return slices.DeleteFunc(slices.Clone(s.Gateways), func(g *Gateway) bool { return g == but })
}

// WaitShards waits until the shards are divided evenly among these gateways, and all are in sync. It sets s.Gateway to the
// gateway that serves the first shard.
func (s *Scene) WaitShards(ctx context.Context, gateways ...*Gateway) error {
	return lab.Until(ctx, "even parts of the shards", func() error {
		for _, g := range gateways {
			st, err := g.Admin.Status(ctx)
			if err != nil {
				return err
			}
			if !hasEvenParts(st, gateways) {
				return fmt.Errorf("%s reports %+v", st.Node, st.VirtualIPs)
			}
			s.Gateway = s.Node(st.VirtualIPs[0].Active)
		}
		return nil
	})
}

// hasEvenParts reports whether a status shows what WaitShards waits for.
func hasEvenParts(st admin.Status, gateways []*Gateway) bool {
	parts := make([]int, len(gateways))
	for _, shard := range st.VirtualIPs {
		active := slices.IndexFunc(gateways, func(g *Gateway) bool { return g.Host.Name == shard.Active })
		lags := func(g *Gateway) bool { return !slices.Contains(shard.Synced, g.Host.Name) }
		if active < 0 || slices.ContainsFunc(gateways, lags) {
			return false
		}
		parts[active]++
	}
	return slices.Min(parts) > 0 && slices.Max(parts)-slices.Min(parts) <= 1
}

// waitSpreadUp is WaitUp for a Spread.
func (s *Scene) waitSpreadUp(ctx context.Context) error {
	if err := s.WaitShards(ctx, s.Gateways...); err != nil {
		return err
	}
	for _, g := range s.Gateways {
		if err := g.WaitUp(ctx); err != nil {
			return err
		}
	}
	return nil
}
