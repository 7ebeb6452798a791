package route

import (
	"net/netip"
	"slices"

	"sttcp/configs"
)

// MoreSources returns which of a virtual IP's source_addresses are used towards a server: the addresses in the server's
// subnet. If there are none, it returns the addresses that lie in no server's subnet; the network must route those to the
// gateway.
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
