package announce

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"sttcp/takeover/vip"
)

// Addresses for documentation (RFC 5737, RFC 3849), to which usually only the default route leads.
var (
	anywhere4 = netip.MustParseAddr("192.0.2.1")
	anywhere6 = netip.MustParseAddr("2001:db8::1")
)

// discardPort is the port of a datagram that only makes the kernel look for its next hop (RFC 863).
const discardPort = 9

// SilentRouters returns the default routers behind the interfaces of these addresses that do not reply to ARP or
// neighbour discovery within three seconds. It makes the kernel ask them again, so call it every second.
func SilentRouters(addrs []vip.Addr) (silent []string) {
	for _, a := range addrs {
		anywhere := anywhere6
		if a.IP().Is4() {
			anywhere = anywhere4
		}
		router := NextHop(anywhere, a.Interface)
		switch {
		case router.IP == nil || router.IP.Equal(anywhere.AsSlice()): // there is none
		case router.State&(netlink.NUD_REACHABLE|netlink.NUD_STALE|netlink.NUD_DELAY) != 0:
			router.State = netlink.NUD_PROBE
			_ = netlink.NeighSet(&router) // after an error, the next call tries again
		case router.State&(netlink.NUD_INCOMPLETE|netlink.NUD_FAILED) != 0:
			silent = append(silent, "router "+router.IP.String())
			fallthrough
		case router.State == netlink.NUD_NONE:
			if c, err := net.DialUDP("udp", nil, &net.UDPAddr{IP: router.IP, Port: discardPort, Zone: a.Interface}); err == nil {
				_, _ = c.Write(nil)
				_ = c.Close()
			}
		}
	}
	return silent
}

// RemoveNeighbours removes the kernel's neighbour entries for these addresses, except for an administrator's. The next
// packet to an address then causes an ARP request or a neighbour solicitation at once. It needs CAP_NET_ADMIN.
func RemoveNeighbours(addrs []vip.Addr) error {
	var errs []error
	for _, a := range addrs {
		entry := NextHop(a.IP(), "")
		exists := entry.LinkIndex != 0 && entry.IP.Equal(a.IP().AsSlice())
		if !exists || entry.State&(netlink.NUD_PERMANENT|netlink.NUD_NOARP) != 0 {
			continue
		}
		if err := netlink.NeighDel(&entry); err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, fmt.Errorf("remove the neighbour entry of virtual IP %s: %w", a, err))
		}
	}
	return errors.Join(errs...)
}

// NextHop returns the kernel's neighbour entry for the next hop to an address. If link is not "", it considers only
// routes by this interface. Without an entry, only IP is set; without a route, nothing.
func NextHop(to netip.Addr, link string) netlink.Neigh {
	routes, err := netlink.RouteGetWithOptions(to.AsSlice(), &netlink.RouteGetOptions{Oif: link})
	if err != nil || len(routes) == 0 {
		return netlink.Neigh{}
	}
	hop := routes[0].Gw
	if hop == nil {
		hop = to.AsSlice()
	}
	all, _ := netlink.NeighList(routes[0].LinkIndex, netlink.FAMILY_ALL)
	if i := slices.IndexFunc(all, func(n netlink.Neigh) bool { return n.IP.Equal(hop) }); i >= 0 {
		return all[i]
	}
	return netlink.Neigh{IP: hop}
}
