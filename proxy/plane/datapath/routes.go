package datapath

import (
	"fmt"
	"net/netip"

	"sttcp/proxy/plane/datapath/bpfmap"
	"sttcp/proxy/types/conn"
)

// Route contains the facts about a destination that the data plane's own route lookup does not return.
type Route struct {
	MTU     uint16 // bytes; that of the route itself, which the kernel applies only to its own sockets; 0: none
	IsLocal bool   // this host has the address
}

// SetRoutes replaces the routes. The longest prefix that contains a destination applies. Connections notice a change within
// a second. After an error, only some routes may have been replaced.
func (d *Datapath) SetRoutes(routes map[netip.Prefix]Route) error {
	allIP4 := routeKey(netip.PrefixFrom(netip.IPv4Unspecified(), 0))
	want := map[planePrefix]planeHostRoute{allIP4: {}} // the default route of IPv6 would contain these addresses
	for prefix, r := range routes {
		want[routeKey(prefix)] = planeHostRoute{Mtu: r.MTU, IsLocal: conn.Flag(r.IsLocal)}
	}
	if err := bpfmap.Replace(d.objs.HostRoutes, want); err != nil {
		return fmt.Errorf("set routes: %w", err)
	}
	return nil
}

func routeKey(prefix netip.Prefix) (key planePrefix) {
	key.Length = uint32(128 - prefix.Addr().BitLen() + prefix.Bits())
	key.Address.Word = conn.WordsOf(prefix.Masked().Addr())
	return key
}
