// Package listen opens the daemon's own ports: those of the cluster, the admin interface and the metrics. It protects them
// in three ways:
//
//   - A port that listens on all addresses of the host does not serve the clients of a virtual IP.
//   - Only a limited number of strangers can be connected. A stranger is a caller that has not authenticated yet.
//   - The ports stay bound during a reload, so that no other program can take them, see Keep.
package listen

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// maxStrangers limits the connections of strangers at one port.
const maxStrangers = 128

// Listener is a TCP listener that limits the connections of strangers. At the limit, a new connection displaces the oldest connection of
// the client network that has the most. A flood therefore displaces only its own connections, and other clients do not wait behind it.
type Listener struct {
	*net.TCPListener
	socketKey socketKey
	refused   []netip.Addr

	mu        sync.Mutex
	strangers []unauthenticatedConn // guarded by mu; the oldest first
}

type unauthenticatedConn struct {
	conn   *net.TCPConn
	origin netip.Prefix // an IPv4 address, or an IPv6 /64, because one host can use all of its addresses
}

// TCP listens at address, HOST:PORT. virtual lists the addresses of the virtual IPs.
func TCP(address string, virtual []netip.Addr) (*Listener, error) {
	n := socketKey{"tcp", address}
	var config net.ListenConfig
	config.SetMultipathTCP(false) // stopListening needs a plain TCP socket
	l, err := open(n, resumeListening, func() (net.Listener, error) { return config.Listen(context.Background(), "tcp", address) })
	if err != nil {
		return nil, err
	}
	return &Listener{TCPListener: l.(*net.TCPListener), socketKey: n, refused: refusedAt(l.Addr(), virtual)}, nil
}

// Accept returns the next connection, which is treated as a stranger's until Trust is called. Connections to a virtual IP are closed
// without being read. Their handshake is allowed to succeed, because standbys use it to test whether a host has the virtual IP.
func (l *Listener) Accept() (net.Conn, error) {
	for {
		conn, err := l.AcceptTCP()
		if err != nil {
			return nil, err
		}
		if !slices.Contains(l.refused, ipOf(conn.LocalAddr())) {
			l.addStranger(conn)
			return conn, nil
		}
		_ = conn.Close()
	}
}

func (l *Listener) addStranger(conn *net.TCPConn) {
	from := ipOf(conn.RemoteAddr())
	origin, _ := from.Prefix(min(from.BitLen(), 64)) // cannot fail: the length is valid for the address
	l.mu.Lock()
	defer l.mu.Unlock()
	l.strangers = append(slices.DeleteFunc(l.strangers, unauthenticatedConn.hasLeft), unauthenticatedConn{conn, origin})
	if len(l.strangers) <= maxStrangers {
		return
	}
	counts, most := map[netip.Prefix]int{}, 0
	for _, s := range l.strangers {
		counts[s.origin]++
		most = max(most, counts[s.origin])
	}
	oldest := slices.IndexFunc(l.strangers, func(s unauthenticatedConn) bool { return counts[s.origin] == most })
	_ = l.strangers[oldest].conn.Close()
}

// hasLeft reports whether this process has closed the connection.
func (c unauthenticatedConn) hasLeft() bool {
	raw, err := c.conn.SyscallConn()
	return err != nil || raw.Control(func(uintptr) {}) != nil
}

// Trust exempts a connection from the limit, because its caller has authenticated.
func (l *Listener) Trust(conn net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.strangers = slices.DeleteFunc(l.strangers, func(s unauthenticatedConn) bool { return s.conn == conn })
}

// Close closes the listener. After Keep, the port stays bound.
func (l *Listener) Close() error {
	defer stopListening(l.socketKey)
	return l.TCPListener.Close()
}

// UDPSocket is a UDP socket that ignores datagrams addressed to a virtual IP.
type UDPSocket struct {
	*net.UDPConn
	refused []netip.Addr
}

// UDP is like TCP, for datagrams.
func UDP(address string, virtual []netip.Addr) (*UDPSocket, error) {
	config := net.ListenConfig{Control: reportDestinations}
	c, err := open(socketKey{"udp", address}, net.FilePacketConn, func() (net.PacketConn, error) {
		return config.ListenPacket(context.Background(), "udp", address)
	})
	if err != nil {
		return nil, err
	}
	return &UDPSocket{UDPConn: c.(*net.UDPConn), refused: refusedAt(c.LocalAddr(), virtual)}, nil
}

// reportDestinations makes a socket report the destination of each datagram. An IPv6 socket also receives IPv4 datagrams.
func reportDestinations(network, _ string, raw syscall.RawConn) (err error) {
	controlErr := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_RECVORIGDSTADDR, 1)
		if err == nil && network == "udp6" {
			err = unix.SetsockoptInt(int(fd), unix.SOL_IPV6, unix.IPV6_RECVORIGDSTADDR, 1)
		}
	})
	return errors.Join(controlErr, err)
}

// ReadFrom reads the next datagram that is not addressed to a virtual IP.
func (s *UDPSocket) ReadFrom(b []byte) (n int, from net.Addr, err error) {
	control := make([]byte, unix.CmsgSpace(unix.SizeofSockaddrInet6))
	for {
		n, controlLength, _, from, err := s.ReadMsgUDP(b, control)
		if err != nil {
			return 0, nil, err
		}
		if !slices.Contains(s.refused, destinationIn(control[:controlLength])) {
			return n, from, nil
		}
	}
}

// destinationIn returns the address in the control message that reportDestinations requested.
func destinationIn(control []byte) netip.Addr {
	messages, _ := unix.ParseSocketControlMessage(control) // the kernel wrote it, so it is well-formed
	for _, message := range messages {
		switch to, _ := unix.ParseOrigDstAddr(&message); to := to.(type) {
		case *unix.SockaddrInet4:
			return netip.AddrFrom4(to.Addr)
		case *unix.SockaddrInet6:
			return netip.AddrFrom16(to.Addr)
		}
	}
	return netip.Addr{}
}

// refusedAt returns the addresses that a socket does not serve. If an operator has chosen the socket's address, there are none.
func refusedAt(local net.Addr, virtual []netip.Addr) []netip.Addr {
	if ipOf(local).IsUnspecified() {
		return virtual
	}
	return nil
}

func ipOf(a net.Addr) netip.Addr {
	return a.(interface{ AddrPort() netip.AddrPort }).AddrPort().Addr().Unmap().WithZone("")
}

// explain adds the remedy to the error for a port that is in use.
func explain(err error) error {
	if !errors.Is(err, unix.EADDRINUSE) {
		return err
	}
	return fmt.Errorf("%w: stop the program that is using the port (ss -tulnap shows it), "+
		"or choose a port below 1024, which unprivileged users cannot bind", err)
}
