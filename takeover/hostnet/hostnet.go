// Package hostnet lists the host's interfaces, addresses and routes. It copes with a host on which they change all the time, and with
// a routing table of any size. It also notices when the conntrack table is full.
//
// The functions use the network namespace of the calling thread, unless they take a handle.
package hostnet

import (
	"errors"
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"
)

// maxDumps is how often List asks the kernel.
const maxDumps = 4

// List returns the result of a netlink dump. key identifies an item.
//
// A simultaneous change interrupts a dump, which may then skip an item that has not changed. List therefore repeats the dump. On a host
// that starts and stops containers, every dump may be interrupted. List then returns the items of all dumps together, because an error
// would stop the gateway's start, and a skipped interface would lose the data plane. Some of these items may no longer exist.
func List[T any, K comparable](dump func() ([]T, error), key func(T) K) (all []T, err error) {
	for range maxDumps {
		latest, err := dump()
		if !errors.Is(err, netlink.ErrDumpInterrupted) {
			return latest, err
		}
		isListed := map[K]bool{}
		all = slices.DeleteFunc(slices.Concat(latest, all), func(item T) bool {
			isRepeated := isListed[key(item)]
			isListed[key(item)] = true
			return isRepeated
		})
	}
	return all, nil
}

// Links returns all interfaces.
func Links(h *netlink.Handle) ([]netlink.Link, error) {
	links, err := List(h.LinkList, func(l netlink.Link) int { return l.Attrs().Index })
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	return links, nil
}

// Addrs returns the addresses of all interfaces.
func Addrs() ([]netlink.Addr, error) {
	addrs, err := List(
		func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) },
		func(a netlink.Addr) string { return fmt.Sprint(a.LinkIndex, a.IPNet) })
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	return addrs, nil
}
