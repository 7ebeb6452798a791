package vip

import (
	"cmp"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/takeover/hostnet"
)

// AddrsOf returns all addresses that move between gateways with the given shards. For each shard, the addresses for clients
// come first, and then the source addresses towards the servers. A source address goes on the interface whose subnet contains
// it, because the servers there must receive its ARP announcements. If no subnet contains it, it shares the interface of the
// virtual IP's first address of the same IP version.
func AddrsOf(shards ...*configs.Shard) (all []Addr) {
	subnets := sync.OnceValue(hostSubnets)
	for _, shard := range shards {
		if !shard.IsHost {
			all = append(all, addrsOf(shard, subnets)...)
		}
	}
	return all
}

func addrsOf(shard *configs.Shard, readSubnets func() []subnet) (all []Addr) {
	sources := shard.Sources()
	for _, a := range shard.Addresses {
		if shard.Of.Spread {
			sources = append(sources, a.Address)
		} else {
			all = append(all, Addr(a))
		}
	}
	if len(sources) == 0 {
		return all
	}
	subnets := readSubnets()
	for _, source := range sources {
		a := Addr{Address: source, Interface: shard.InterfaceFor(source)}
		if i := slices.IndexFunc(subnets, func(s subnet) bool { return s.prefix.Contains(source) }); i >= 0 {
			a.Interface = cmp.Or(subnets[i].linkName(), a.Interface)
		}
		all = append(all, a)
	}
	return all
}

// SharedOf returns the addresses of a virtual IP with spread, which all gateways have at once. They go on lo, and are not
// announced by ARP or neighbour discovery.
func SharedOf(v *configs.VirtualIP) (all []Addr) {
	if !v.Spread {
		return nil
	}
	for _, a := range v.Addresses {
		all = append(all, Addr{Address: a.Address, Interface: "lo"})
	}
	return all
}

// OfHost returns the addresses that this host has from its own network configuration, in the kernel's order. Those of its local routes
// follow, without an interface. It leaves out loopback and link-local addresses, tentative ones, and the temporary addresses of RFC 8981,
// which are for outgoing connections.
func OfHost() (all []configs.VIPAddress, err error) {
	present, err := list(unix.AF_UNSPEC)
	isListed := map[netip.Addr]bool{}
	for _, a := range present {
		acceptsClients := a.ip.IsGlobalUnicast() && !a.isTemporary && !a.isTentative
		if a.protocol == Protocol || !acceptsClients || isListed[a.ip] {
			continue
		}
		if name := nameOf(a.index); name != "" {
			all, isListed[a.ip] = append(all, configs.VIPAddress{Address: a.ip, Interface: name}), true
		}
	}
	routed, routesErr := hostnet.RoutedAddrs()
	for _, a := range routed {
		if !isListed[a] {
			all, isListed[a] = append(all, configs.VIPAddress{Address: a}), true
		}
	}
	return all, cmp.Or(err, routesErr)
}

// nameOf returns the name of an interface, or "" if it has just vanished.
func nameOf(index int) string {
	link, err := netlink.LinkByIndex(index)
	if err != nil {
		return ""
	}
	return link.Attrs().Name
}

// loopback is the index of lo in every network namespace.
const loopback = 1

// subnet is a network to which an interface of this host is connected.
type subnet struct {
	prefix netip.Prefix
	// linkName returns the name of the interface, or "" if it has vanished. It asks the kernel on the first call, so that thousands of
	// other interfaces cost nothing.
	linkName func() string
}

// hostSubnets returns the subnets of the host's interfaces, the smallest first. It skips lo, and single addresses such as
// virtual IPs.
func hostSubnets() (all []subnet) {
	addrs, _ := hostnet.Addrs()
	for _, a := range addrs {
		prefix, err := netip.ParsePrefix(a.IPNet.String())
		if err == nil && !prefix.IsSingleIP() && a.LinkIndex != loopback {
			all = append(all, subnet{prefix, sync.OnceValue(func() string { return nameOf(a.LinkIndex) })})
		}
	}
	slices.SortStableFunc(all, func(a, b subnet) int { return b.prefix.Bits() - a.prefix.Bits() })
	return all
}
