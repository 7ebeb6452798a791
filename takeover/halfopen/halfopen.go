// Package halfopen tests a TCP port without the listening program noticing, as HAProxy's checks do. Health checks and the election use it,
// because a complete connection can harm a server: inetd starts a process for it, and a small device closes its only other connection.
package halfopen

import (
	"errors"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// Dialer returns a copy of d whose connections end with a RST instead of the final ACK of the handshake. The server's program therefore
// never accepts them, and no TIME_WAIT state remains. The caller must close each connection immediately, because the kernel delays the ACK
// for only 200 ms.
func Dialer(d net.Dialer) net.Dialer {
	prepare := d.Control
	d.Control = func(network, addr string, c syscall.RawConn) error {
		if prepare != nil {
			if err := prepare(network, addr, c); err != nil {
				return err
			}
		}
		return withoutAck(c)
	}
	return d
}

// withoutAck clears TCP_QUICKACK, so that the kernel delays the ACK (tcp(7)), and sets SO_LINGER, so that close sends a RST.
func withoutAck(c syscall.RawConn) (err error) {
	controlErr := c.Control(func(fd uintptr) {
		err = errors.Join(
			unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 0),
			unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}))
	})
	return errors.Join(controlErr, err)
}
