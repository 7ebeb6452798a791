package route

import (
	"net/netip"
	"slices"

	"sttcp/configs"
)

// MoreSources returns the source_addresses of a virtual IP that legs to a server use. These are the ones in the server's
// subnet. If there are none, they are the ones in no other server's subnet, which a router must lead to the gateway.
func (t *Table) MoreSources(vip *configs.VirtualIP, server netip.Addr) []netip.Addr {
	if vip.Spread {
		return nil // each shard has one
	}
	var near, routed []netip.Addr
	for _, source := range vip.SourcesLike(server) {
		switch {
		case t.routes[server].network.Contains(source):
			near = append(near, source)
		case !slices.ContainsFunc(t.networks[vip.Name], func(network netip.Prefix) bool { return network.Contains(source) }):
			routed = append(routed, source)
		}
	}
	if len(near) > 0 {
		return near
	}
	return routed
}
