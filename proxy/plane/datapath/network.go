package datapath

import (
	"errors"
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"

	"sttcp/proxy/plane/datapath/bpfmap"
	"sttcp/proxy/plane/datapath/netdev"
	"sttcp/proxy/plane/datapath/relay"
)

// Attach attaches the data plane to exactly these interfaces, and ignores those that no longer exist. It returns the names of
// the interfaces that had the data plane before, but from which something else had removed it. Call it in the gateway's
// network namespace.
func (d *Datapath) Attach(ifindexes []int) (missing []string, err error) {
	links, err := netdev.List(d.net)
	if err != nil {
		return nil, fmt.Errorf("attach data plane: %w", err)
	}
	headers, hadPlane := map[uint32]uint8{}, map[int]bool{d.relay.In: true}
	for _, l := range links {
		if i := l.Attrs().Index; slices.Contains(ifindexes, i) {
			headers[uint32(i)] = linkHeaderOf(l)
			hadPlane[i] = d.objs.Interfaces.Lookup(uint32(i), new(uint8)) == nil
		}
	}
	headersErr := bpfmap.Replace(d.objs.Interfaces, headers)
	added, err := d.hooks.AttachOnly(ifindexes, links)
	for _, l := range added {
		if hadPlane[l.Attrs().Index] {
			missing = append(missing, l.Attrs().Name)
		}
	}
	return missing, errors.Join(headersErr, err)
}

// linkHeaderOf returns an interface's value in the map `interfaces`.
func linkHeaderOf(l netlink.Link) uint8 {
	if slices.Contains([]string{"ether", "loopback"}, l.Attrs().EncapType) {
		return uint8(planeConstantC_ETHERNET_HEADER)
	}
	return uint8(planeConstantC_NO_LINK_HEADER)
}

// DisableOffloads calls netdev.DisableOffloads for the gateway's network namespace.
func (d *Datapath) DisableOffloads() []netdev.Offload {
	return netdev.DisableOffloads(d.net, d.relay.Socket)
}

// LookupInterface is the input interface that the data plane names when it looks up a route.
const LookupInterface = relay.InName
