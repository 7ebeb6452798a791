package health

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/takeover/hostnet"
)

// This file opens connections to servers. It does not call net.Dialer.Dial, whose timeout begins before the SYN is sent, and which
// discards a completed handshake if the daemon wakes up after the deadline. Of a net.Dialer, it uses only Control and Timeout.

// errConntrackFull is wrapped by the timeout of a handshake whose SYN may never have left this host.
var errConntrackFull = errors.New("this host's conntrack table is full")

// dial connects to a server, which has d.Timeout to answer the SYN. It also returns when the SYN was sent.
func dial(ctx context.Context, d net.Dialer, addr netip.AddrPort) (conn *net.TCPConn, sentAt time.Time, err error) {
	a, err := sendSYN(d, addr)
	if err != nil {
		return nil, time.Now(), err
	}
	conn, err = a.finish(ctx, d.Timeout)
	return conn, a.sentAt, err
}

// dialTwice is like dial, but opens a second connection if the first is still unanswered after two thirds of d.Timeout. The kernel
// would repeat a lost SYN only after a second, so a single packet would decide the check. The first attempt continues meanwhile,
// because the server may merely be distant. The second attempt gets its third of the time however late it begins, because a paused
// virtual machine may have lost the first reply.
func dialTwice(ctx context.Context, d net.Dialer, addr netip.AddrPort) (conn *net.TCPConn, sentAt time.Time, err error) {
	first, err := sendSYN(d, addr)
	if err != nil {
		return nil, time.Now(), err
	}
	headStart := d.Timeout * 2 / 3
	if first.await(ctx, headStart) || ctx.Err() != nil {
		conn, err = first.finish(ctx, 0)
		return conn, first.sentAt, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var second *net.TCPConn
	var resentAt time.Time
	retried := make(chan struct{})
	go func() {
		defer close(retried)
		second, resentAt, _ = dial(ctx, net.Dialer{Control: d.Control, Timeout: d.Timeout - headStart}, addr)
		if second != nil {
			cancel()
		}
	}()
	if conn, err = first.finish(ctx, d.Timeout); !errors.Is(err, os.ErrDeadlineExceeded) {
		cancel()
	}
	<-retried
	if second == nil {
		return conn, first.sentAt, err
	}
	_ = closeIfAny(conn)
	return second, resentAt.Add(-headStart), nil
}

// attempt is a socket that has sent its SYN.
type attempt struct {
	to               netip.AddrPort
	file             *os.File
	raw              syscall.RawConn
	openedAt, sentAt time.Time // before and after the SYN was sent
}

// sendSYN begins a TCP handshake. The caller must call finish.
func sendSYN(d net.Dialer, addr netip.AddrPort) (*attempt, error) {
	ip := addr.Addr().Unmap()
	a := &attempt{to: netip.AddrPortFrom(ip, addr.Port()), openedAt: time.Now()}
	network, family := "tcp6", unix.AF_INET6
	if ip.Is4() {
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
		err = os.NewSyscallError("connect", unix.Connect(fd, sockaddr(a.to)))
	}
	if err != nil && !errors.Is(err, unix.EINPROGRESS) {
		_ = a.file.Close()
		return nil, a.failure(err)
	}
	a.sentAt = time.Now()
	return a, nil
}

// await waits until the handshake has ended, its SYN is older than limit, or ctx ends. The socket's state alone decides the result.
func (a *attempt) await(ctx context.Context, limit time.Duration) (hasEnded bool) {
	isOver := func(uintptr) bool { return tcpInfo(a.raw).State != unix.BPF_TCP_SYN_SENT }
	defer limitWait(ctx, a.file, a.sentAt.Add(limit))()
	return a.raw.Write(isOver) == nil || isOver(0)
}

// finish awaits the end of the handshake, and returns the connection.
func (a *attempt) finish(ctx context.Context, limit time.Duration) (*net.TCPConn, error) {
	defer a.file.Close()
	if !a.await(ctx, limit) {
		if hostnet.ConntrackOverflowedSince(a.openedAt) {
			return nil, fmt.Errorf("%w: %w", a.failure(os.ErrDeadlineExceeded), errConntrackFull)
		}
		return nil, a.failure(cmp.Or(ctx.Err(), os.ErrDeadlineExceeded))
	}
	// A SYN counts as one byte. The handshake has passed even if the server has reset the connection since.
	if isAccepted := tcpInfo(a.raw).Bytes_acked > 0; !isAccepted {
		return nil, a.failure(os.NewSyscallError("connect", a.socketError()))
	}
	conn, err := net.FileConn(a.file)
	if err != nil {
		return nil, a.failure(err)
	}
	return conn.(*net.TCPConn), nil
}

// socketError returns the reason why the kernel has ended the handshake.
func (a *attempt) socketError() error {
	errno, err := unix.GetsockoptInt(int(a.file.Fd()), unix.SOL_SOCKET, unix.SO_ERROR)
	return cmp.Or(err, error(unix.Errno(errno)))
}

// failure returns an error in the form that package net uses, which isOfConnect recognizes.
func (a *attempt) failure(cause error) error {
	return &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(a.to), Err: cause}
}

func sockaddr(addr netip.AddrPort) unix.Sockaddr {
	if addr.Addr().Is4() {
		return &unix.SockaddrInet4{Addr: addr.Addr().As4(), Port: int(addr.Port())}
	}
	return &unix.SockaddrInet6{Addr: addr.Addr().As16(), Port: int(addr.Port())}
}
