package hostnet

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// RouteFilter selects routes. A field that is 0 selects all.
type RouteFilter struct {
	Table     int // 0: the main table
	Family    int
	LinkIndex int
	Protocol  netlink.RouteProtocol
}

// VisitRoutes calls visit with the selected routes, until visit returns false. Routes to the same network come in
// order of preference.
//
// It takes seconds to read a full BGP table. So the kernel applies the filter, and sends no further routes once visit has returned false.
func VisitRoutes(filter RouteFilter, visit func(netlink.Route) (wantsMore bool)) error {
	h, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	defer h.Close()
	if err := h.SetStrictCheck(true); err != nil { // otherwise the kernel ignores the filter
		return fmt.Errorf("list routes: %w", err)
	}
	wantsMore := true
	request := &netlink.Route{Table: cmp.Or(filter.Table, unix.RT_TABLE_MAIN), LinkIndex: filter.LinkIndex, Protocol: filter.Protocol}
	err = h.RouteListFilteredIter(filter.Family, request, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
		if wantsMore = visit(r); !wantsMore {
			h.Close() // otherwise package netlink would receive and discard the rest
		}
		return wantsMore
	})
	hasNoTable := errors.Is(err, unix.ENOENT) // the kernel creates the table with its first route
	if err == nil || !wantsMore || hasNoTable || errors.Is(err, netlink.ErrDumpInterrupted) {
		return nil
	}
	return fmt.Errorf("list routes: %w", err)
}

// HasRoute reports whether one of the selected routes matches.
func HasRoute(filter RouteFilter, matches func(netlink.Route) bool) (hasRoute bool, err error) {
	err = VisitRoutes(filter, func(r netlink.Route) bool {
		hasRoute = matches(r)
		return !hasRoute
	})
	return hasRoute, err
}

// RoutedAddrs returns the addresses that the host has by a route of type `local`, as Google Cloud's agent adds for a load balancer.
// It leaves out routes to whole networks, and loopback and link-local addresses.
func RoutedAddrs() (all []netip.Addr, err error) {
	err = VisitRoutes(RouteFilter{Table: unix.RT_TABLE_LOCAL}, func(r netlink.Route) bool {
		to, _ := netip.ParsePrefix(r.Dst.String())
		if r.Type == unix.RTN_LOCAL && r.Protocol != unix.RTPROT_KERNEL && to.IsSingleIP() && to.Addr().IsGlobalUnicast() {
			all = append(all, to.Addr())
		}
		return true
	})
	return all, err
}
