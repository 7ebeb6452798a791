package announce

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/takeover/vip"
)

// conflictTime is how long FindConflict waits for answers of other hosts, for each IP version.
const conflictTime = 300 * time.Millisecond

// ErrConflict means that another host has answered for an address.
var ErrConflict = errors.New("another host has virtual IP")

// Conflict is the form in which FindConflict returns ErrConflict.
type Conflict struct {
	Addr vip.Addr
	From net.HardwareAddr // of the host that has answered
}

func (c Conflict) Error() string {
	return fmt.Sprintf("%v %v (hardware address %v): remove it there", ErrConflict, c.Addr, c.From)
}

func (c Conflict) Unwrap() error { return ErrConflict }

// MayBeRouter reports whether the answer comes from a router of this host, which may use proxy ARP (RFC 1027). It also
// returns true if the host's routes or neighbours cannot be read.
func (c Conflict) MayBeRouter() bool {
	routes, routesErr := netlink.RouteList(nil, netlink.FAMILY_ALL)
	neighbours, neighboursErr := netlink.NeighList(0, netlink.FAMILY_ALL)
	if routesErr != nil || neighboursErr != nil {
		return true
	}
	return slices.ContainsFunc(neighbours, func(n netlink.Neigh) bool {
		leadsThere := func(r netlink.Route) bool { return n.IP.Equal(r.Gw) }
		return bytes.Equal(n.HardwareAddr, c.From) && slices.ContainsFunc(routes, leadsThere)
	})
}

// CheckConflict is FindConflict for a start. It skips addresses that this host has, because they have connections.
func CheckConflict(addrs []vip.Addr) error {
	return FindConflict(context.Background(), slices.DeleteFunc(slices.Clone(addrs), func(a vip.Addr) bool {
		has, _ := vip.Has([]vip.Addr{a})
		return has
	}))
}

// FindConflict asks for the addresses by ARP and neighbour discovery, and returns ErrConflict if another host answers.
// It uses packet sockets, because the kernel does not ask for its own addresses. The host's firewall has no effect on them.
func FindConflict(ctx context.Context, addrs []vip.Addr) error {
	v4 := slices.DeleteFunc(slices.Clone(addrs), func(a vip.Addr) bool { return a.IP().Is6() })
	v6 := slices.DeleteFunc(slices.Clone(addrs), func(a vip.Addr) bool { return a.IP().Is4() })
	return errors.Join(ask(ctx, unix.ETH_P_ARP, v4), ask(ctx, unix.ETH_P_IPV6, v6))
}

// ask is FindConflict for one Ethernet protocol.
func ask(ctx context.Context, protocol uint16, addrs []vip.Addr) error {
	if len(addrs) == 0 {
		return nil
	}
	w, err := openWire(protocol)
	if err != nil {
		return fmt.Errorf("look for other hosts with a virtual IP: %w", err)
	}
	defer w.close()
	for _, a := range addrs {
		if d, err := w.device(a.Interface); err == nil && d.mac != (mac{}) {
			_ = w.send(d, question(a.IP(), d.mac)) // no host can answer on an interface that is down
		}
	}
	own, _ := net.Interfaces() // a second interface in the same network answers too
	ctx, cancel := context.WithTimeout(ctx, conflictTime)
	defer cancel()
	for frame := make([]byte, 128); ; {
		n, _, err := w.out.Recvfrom(ctx, frame, 0)
		if err != nil {
			return nil // the time is over
		}
		ip, from := answered(frame[:n]), net.HardwareAddr(frame[6:12])
		i := slices.IndexFunc(addrs, func(a vip.Addr) bool { return a.IP() == ip })
		if i >= 0 && !slices.ContainsFunc(own, func(l net.Interface) bool { return bytes.Equal(l.HardwareAddr, from) }) {
			return Conflict{addrs[i], from}
		}
	}
}
