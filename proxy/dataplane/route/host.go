package route

import (
	"maps"
	"math"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"sttcp/proxy/dataplane/datapath"
	"sttcp/takeover/hostnet"
)

// maxRoutes is the largest number of routes that the gateway reads for each IP version, because a full BGP table would take seconds. With
// a larger main table, and for routes in other tables, the gateway sees the MTU of a route to clients only if it is set by `mtu lock`.
const maxRoutes = 10000

// readForPlane sets t.ForPlane. addrs are the addresses of this host. Only top-level services use the addresses of local routes.
func (t *Table) readForPlane(addrs []netlink.Addr, hasHostServices bool) (err error) {
	t.ForPlane = map[netip.Prefix]datapath.Route{}
	families := []int{netlink.FAMILY_V4}
	hasIPv6 := slices.ContainsFunc(addrs, func(a netlink.Addr) bool { return a.IP.To4() == nil })
	if hasIPv6 { // a kernel without IPv6 would respond with all IPv4 routes
		families = append(families, netlink.FAMILY_V6)
	}
	for _, family := range families {
		all, err := routeMTUs(family)
		if err != nil {
			return err
		}
		maps.Copy(t.ForPlane, narrowRoutes(all))
	}
	var own []netip.Addr
	if hasHostServices {
		own, err = hostnet.RoutedAddrs()
	}
	for _, a := range addrs {
		own = append(own, prefixOf(a.IPNet).Addr())
	}
	for _, a := range own {
		t.ForPlane[netip.PrefixFrom(a, a.BitLen())] = datapath.Route{IsLocal: true}
	}
	return err
}

// routeMTUs returns the destinations in the main routing table, each with the MTU of its preferred route, or 0. It returns none if there
// are more than maxRoutes.
func routeMTUs(family int) (map[netip.Prefix]uint16, error) {
	all := map[netip.Prefix]uint16{}
	err := hostnet.VisitRoutes(hostnet.RouteFilter{Family: family}, func(r netlink.Route) bool {
		to := prefixOf(r.Dst)
		if _, hasBetter := all[to]; to.IsValid() && !hasBetter {
			all[to] = uint16(min(ownMTU(r, to.Addr()), math.MaxUint16))
		}
		return len(all) <= maxRoutes
	})
	if len(all) > maxRoutes {
		return nil, nil
	}
	return all, err
}

// ownMTU returns the MTU that follows from the options `mtu` and `advmss` of a route, or 0 if it has neither.
func ownMTU(r netlink.Route, to netip.Addr) int {
	if r.AdvMSS == 0 {
		return r.MTU
	}
	return lowerLimit(r.MTU, r.AdvMSS+headersFor(to))
}

// narrowRoutes returns the routes that have their own MTU, and the more specific routes within them, which override that MTU.
func narrowRoutes(all map[netip.Prefix]uint16) map[netip.Prefix]datapath.Route {
	narrow := map[netip.Prefix]datapath.Route{}
	for to, mtu := range all {
		for bits := to.Bits(); bits >= 0; bits-- {
			if wider, _ := to.Addr().Prefix(bits); all[wider] != 0 { // cannot fail for these bits
				narrow[to] = datapath.Route{MTU: mtu}
				break
			}
		}
	}
	return narrow
}

// prefixOf returns an address with the length of its network. It is invalid for nil.
func prefixOf(network *net.IPNet) netip.Prefix {
	if network == nil {
		return netip.Prefix{}
	}
	address, _ := netip.AddrFromSlice(network.IP)
	bits, _ := network.Mask.Size()
	return netip.PrefixFrom(address.Unmap(), bits)
}

// lowerLimit returns the lower of two limits, where 0 means unlimited.
func lowerLimit(a, b int) int {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// headersFor returns the length of the IP and TCP headers without options, in bytes.
func headersFor(to netip.Addr) int {
	if to.Is4() {
		return 40
	}
	return 60
}
