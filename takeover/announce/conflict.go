package announce

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/takeover/vip"
)

// conflictTime is how long FindConflict waits for answers of other hosts, for each IP version.
const conflictTime = 300 * time.Millisecond

// ErrConflict means that another host has answered for an address.
var ErrConflict = errors.New("another host has virtual IP")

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
			return fmt.Errorf("%w %v (hardware address %v): remove it there", ErrConflict, addrs[i], from)
		}
	}
}
