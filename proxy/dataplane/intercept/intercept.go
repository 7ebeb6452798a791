// Package intercept steers the SYNs of new connections through the host's firewall to the data plane.
//
// The data plane handles packets before the host's network stack gets them, so the host's firewall does not see them. Only the
// first SYN of a connection goes up the network stack. If the firewall accepts it, it arrives at a listening socket of
// this package. The socket's filter records the SYN for the data plane and drops it, so the socket never accepts a connection.
//
// A TPROXY rule in the nftables table `inet sttcp` steers the SYNs to this socket; see SetDestinations. The data plane's program `steer`
// (sk_lookup) is the fallback. It handles the SYNs while the table is missing after a firewall reload, and on a bridge whose packets
// traverse the firewall, where the kernel forgets the rule's choice. While the data plane is missing on an interface, `steer` also steers
// the connections' other packets to the socket, because the host would answer them with a RST.
//
// The SYNs of a service with termination take the same path to other listening sockets, at which the worker accepts them.
//
// A service can have an address that the host does not have. Then the SYNs also need policy routing; see Route.
package intercept

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"sync"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// Interceptor contains the listening sockets and the nftables table. They belong to the network namespace in which Open was called.
type Interceptor struct {
	path            string // path of the keeper's Unix socket; see StartKeeper
	listeners       []int  // file descriptors of the listening sockets, one for each IP version
	workerListeners []int  // the same for the sockets at which workers accept connections
	table           table

	mu          sync.Mutex    // guards the fields below; also held while routing rules are written or the keeper starts
	routed      []Destination // the destinations that need policy routing
	isWithdrawn bool          // Withdraw has removed everything, and nothing may restore it
}

// Open fetches the previous daemon's listening sockets from the keeper and creates those that are missing, for each IP version that the
// host has. It attaches filter to the sockets of the data plane. path is the path of the keeper's Unix socket.
func Open(path string, filter *ebpf.Program) (*Interceptor, error) {
	in := &Interceptor{path: path}
	in.takeOver(filter)
	if len(in.listeners) > 0 && len(in.workerListeners) > 0 {
		return in, nil
	}
	err := endKeeper(path) // StartKeeper starts one that has all sockets
	if err == nil && len(in.listeners) == 0 {
		in.listeners, err = listenAll(1, func(fd int) error { return prepare(fd, filter) })
	}
	if err == nil && len(in.workerListeners) == 0 {
		in.workerListeners, err = listenAll(workerBacklog, prepareForWorker)
	}
	if err != nil {
		return nil, errors.Join(err, in.Close())
	}
	return in, nil
}

// takeOver fetches the usable listening sockets from the keeper, if there is one.
func (in *Interceptor) takeOver(filter *ebpf.Program) {
	listeners, keeper, err := fetchListeners(in.path)
	if err != nil {
		return
	}
	defer keeper.Close()
	for _, fd := range listeners {
		switch {
		case isForWorker(fd):
			in.workerListeners = append(in.workerListeners, fd)
		case prepare(fd, filter) == nil:
			in.listeners = append(in.listeners, fd)
		default:
			_ = unix.Close(fd)
		}
	}
}

// Listeners returns the file descriptors of the listening sockets.
func (in *Interceptor) Listeners() []int { return in.listeners }

// WorkerListeners returns the file descriptors of the listening sockets at which workers accept connections, one for each
// IP version. They do not block, and they stay open until Close.
func (in *Interceptor) WorkerListeners() []int { return in.workerListeners }

// Close closes the listening sockets of this daemon. The keeper keeps its copies open, and the table stays.
func (in *Interceptor) Close() error {
	var errs []error
	for _, fd := range slices.Concat(in.listeners, in.workerListeners) {
		errs = append(errs, unix.Close(fd))
	}
	in.listeners = nil
	in.workerListeners = nil
	return errors.Join(errs...)
}

// Remove removes the nftables table and the policy routing and stops the keeper, even if a previous daemon created them. It returns a
// description of each thing that it removed.
func Remove(path string) (removed []string, err error) {
	for _, part := range []struct {
		name   string
		exists bool
		remove func() error
	}{
		{"the routing rules of services", hasRules(), func() error { _, err := Route(nil); return err }},
		{"the nftables table inet " + tableName, hasTable(), removeTable},
		{"the socket keeper", hasKeeper(path), func() error { return endKeeper(path) }},
	} {
		failure := part.remove()
		if err = errors.Join(err, failure); part.exists && failure == nil {
			removed = append(removed, part.name)
		}
	}
	return removed, err
}

// workerBacklog is the number of clients that can wait for a worker. The kernel limits it to net.core.somaxconn.
const workerBacklog = math.MaxUint16

// listenAll creates a listening socket for each IP version that the host has. On error, it returns the sockets created so far.
func listenAll(backlog int, prepare func(fd int) error) (listeners []int, err error) {
	for _, local := range []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()} {
		fd, err := listen(local, backlog, prepare)
		if errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EADDRNOTAVAIL) {
			continue // the host does not support IPv6
		}
		if err != nil {
			return listeners, fmt.Errorf("listen at %v: %w", local, err)
		}
		listeners = append(listeners, fd)
	}
	return listeners, nil
}

// listen creates a listening socket at a loopback address and a port that the kernel chooses. Packets from the network reach it only
// through TPROXY or `steer`. It calls prepare before the socket gets a packet.
func listen(local netip.Addr, backlog int, prepare func(fd int) error) (fd int, err error) {
	family, at := unix.AF_INET, unix.Sockaddr(&unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}})
	if local.Is6() {
		family = unix.AF_INET6
		at = &unix.SockaddrInet6{Addr: local.As16()}
	}
	fd, err = unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, unix.IPPROTO_TCP)
	if err != nil {
		return 0, err
	}
	err = prepare(fd)
	if err == nil {
		err = unix.Bind(fd, at)
	}
	if err == nil {
		err = unix.Listen(fd, backlog)
	}
	if err != nil {
		return 0, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// prepare attaches the filter to a socket of the data plane and makes the socket transparent.
func prepare(fd int, filter *ebpf.Program) error {
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ATTACH_BPF, filter.FD()); err != nil {
		return fmt.Errorf("attach filter: %w", err)
	}
	return makeTransparent(fd)
}

// prepareForWorker prepares a socket of the workers. Its connections have the ports of services. Without SO_REUSEADDR, they would keep
// other programs of the host, such as its own sshd, from listening on these ports.
func prepareForWorker(fd int) error {
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err != nil {
		return fmt.Errorf("set SO_REUSEADDR: %w", err)
	}
	return makeTransparent(fd)
}

// isForWorker reports whether prepareForWorker has prepared a socket.
func isForWorker(fd int) bool {
	reuses, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR)
	return err == nil && reuses != 0
}

// makeTransparent sets IP_TRANSPARENT, because TPROXY ignores other sockets. It has this effect for both IP versions.
func makeTransparent(fd int) error {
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
