// Package handshake opens TCP connections without blaming the peer if this process gets little processor time. Health checks and the
// election use it, because their timeouts mark a server down or move a virtual IP.
//
// The timeout of a net.Dialer begins before the SYN is sent, and a completed handshake is discarded if the process wakes up after the
// deadline. Here the timeout begins with the SYN, and an expired deadline only ends the wait: the socket's state decides the result.
package handshake

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Dial connects to a peer, which has d.Timeout to answer the SYN. Of d, it uses only Timeout and Control.
func Dial(ctx context.Context, d net.Dialer, to netip.AddrPort) (*net.TCPConn, error) {
	a, err := Begin(d, to)
	if err != nil {
		return nil, err
	}
	return a.Finish(ctx, d.Timeout)
}

// Attempt is a socket that has sent its SYN.
type Attempt struct {
	OpenedAt, SentAt time.Time // before and after the SYN was sent

	to   netip.AddrPort
	file *os.File
	raw  syscall.RawConn
}

// Begin sends a SYN from a socket that d.Control has prepared. The caller must call Finish.
func Begin(d net.Dialer, to netip.AddrPort) (*Attempt, error) {
	a := &Attempt{to: netip.AddrPortFrom(to.Addr().Unmap(), to.Port()), OpenedAt: time.Now()}
	network, family := "tcp6", unix.AF_INET6
	if a.to.Addr().Is4() {
		network, family = "tcp4", unix.AF_INET
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, a.failure(os.NewSyscallError("socket", err))
	}
	a.file = os.NewFile(uintptr(fd), "socket")
	a.raw, _ = a.file.SyscallConn() // it fails only for a nil file
	if d.Control != nil {
		err = d.Control(network, a.to.String(), a.raw)
	}
	if err == nil {
		err = os.NewSyscallError("connect", unix.Connect(fd, Sockaddr(a.to)))
	}
	if err != nil && !errors.Is(err, unix.EINPROGRESS) {
		_ = a.file.Close()
		return nil, a.failure(err)
	}
	a.SentAt = time.Now()
	return a, nil
}

// Await waits until the handshake has ended, its SYN is older than limit, or ctx ends.
func (a *Attempt) Await(ctx context.Context, limit time.Duration) (hasEnded bool) {
	isOver := func(uintptr) bool { return TCPInfo(a.raw).State != unix.BPF_TCP_SYN_SENT }
	defer LimitWait(ctx, a.file, a.SentAt.Add(limit))()
	return a.raw.Write(isOver) == nil || isOver(0)
}

// Finish is like Await, but returns the connection. Its errors have the form that package net uses.
func (a *Attempt) Finish(ctx context.Context, limit time.Duration) (*net.TCPConn, error) {
	defer a.file.Close()
	if !a.Await(ctx, limit) {
		return nil, a.failure(cmp.Or(ctx.Err(), os.ErrDeadlineExceeded))
	}
	// A SYN counts as one byte. The handshake has passed even if the peer has reset the connection since.
	if isAccepted := TCPInfo(a.raw).Bytes_acked > 0; !isAccepted {
		return nil, a.failure(os.NewSyscallError("connect", a.socketError()))
	}
	conn, err := net.FileConn(a.file)
	if err != nil {
		return nil, a.failure(err)
	}
	return conn.(*net.TCPConn), nil
}

// socketError returns the reason why the kernel has ended the handshake.
func (a *Attempt) socketError() error {
	errno, err := unix.GetsockoptInt(int(a.file.Fd()), unix.SOL_SOCKET, unix.SO_ERROR)
	return cmp.Or(err, error(unix.Errno(errno)))
}

func (a *Attempt) failure(cause error) error {
	return &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(a.to), Err: cause}
}

// LimitWait makes the reads and writes of a socket fail at a deadline, or when ctx ends, until stop is called.
func LimitWait(ctx context.Context, socket interface{ SetDeadline(time.Time) error }, deadline time.Time) (stop func() bool) {
	_ = socket.SetDeadline(deadline) // if the socket is closed, the read or write reports it
	return context.AfterFunc(ctx, func() { _ = socket.SetDeadline(time.Unix(1, 0)) })
}

// TCPInfo returns a socket's TCP_INFO, or the zero value if the socket is closed.
func TCPInfo(socket syscall.RawConn) (info unix.TCPInfo) {
	_ = socket.Control(func(fd uintptr) { // it fails only if the socket is closed
		if now, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			info = *now
		}
	})
	return info
}

// Sockaddr returns an address in the form that bind and connect take.
func Sockaddr(a netip.AddrPort) unix.Sockaddr {
	ip, port := a.Addr(), int(a.Port())
	if ip.Is4() {
		return &unix.SockaddrInet4{Addr: ip.As4(), Port: port}
	}
	return &unix.SockaddrInet6{Addr: ip.As16(), Port: port, ZoneId: uint32(interfaceIndex(ip.Zone()))}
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
