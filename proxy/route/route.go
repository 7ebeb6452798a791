// Package route reads the host's network: the interfaces, the routes to servers and clients, and what follows from
// them, namely the plane's source addresses and its MSS. It changes nothing.
package route

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"strings"

	"github.com/vishvananda/netlink"

	"sttcp/configs"
	"sttcp/takeover/announce"
)

// ownInterfaces is the prefix of the names of the plane's own interfaces.
const ownInterfaces = "sttcp-"

// headers is the length of the IPv4 and TCP headers without options, in bytes.
const headers = 40

// Table is what the gateway knows about the host's network at one moment. It does not change, so all goroutines may read it.
type Table struct {
	// Interfaces contains the indexes of the interfaces that need the plane: all except members of a bridge or bond.
	Interfaces []int
	// MSS is the largest segment for IPv4, in bytes, that fits the MTU of all interfaces to clients and servers.
	MSS uint16

	routes    map[netip.Addr]route // by the server's address
	clustered bool
}

// route describes how the gateway reaches a server.
type route struct {
	index   int          // index of the interface
	network netip.Prefix // subnet that the server and the gateway share; invalid if there is a router between them
	address netip.Addr   // the gateway's address in this subnet
}

// Read looks up the interfaces and the routes to all servers. A server that has no route now keeps the one in the
// former table, and its health checks fail. The first call gets the zero Table.
func Read(cfg *configs.Config, former *Table) (*Table, error) {
	all, err := links()
	if err != nil {
		return nil, err
	}
	t := &Table{routes: map[netip.Addr]route{}, clustered: cfg.Cluster != nil}
	for _, link := range all {
		if attrs := link.Attrs(); attrs.MasterIndex == 0 && !strings.HasPrefix(attrs.Name, ownInterfaces) {
			t.Interfaces = append(t.Interfaces, attrs.Index)
		}
	}
	for _, s := range cfg.Services() {
		for _, server := range s.Servers {
			if _, isKnown := t.routes[server.Address]; isKnown || !server.Address.IsValid() {
				continue
			}
			if t.routes[server.Address], err = routeTo(server.Address); err != nil {
				t.routes[server.Address] = former.routes[server.Address]
			}
		}
	}
	t.MSS = t.findMSS(cfg, all)
	return t, nil
}

// HasSameRoutes reports whether two tables give the same interfaces to servers, source addresses and MSS.
func (t *Table) HasSameRoutes(other *Table) bool {
	return t.MSS == other.MSS && maps.Equal(t.routes, other.routes)
}

// InterfaceTo returns the index of the interface that leads to a server, or 0 if none is known.
func (t *Table) InterfaceTo(server netip.Addr) int { return t.routes[server].index }

// links returns the host's interfaces. If they change while the kernel lists them, it tries again.
func links() ([]netlink.Link, error) {
	all, err := netlink.LinkList()
	for tries := 1; errors.Is(err, netlink.ErrDumpInterrupted) && tries <= 10; tries++ {
		all, err = netlink.LinkList()
	}
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	return all, nil
}

// routeTo asks the kernel for the route to a server.
func routeTo(server netip.Addr) (r route, err error) {
	routes, err := netlink.RouteGet(server.AsSlice())
	if err != nil {
		return r, err
	}
	if len(routes) == 0 {
		return r, errors.New("no route")
	}
	r.index = routes[0].LinkIndex
	link, err := netlink.LinkByIndex(r.index)
	if err != nil || len(routes[0].Gw) > 0 {
		return r, err
	}
	addrs, err := netlink.AddrList(link, netlink.FAMILY_ALL)
	for _, a := range addrs {
		own, ok := netip.AddrFromSlice(a.IP)
		bits, _ := a.Mask.Size()
		if network := netip.PrefixFrom(own.Unmap(), bits); ok && network.Contains(server) {
			r.network, r.address = network, own.Unmap()
			break
		}
	}
	return r, err
}

// Source returns the source address of packets from the plane to a server, for `source: vip`. It prefers a virtual IP
// in the server's subnet. Without one, it returns the gateway's own address in that subnet, because the server may have
// no route to a virtual IP. In a cluster, or if the server is behind a router, it returns any virtual IP of the server's
// IP version. The result is invalid if there is no such address.
func (t *Table) Source(vip *configs.VirtualIP, server netip.Addr) netip.Addr {
	toServer := t.routes[server]
	var anyVirtual netip.Addr
	for _, virtual := range vip.Addresses {
		switch {
		case virtual.Address.Is4() != server.Is4():
		case toServer.network.Contains(virtual.Address):
			return virtual.Address
		case !anyVirtual.IsValid():
			anyVirtual = virtual.Address
		}
	}
	movesWithTakeover := t.clustered && anyVirtual.IsValid()
	if toServer.address.IsValid() && !movesWithTakeover {
		return toServer.address
	}
	return anyVirtual
}

func (t *Table) findMSS(cfg *configs.Config, all []netlink.Link) uint16 {
	toClients, toServers := map[string]bool{}, map[int]bool{}
	for vip := range cfg.Services() {
		for _, address := range vip.Addresses {
			toClients[address.Interface] = true
		}
	}
	for _, r := range t.routes {
		toServers[r.index] = true
	}
	mtu := 1<<16 - 1
	for _, link := range all {
		if attrs := link.Attrs(); toClients[attrs.Name] || toServers[attrs.Index] {
			mtu = min(mtu, attrs.MTU)
		}
	}
	return uint16(mtu - headers)
}

// WhyUnreachable returns why this host cannot send to a client that waits for an answer, with the remedy. It returns ""
// if it knows no reason. A silent client in the host's own network is no problem of the gateway.
func WhyUnreachable(client netip.Addr) string {
	hop := announce.NextHop(client, "")
	if hop.IP == nil {
		return fmt.Sprintf("this host has no route to the client %s, which waits for an answer: ip route add default via ROUTER", client)
	}
	isRouter := !hop.IP.Equal(client.AsSlice())
	if isRouter && hop.State&(netlink.NUD_FAILED|netlink.NUD_INCOMPLETE) != 0 {
		return fmt.Sprintf("router %s does not reply, so the client %s waits for an answer: start the router, or correct the route",
			hop.IP, client)
	}
	return ""
}
