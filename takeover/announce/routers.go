package announce

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"sttcp/takeover/vip"
)

// Documentation addresses (RFC 5737, RFC 3849), which usually match only the default route.
var (
	anywhere4 = netip.MustParseAddr("192.0.2.1")
	anywhere6 = netip.MustParseAddr("2001:db8::1")
)

// AnywhereLike returns an address of the same IP version as a, which usually matches only the default route.
func AnywhereLike(a netip.Addr) netip.Addr {
	if a.Is4() {
		return anywhere4
	}
	return anywhere6
}

// discardPort is the port of a datagram that only makes the kernel look for its next hop (RFC 863).
const discardPort = 9

// SilentRouters returns the default routers behind the interfaces of these addresses that do not reply to ARP or neighbour discovery within
// three seconds. It makes the kernel probe them again, so call it every second.
func SilentRouters(addrs []vip.Addr) (silent []string) {
	isAsked := map[interfaceAddr]bool{}
	for _, a := range addrs {
		anywhere := AnywhereLike(a.IP())
		if isAsked[interfaceAddr{anywhere, a.Interface}] {
			continue
		}
		isAsked[interfaceAddr{anywhere, a.Interface}] = true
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

// RemoveNeighbours removes the kernel's neighbour entries for these addresses, except static ones. The next packet to an address then
// causes an ARP request or a neighbour solicitation immediately. It needs CAP_NET_ADMIN.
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

// RetryNextHop makes the next packet to an address cause an ARP request or a neighbour solicitation, if the last request has had no
// reply. The kernel would wait for up to a second. It needs CAP_NET_ADMIN.
func RetryNextHop(to netip.Addr) {
	if entry := NextHop(to, ""); entry.State&netlink.NUD_INCOMPLETE != 0 {
		_ = netlink.NeighDel(&entry) // after an error, the kernel retries by itself
	}
}

// NextHop returns the kernel's neighbour entry for the next hop to an address. If link is not "", it considers only routes via this
// interface. Without an entry, only IP is set; without a route, no field is set.
func NextHop(to netip.Addr, link string) netlink.Neigh {
	next, exists := hopTo(to, link)
	if !exists {
		return netlink.Neigh{}
	}
	if entry, err := neighbour(next.link, next.ip.AsSlice()); err == nil {
		return *entry
	}
	return netlink.Neigh{IP: next.ip.AsSlice()}
}

// neighbourAddr is a neighbour's address, with the index of the interface that leads to it.
type neighbourAddr struct {
	ip   netip.Addr
	link int
}

// hopTo returns the router towards an address, or the address itself if it needs none. link has the same meaning as in NextHop.
func hopTo(to netip.Addr, link string) (next neighbourAddr, exists bool) {
	routes, err := netlink.RouteGetWithOptions(to.AsSlice(), &netlink.RouteGetOptions{Oif: link})
	if err != nil || len(routes) == 0 {
		return neighbourAddr{}, false
	}
	if router, hasRouter := netip.AddrFromSlice(routes[0].Gw); hasRouter {
		to = router.Unmap()
	}
	return neighbourAddr{to, routes[0].LinkIndex}, true
}

// neighbour asks the kernel for one entry. Package netlink can only list them all, which is slow in a large network.
func neighbour(link int, ip net.IP) (*netlink.Neigh, error) {
	if short := ip.To4(); short != nil {
		ip = short
	}
	request := nl.NewNetlinkRequest(unix.RTM_GETNEIGH, 0)
	request.AddData(&netlink.Ndmsg{Family: uint8(nl.GetIPFamily(ip)), Index: uint32(link)})
	request.AddData(nl.NewRtAttr(netlink.NDA_DST, ip))
	replies, err := request.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWNEIGH)
	if err != nil {
		return nil, err
	}
	if len(replies) == 0 {
		return nil, fs.ErrNotExist
	}
	return netlink.NeighDeserialize(replies[0])
}
