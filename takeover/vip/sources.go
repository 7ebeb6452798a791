package vip

import (
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"sttcp/configs"
)

// AddrsOf returns all addresses that move with a virtual IP: those for its clients, and then its source addresses. A source
// address lies on the interface whose subnet contains it, because the servers there must hear its announcements. Without
// such an interface, it lies on that of the virtual IP's first address of the same IP version.
func AddrsOf(v *configs.VirtualIP) (all []Addr) {
	for _, a := range v.Addresses {
		all = append(all, Addr(a))
	}
	if len(v.SourceAddresses) == 0 {
		return all
	}
	subnets := hostSubnets()
	for _, source := range v.Sources() {
		sameVersion := slices.IndexFunc(v.Addresses, func(a configs.VIPAddress) bool { return a.Address.Is4() == source.Is4() })
		a := Addr{Address: source, Interface: v.Addresses[max(sameVersion, 0)].Interface}
		if i := slices.IndexFunc(subnets, func(s subnet) bool { return s.prefix.Contains(source) }); i >= 0 {
			a.Interface = subnets[i].link
		}
		all = append(all, a)
	}
	return all
}

// subnet is a network to which an interface of this host is connected.
type subnet struct {
	prefix netip.Prefix
	link   string
}

// hostSubnets returns the subnets that it can read, the smallest first. Single addresses, such as virtual IPs, are none.
func hostSubnets() (all []subnet) {
	addrs, _ := netlink.AddrList(nil, netlink.FAMILY_ALL)
	for _, a := range addrs {
		prefix, err := netip.ParsePrefix(a.IPNet.String())
		if err != nil || prefix.IsSingleIP() {
			continue
		}
		if link, err := netlink.LinkByIndex(a.LinkIndex); err == nil && link.Attrs().Flags&net.FlagLoopback == 0 {
			all = append(all, subnet{prefix, link.Attrs().Name})
		}
	}
	slices.SortStableFunc(all, func(a, b subnet) int { return b.prefix.Bits() - a.prefix.Bits() })
	return all
}
