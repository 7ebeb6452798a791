package health

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"syscall"

	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/takeover/handshake"
)

// SourcePorts are the ports from which the gateway's own sockets connect to servers. The kernel must not choose them:
// ip_local_port_range can contain the ports of legs, and the data plane would mistake the server's replies for those of a leg.
// These ports lie above the default range, so they do not compete with other programs.
var SourcePorts = configs.PortRange{First: 61000, Last: 65535}

// bindAttempts is the number of source ports that a socket tries. Other programs may use some.
const bindAttempts = 64

// Path is the source address and the destination of a connection to a server.
type Path struct {
	From netip.Addr // source address; invalid: the kernel chooses
	To   netip.AddrPort
}

// Dialer returns a dialer for the path's source address.
func (p Path) Dialer() net.Dialer { return Dialer(func(netip.Addr) netip.Addr { return p.From }) }

// Dialer returns a dialer whose connections come from one of SourcePorts, at the address that source returns for the
// server. If that address is invalid, the kernel chooses one.
func Dialer(source func(server netip.Addr) netip.Addr) net.Dialer {
	return net.Dialer{Control: func(_, address string, socket syscall.RawConn) error {
		server, err := netip.ParseAddrPort(address)
		if err != nil {
			return err
		}
		unspecified := netip.IPv6Unspecified()
		if server.Addr().Is4() {
			unspecified = netip.IPv4Unspecified()
		}
		from := cmp.Or(source(server.Addr()), unspecified)
		controlErr := socket.Control(func(fd uintptr) { err = bind(int(fd), from) })
		return errors.Join(controlErr, err)
	}}
}

// bind gives a socket a source address and a random port. SO_REUSEADDR lets connections to different servers share a port. If a
// connection to the same server already uses the port, connect(2) fails with EADDRNOTAVAIL.
func bind(fd int, from netip.Addr) error {
	err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
	if err != nil {
		return fmt.Errorf("set SO_REUSEADDR: %w", err)
	}
	for range bindAttempts {
		port := int(SourcePorts.First) + rand.IntN(int(SourcePorts.Last-SourcePorts.First)+1)
		if err = unix.Bind(fd, handshake.Sockaddr(netip.AddrPortFrom(from, uint16(port)))); !errors.Is(err, unix.EADDRINUSE) {
			break
		}
	}
	if err != nil {
		return fmt.Errorf("bind to %v: %w", from, err)
	}
	return nil
}
