// Package intercept leads the SYNs of new connections through the firewall of the gateway's host to the plane.
//
// The plane handles packets before the host's network stack gets them, so the host's firewall does not see them. Only the
// first SYN of a connection goes up the network stack. If the firewall accepts it, it arrives at a listening socket of
// this package. The socket's filter records the SYN for the plane and drops it, so the socket never accepts a connection.
//
// A TPROXY rule in the nftables table `inet sttcp` leads the SYNs to this socket, see SetDestinations. The plane's
// program `steer` (sk_lookup) is the fallback. It gets the SYNs while a reload of the firewall has removed the table,
// and on a bridge whose packets meet the firewall, where the kernel forgets the rule's choice. While the plane is
// missing on an interface, `steer` also leads the other packets of connections to the socket, because the host would
// answer them with a RST.
//
// A service can have an address that the host does not have. Then the SYNs also need policy routing, see Route.
package intercept

import (
	"errors"
	"fmt"
	"net/netip"
	"sync"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// Interceptor contains the listening sockets and the nftables table. They belong to the network namespace in which Open was called.
type Interceptor struct {
	path      string // path of the Unix socket of the holder, see Hold
	listeners []int  // file descriptors of the listening sockets, one for each IP version
	table     table

	mu          sync.Mutex    // guards the fields below; also held while routing rules are written or the holder starts
	routed      []Destination // the destinations that need policy routing
	isWithdrawn bool          // Withdraw has removed everything, and nothing may restore it
}

// Open gets the listening sockets of a former process from the holder. If there is no holder, it creates a socket for
// each IP version that the host has. It attaches filter to the sockets. path is the path of the holder's Unix socket.
func Open(path string, filter *ebpf.Program) (*Interceptor, error) {
	in := &Interceptor{path: path}
	if in.takeOver(filter) {
		return in, nil
	}
	if err := endHolder(path); err != nil { // its listening sockets cannot be used
		return nil, err
	}
	for _, local := range []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()} {
		fd, err := listen(local, filter)
		if errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EADDRNOTAVAIL) {
			continue // the host does not support IPv6
		}
		if err != nil {
			return nil, errors.Join(fmt.Errorf("listen at %v: %w", local, err), in.Close())
		}
		in.listeners = append(in.listeners, fd)
	}
	return in, nil
}

// takeOver gets the listening sockets from the holder. It returns false if there is no holder, or if its
// sockets cannot be used.
func (in *Interceptor) takeOver(filter *ebpf.Program) bool {
	listeners, holder, err := fetchListeners(in.path)
	if err != nil {
		return false
	}
	defer holder.Close()
	for _, fd := range listeners {
		if prepare(fd, filter) != nil {
			_ = unix.Close(fd)
			continue
		}
		in.listeners = append(in.listeners, fd)
	}
	return len(in.listeners) > 0
}

// Listeners returns the file descriptors of the listening sockets.
func (in *Interceptor) Listeners() []int { return in.listeners }

// FrontListeners returns the file descriptors of the listening sockets at which workers accept connections.
func (in *Interceptor) FrontListeners() []int { return nil }

// Close closes the listening sockets of this process. The holder keeps its copies open, and the table stays.
func (in *Interceptor) Close() error {
	var errs []error
	for _, fd := range in.listeners {
		errs = append(errs, unix.Close(fd))
	}
	in.listeners = nil
	return errors.Join(errs...)
}

// Remove removes the nftables table and the policy routing, and ends the holder, also if a former process has created them.
func Remove(path string) error {
	_, err := Route(nil)
	return errors.Join(err, removeTable(), endHolder(path))
}

// listen creates a listening socket at a loopback address and a port that the kernel chooses. Packets from the
// network reach it only by TPROXY or `steer`. The filter is attached before the socket gets a packet.
func listen(local netip.Addr, filter *ebpf.Program) (fd int, err error) {
	family, at := unix.AF_INET, unix.Sockaddr(&unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}})
	if local.Is6() {
		family, at = unix.AF_INET6, &unix.SockaddrInet6{Addr: local.As16()}
	}
	fd, err = unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, unix.IPPROTO_TCP)
	if err != nil {
		return 0, err
	}
	err = prepare(fd, filter)
	if err == nil {
		err = unix.Bind(fd, at)
	}
	if err == nil {
		err = unix.Listen(fd, 1)
	}
	if err != nil {
		return 0, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// prepare attaches the filter to a socket, and makes the socket transparent, because TPROXY ignores other sockets.
// IP_TRANSPARENT has this effect on sockets of both IP versions.
func prepare(fd int, filter *ebpf.Program) error {
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ATTACH_BPF, filter.FD()); err != nil {
		return fmt.Errorf("attach filter: %w", err)
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_TRANSPARENT, 1); err != nil {
		return fmt.Errorf("set IP_TRANSPARENT (it needs CAP_NET_ADMIN): %w", err)
	}
	return nil
}

// localAddr returns the address and port of a listening socket.
func localAddr(fd int) (netip.AddrPort, error) {
	at, err := unix.Getsockname(fd)
	switch at := at.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(at.Addr), uint16(at.Port)), nil
	case *unix.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(at.Addr), uint16(at.Port)), nil
	}
	return netip.AddrPort{}, fmt.Errorf("get the address of a listening socket: %w", err)
}
