package halfopen

import (
	"context"
	"net"
	"net/netip"
	"os"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Connect sends a SYN, and returns the segment size of the connection if the peer accepts it. prepare sets further options of the socket,
// and may be nil.
//
// A process that gets little processor time must not blame the peer. So the timeout starts when the SYN has been sent, and the socket's
// state outranks the timeout. A net.Dialer would do neither.
func Connect(ctx context.Context, to netip.AddrPort, timeout time.Duration, prepare func(fd int) error) (mss int, err error) {
	family, address := socketAddress(to)
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	socket := os.NewFile(uintptr(fd), "socket")
	defer socket.Close()
	raw, err := socket.SyscallConn()
	if err == nil {
		err = withoutAck(raw)
	}
	if err == nil && prepare != nil {
		err = prepare(fd)
	}
	if err == nil {
		err = unix.Connect(fd, address)
	}
	if err == unix.EINPROGRESS {
		awaitHandshake(ctx, socket, raw, timeout)
		err = handshakeError(fd)
	}
	if err != nil {
		return 0, err
	}
	return unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_MAXSEG)
}

// awaitHandshake returns when the handshake has ended, the timeout has passed, or ctx has ended.
func awaitHandshake(ctx context.Context, socket *os.File, raw syscall.RawConn, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = socket.SetWriteDeadline(time.Now()) })()
	_ = raw.Write(func(fd uintptr) bool { return !awaitsSYNACK(int(fd)) })
}

func awaitsSYNACK(fd int) bool {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	return err != nil || info.State == unix.BPF_TCP_SYN_SENT
}

// handshakeError returns why a socket is not connected, or nil if it is.
func handshakeError(fd int) error {
	if awaitsSYNACK(fd) {
		return os.ErrDeadlineExceeded
	}
	errno, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR)
	if errno != 0 {
		return unix.Errno(errno)
	}
	return err
}

func socketAddress(a netip.AddrPort) (family int, address unix.Sockaddr) {
	ip, port := a.Addr().Unmap(), int(a.Port())
	if ip.Is4() {
		return unix.AF_INET, &unix.SockaddrInet4{Addr: ip.As4(), Port: port}
	}
	return unix.AF_INET6, &unix.SockaddrInet6{Addr: ip.As16(), Port: port, ZoneId: uint32(interfaceIndex(ip.Zone()))}
}

// interfaceIndex returns the index of the interface that an IPv6 zone names, or 0.
func interfaceIndex(zone string) int {
	if zone == "" { // the lookup would list all interfaces
		return 0
	}
	if link, err := net.InterfaceByName(zone); err == nil {
		return link.Index
	}
	index, _ := strconv.Atoi(zone)
	return index
}
