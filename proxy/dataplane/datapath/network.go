package datapath

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/proxy/dataplane/datapath/attach"
	"sttcp/proxy/dataplane/datapath/bpffs"
	"sttcp/proxy/dataplane/datapath/bpfmap"
	"sttcp/proxy/dataplane/datapath/netdev"
	"sttcp/proxy/dataplane/datapath/relay"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/hostnet"
)

// LookupInterface is the input interface that the data plane names when it looks up a route.
const LookupInterface = relay.InName

// ErrorMark is the firewall mark that the data plane gives an ICMP error about a connection between a client and the worker.
const ErrorMark = uint32(planeConstantC_ERROR_MARK)

// Network connects the data plane to the host's interfaces, routes and listening sockets.
type Network struct {
	interfaces, routes, listeners, workerListeners *ebpf.Map
	steer, admit                                   *ebpf.Program

	net      *netlink.Handle // for the network namespace in which Open was called
	hooks    attach.Hooks
	vethPair *relay.VethPair
	pins     bpffs.Dir
}

// attachAtOnce is the number of new optional interfaces to which one call of Attach attaches the data plane. For each tcx link, the kernel
// waits for all processors, which takes about 15 ms. So a thousand VLANs would delay a start, or the return of a virtual IP, by 15 s.
const attachAtOnce = 64

// ErrMoreInterfaces means that Attach has left some optional interfaces for its next call, and that nothing has failed.
var ErrMoreInterfaces = errors.New("more interfaces are waiting for the data plane")

// Attach attaches the data plane to exactly the needed and the optional interfaces, and ignores those that no longer exist. It returns the
// names of the interfaces from which something else had detached the data plane. Call it in the gateway's network namespace, and call it
// again after ErrMoreInterfaces.
func (n *Network) Attach(needed []int, optional ...int) (missing []string, err error) {
	links, err := hostnet.Links(n.net)
	if err != nil {
		return nil, fmt.Errorf("attach data plane: %w", err)
	}
	wanted, hadPlane, isComplete := n.nextBatch(needed, optional)
	headers := map[uint32]uint8{}
	for _, l := range links {
		if i := l.Attrs().Index; wanted[i] {
			headers[uint32(i)] = linkHeaderOf(l)
		}
	}
	headersErr := bpfmap.Replace(n.interfaces, headers)
	added, err := n.hooks.AttachOnly(wanted, links)
	for _, l := range added {
		if i := l.Attrs().Index; hadPlane[i] || i == n.vethPair.In {
			missing = append(missing, l.Attrs().Name)
		}
	}
	if err = errors.Join(headersErr, err); err == nil && !isComplete {
		return missing, ErrMoreInterfaces
	}
	return missing, err
}

// nextBatch returns the interfaces that have the data plane after this call of Attach, and those of them that had it after the last call.
func (n *Network) nextBatch(needed, optional []int) (wanted, hadPlane map[int]bool, isComplete bool) {
	wanted, hadPlane = map[int]bool{}, map[int]bool{}
	var unattached []int
	for _, i := range slices.Concat(needed, optional) {
		if n.interfaces.Lookup(uint32(i), new(uint8)) == nil {
			wanted[i], hadPlane[i] = true, true
		} else if !slices.Contains(needed, i) {
			unattached = append(unattached, i)
		}
	}
	for _, i := range slices.Concat(needed, unattached[:min(len(unattached), attachAtOnce)]) {
		wanted[i] = true
	}
	return wanted, hadPlane, len(unattached) <= attachAtOnce
}

// linkHeaderOf returns an interface's value in the map `interfaces`.
func linkHeaderOf(l netlink.Link) uint8 {
	if slices.Contains([]string{"ether", "loopback"}, l.Attrs().EncapType) {
		return uint8(planeConstantC_ETHERNET_HEADER)
	}
	return uint8(planeConstantC_NO_LINK_HEADER)
}

// DisableOffloads calls netdev.DisableOffloads for the gateway's network namespace.
func (n *Network) DisableOffloads() []netdev.Offload {
	return netdev.DisableOffloads(n.net, n.vethPair.Socket)
}

// Route contains the facts about a destination that the data plane's own route lookup does not return.
type Route struct {
	MTU     uint16 // the route's own MTU in bytes, which the kernel applies only to local sockets; 0: none
	IsLocal bool   // this host has the address
}

// SetRoutes replaces the routes. The longest prefix that contains a destination applies. Connections notice a change within
// a second. After an error, only some routes may have been replaced.
func (n *Network) SetRoutes(routes map[netip.Prefix]Route) error {
	allIP4 := routeKey(netip.PrefixFrom(netip.IPv4Unspecified(), 0))
	want := map[planePrefix]planeHostRoute{allIP4: {}} // otherwise the IPv6 default route would match these addresses
	for prefix, r := range routes {
		want[routeKey(prefix)] = planeHostRoute{Mtu: r.MTU, IsLocal: conn.Flag(r.IsLocal)}
	}
	if err := bpfmap.Replace(n.routes, want); err != nil {
		return fmt.Errorf("set routes: %w", err)
	}
	return nil
}

func routeKey(prefix netip.Prefix) (key planePrefix) {
	key.Length = uint32(128 - prefix.Addr().BitLen() + prefix.Bits())
	key.Address.Word = conn.WordsOf(prefix.Masked().Addr())
	return key
}

// Steer directs the SYNs for all services to the given listening sockets, one for each IP version. SYNs for services with TLS
// or SSH termination go to workerListeners. The effect lasts until the sockets are closed everywhere, or Remove is called.
// Call it in the gateway's network namespace.
func (n *Network) Steer(listeners, workerListeners []int) error {
	if err := errors.Join(putListeners(n.listeners, listeners), putListeners(n.workerListeners, workerListeners)); err != nil {
		return fmt.Errorf("steer SYNs: add listener: %w", err)
	}
	if err := attach.Steer(n.pins, n.steer); err != nil {
		return fmt.Errorf("steer SYNs: %w", err)
	}
	return nil
}

// AdmissionFilter returns the filter for the listening sockets to which Steer directs the SYNs.
func (n *Network) AdmissionFilter() *ebpf.Program { return n.admit }

// putListeners writes each listening socket to the place of its IP version in a map.
func putListeners(m *ebpf.Map, listeners []int) error {
	for _, fd := range listeners {
		family, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
		if err == nil {
			err = m.Put(uint32(conn.Flag(family == unix.AF_INET6)), uint64(fd))
		}
		if err != nil {
			return err
		}
	}
	return nil
}
