package route

import (
	"net/netip"
	"slices"

	"sttcp/configs"
)

// MoreSources returns the source_addresses of a virtual IP that legs to a server use. These are the ones in the server's
// subnet. If there are none, they are the ones in no other server's subnet, which a router must lead to the gateway.
func (t *Table) MoreSources(vip *configs.VirtualIP, server netip.Addr) []netip.Addr {
	var near, routed []netip.Addr
	for _, source := range vip.Sources() {
		switch {
		case source.Is4() != server.Is4():
		case t.routes[server].network.Contains(source):
			near = append(near, source)
		case !slices.ContainsFunc(vip.Services, func(s configs.Service) bool { return t.isNearServerOf(&s, source) }):
			routed = append(routed, source)
		}
	}
	if len(near) > 0 {
		return near
	}
	return routed
}

// isNearServerOf reports whether an address lies in a subnet that the gateway shares with a server of a service.
func (t *Table) isNearServerOf(s *configs.Service, a netip.Addr) bool {
	return slices.ContainsFunc(s.Servers, func(server configs.Server) bool { return t.routes[server.Address].network.Contains(a) })
}
