// Package route reads the host's network configuration: the interfaces and the routes to servers and clients. From these it derives the
// data plane's source addresses and MSS. It never modifies the host.
package route

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/takeover/announce"
	"sttcp/takeover/hostnet"
)

// ownInterfaces is the prefix of the names of the data plane's own interfaces.
const ownInterfaces = "sttcp-"

// Table is a snapshot of the host's network configuration. It is immutable, so any goroutine may read it.
type Table struct {
	// The data plane runs on all interfaces except members of a bridge or bond. Needed contains the indexes of the interfaces that have a
	// virtual IP or lead to a server. Optional contains the others, at which clients may arrive too.
	Needed, Optional []int
	// ForPlane contains the host's addresses, and the routes with an MTU of their own.
	ForPlane map[netip.Prefix]datapath.Route

	routes    map[netip.Addr]route      // by the server's address
	networks  map[string][]netip.Prefix // by the name of a virtual IP: the subnets that the gateway shares with its servers
	clustered bool
}

// route describes how the gateway reaches a server.
type route struct {
	index   int          // index of the interface
	device  string       // its name
	mtu     int          // bytes; 0: the server is on this host
	network netip.Prefix // subnet that the server and the gateway share; invalid if there is a router between them
	address netip.Addr   // the gateway's address in this subnet, or the one that the kernel chooses behind a router
	source  netip.Addr   // for top-level services; see sourceOf
}

// Read looks up the interfaces and the routes to all servers. A server that has no route now keeps its route from prev, and its health
// checks fail. For the first call, pass the zero Table.
func Read(cfg *configs.Config, prev *Table) (*Table, error) {
	kernel, err := netlink.NewHandle(unix.NETLINK_ROUTE) // one socket for the routes to all servers
	if err != nil {
		return nil, fmt.Errorf("read the host's routes: %w", err)
	}
	defer kernel.Close()
	all, linksErr := hostnet.Links(kernel)
	addrs, addrsErr := hostnet.Addrs()
	if err := errors.Join(linksErr, addrsErr); err != nil {
		return nil, err
	}
	t := &Table{routes: map[netip.Addr]route{}, networks: map[string][]netip.Prefix{}, clustered: cfg.Cluster != nil}
	host := hostView{kernel, all, addrs}
	for vip, s := range cfg.Services() {
		for _, server := range s.Servers {
			t.add(vip, server.Address, host, prev)
		}
	}
	t.sortInterfaces(cfg, all)
	if err := t.readForPlane(addrs, cfg.Host() != nil); err != nil {
		return nil, err
	}
	return t, nil
}

// sortInterfaces sets t.Needed and t.Optional. Call it when the routes are known.
func (t *Table) sortInterfaces(cfg *configs.Config, all []netlink.Link) {
	isNeeded := map[string]bool{}
	for _, toServer := range t.routes {
		isNeeded[toServer.device] = true
	}
	for _, vip := range cfg.VirtualIPs {
		if vip.IsHost { // it has an address on every interface
			continue
		}
		for _, a := range vip.Addresses {
			isNeeded[a.Interface] = true
		}
	}
	for _, link := range all {
		switch attrs := link.Attrs(); {
		case attrs.MasterIndex != 0 || strings.HasPrefix(attrs.Name, ownInterfaces):
		case isNeeded[attrs.Name]:
			t.Needed = append(t.Needed, attrs.Index)
		default:
			t.Optional = append(t.Optional, attrs.Index)
		}
	}
}

// add looks up the route to a server of a virtual IP, if it has an address.
func (t *Table) add(vip *configs.VirtualIP, server netip.Addr, host hostView, prev *Table) {
	if !server.IsValid() {
		return
	}
	if _, isKnown := t.routes[server]; !isKnown {
		found, err := host.routeTo(server, prev.routes[server].source)
		if err != nil {
			found = prev.routes[server]
			if !host.has(found.source) { // health checks could not bind to it, and so would never find the server down
				found.source = netip.Addr{}
			}
		}
		t.routes[server] = found
	}
	if network := t.routes[server].network; !slices.Contains(t.networks[vip.Name], network) {
		t.networks[vip.Name] = append(t.networks[vip.Name], network)
	}
}

// HasSameRoutes reports whether two tables give the same interfaces to servers, source addresses and MSS.
func (t *Table) HasSameRoutes(other *Table) bool {
	return maps.Equal(t.routes, other.routes)
}

// InterfaceTo returns the index of the interface that leads to a server, or 0 if none is known.
func (t *Table) InterfaceTo(server netip.Addr) int { return t.routes[server].index }

// hostView is the host's network during one call of Read.
type hostView struct {
	kernel *netlink.Handle
	links  []netlink.Link
	addrs  []netlink.Addr
}

func (h hostView) has(address netip.Addr) bool {
	return slices.ContainsFunc(h.addrs, func(a netlink.Addr) bool { return prefixOf(a.IPNet).Addr() == address })
}

// routeTo asks the kernel for the route to a server. previousSource is the source of the previous result, if any.
func (h hostView) routeTo(server, previousSource netip.Addr) (r route, err error) {
	routes, err := h.kernel.RouteGet(server.AsSlice())
	if err != nil {
		return r, err
	}
	if len(routes) == 0 {
		return r, errors.New("no route")
	}
	r.index = routes[0].LinkIndex
	i := slices.IndexFunc(h.links, func(l netlink.Link) bool { return l.Attrs().Index == r.index })
	if i < 0 {
		return r, errors.New("the route's interface is new") // its arrival causes another call of Read
	}
	link := h.links[i]
	r.device = link.Attrs().Name
	if link.Attrs().Flags&net.FlagLoopback == 0 {
		r.mtu = lowerLimit(link.Attrs().MTU, ownMTU(routes[0], server))
	}
	r.source = h.sourceOf(routes[0], previousSource)
	if hasRouter := len(routes[0].Gw) > 0 || routes[0].Via != nil; hasRouter {
		own, _ := netip.AddrFromSlice(routes[0].Src)
		r.address = own.Unmap()
		return r, nil
	}
	for _, a := range h.addrs {
		if network := prefixOf(a.IPNet); a.LinkIndex == r.index && network.Contains(server) {
			r.network, r.address = network, network.Addr()
			break
		}
	}
	return r, nil
}

// sourceOf returns the source that the kernel gives to a program's connection on a route. Within an IPv6 network, the kernel prefers
// addresses that are likely to leave under open connections: a temporary address, or the newest, such as keepalived's. So there the
// source is a permanent address, if possible the previous source.
func (h hostView) sourceOf(r netlink.Route, previous netip.Addr) netip.Addr {
	chosen, _ := netip.AddrFromSlice(r.Src)
	if chosen = chosen.Unmap(); chosen.Is4() {
		return chosen
	}
	const unfit = unix.IFA_F_TEMPORARY | unix.IFA_F_DEPRECATED | unix.IFA_F_TENTATIVE
	var permanent []netip.Addr
	for _, a := range h.addrs {
		if network := prefixOf(a.IPNet); a.Flags&unfit == 0 && network.Contains(chosen) {
			permanent = append(permanent, network.Addr())
		}
	}
	switch {
	case slices.Contains(permanent, previous):
		return previous
	case len(permanent) == 0 || slices.Contains(permanent, chosen):
		return chosen
	}
	return permanent[0]
}

// Source returns the source address of packets from the data plane to a server, for `source: vip`. It is the first of these
// that exists in the server's IP version, or invalid:
//
//  1. a virtual IP in the server's subnet;
//  2. for a server behind a router, a virtual IP on the interface that leads there;
//  3. without a cluster, the gateway's own address, because the server may have no route to a virtual IP;
//  4. any virtual IP, because it moves with a takeover;
//  5. the gateway's own address.
//
// With spread, it is the address of the first shard. For top-level services, it is the source of the kernel's route.
func (t *Table) Source(vip *configs.VirtualIP, server netip.Addr) netip.Addr {
	if vip.Spread {
		return cmp.Or(vip.SourcesLike(server)...)
	}
	toServer := t.routes[server]
	if vip.IsHost {
		return toServer.source
	}
	var onTheWay, anyVirtual netip.Addr
	for _, virtual := range vip.Addresses {
		switch {
		case virtual.Address.Is4() != server.Is4():
			continue
		case toServer.network.Contains(virtual.Address):
			return virtual.Address
		case !toServer.network.IsValid() && virtual.Interface == toServer.device:
			onTheWay = cmp.Or(onTheWay, virtual.Address)
		}
		anyVirtual = cmp.Or(anyVirtual, virtual.Address)
	}
	if t.clustered {
		return cmp.Or(onTheWay, anyVirtual, toServer.address)
	}
	return cmp.Or(onTheWay, toServer.address, anyVirtual)
}

// NeedsRouteBack reports whether the result of Source is a virtual IP that lies neither in the server's subnet nor on the interface that
// leads to the server's router. The server may then have no route to it, although it reaches the gateway's own address.
func (t *Table) NeedsRouteBack(vip *configs.VirtualIP, server netip.Addr) bool {
	source, toServer := t.Source(vip, server), t.routes[server]
	i := slices.IndexFunc(vip.Addresses, func(a configs.VIPAddress) bool { return a.Address == source })
	switch {
	case i < 0 || vip.IsHost || !toServer.address.IsValid() || t.IsLocal(server):
		return false
	case toServer.network.IsValid():
		return !toServer.network.Contains(source)
	}
	return vip.Addresses[i].Interface != toServer.device
}

// IsLocal reports whether a server has an address of this host.
func (t *Table) IsLocal(server netip.Addr) bool {
	toServer := t.routes[server]
	return toServer.index != 0 && toServer.mtu == 0
}

// MSS returns the largest segment, in bytes, that fits the route to a server. It returns 0 if the server is on this host, or
// has no route.
func (t *Table) MSS(server netip.Addr) uint16 {
	return uint16(max(0, min(t.routes[server].mtu, math.MaxUint16)-headersFor(server)))
}

// WhyUnreachable returns why this host cannot send to a client that is waiting for a reply, with the remedy. It returns "" if it finds no
// reason. A silent client in the host's own network is not the gateway's problem.
func WhyUnreachable(client netip.Addr) string {
	hop := announce.NextHop(client, "")
	if hop.IP == nil {
		return fmt.Sprintf("this host has no route to the client %s, which is waiting for a reply: ip route add default via ROUTER", client)
	}
	isRouter := !hop.IP.Equal(client.AsSlice())
	if isRouter && hop.State&(netlink.NUD_FAILED|netlink.NUD_INCOMPLETE) != 0 {
		return fmt.Sprintf("router %s does not reply, so the client %s waits for a reply: start the router or correct the route",
			hop.IP, client)
	}
	return ""
}
