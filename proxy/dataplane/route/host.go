package route

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"

	"sttcp/proxy/dataplane/datapath"
)

// maxRoutes is the largest main routing table that the gateway reads. A full BGP table would take seconds. With a larger table, and for
// routes in other tables, the gateway sees a route's MTU only if it is set by `mtu lock`.
const maxRoutes = 10000

var errTooManyRoutes = errors.New("too many routes")

// readForPlane sets t.ForPlane. It accepts an interrupted netlink dump, because Read runs again periodically and after each
// change of an address.
func (t *Table) readForPlane() error {
	t.ForPlane = map[netip.Prefix]datapath.Route{}
	if !t.hasTooManyRoutes {
		all, err := routeMTUs()
		t.hasTooManyRoutes = errors.Is(err, errTooManyRoutes)
		if err != nil && !t.hasTooManyRoutes {
			return fmt.Errorf("list routes: %w", err)
		}
		maps.Copy(t.ForPlane, narrowRoutes(all))
	}
	addresses, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
		return fmt.Errorf("list addresses: %w", err)
	}
	for _, a := range addresses {
		own := prefixOf(a.IPNet).Addr()
		t.ForPlane[netip.PrefixFrom(own, own.BitLen())] = datapath.Route{IsLocal: true}
	}
	return nil
}

// routeMTUs returns the destinations in the main routing table, each with the MTU of its preferred route, or 0.
func routeMTUs() (map[netip.Prefix]uint16, error) {
	all := map[netip.Prefix]uint16{}
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		err := netlink.RouteListFilteredIter(family, &netlink.Route{}, 0, func(r netlink.Route) bool {
			to := prefixOf(r.Dst)
			if _, hasBetter := all[to]; to.IsValid() && !hasBetter { // the kernel lists the lowest metric first
				all[to] = uint16(min(ownMTU(r, to.Addr()), math.MaxUint16))
			}
			return len(all) <= maxRoutes
		})
		if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
			return nil, err
		}
	}
	if len(all) > maxRoutes {
		return nil, errTooManyRoutes
	}
	return all, nil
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
