package health

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/takeover/hostnet"
)

// unansweredSYNError is the timeout of a handshake for which the kernel confirms that the server did not answer in time. Any
// other timeout can also mean that this daemon was starved of CPU time and missed the answer.
type unansweredSYNError struct{ error }

func (e unansweredSYNError) Unwrap() error { return e.error }

func isSYNUnanswered(err error) bool {
	_, isUnanswered := errors.AsType[unansweredSYNError](err)
	return isUnanswered
}

// errConntrackFull is wrapped by the timeout of a handshake whose SYN may never have left this host.
var errConntrackFull = errors.New("this host's conntrack table is full")

// dial connects within d.Timeout. It returns an unansweredSYNError if the socket is still waiting for the SYN-ACK and the SYN
// was sent at least half the timeout ago. A more recent SYN means that the daemon stalled before sending it.
func dial(ctx context.Context, d net.Dialer, addr netip.AddrPort) (net.Conn, error) {
	socket := socketCopy{fd: -1} // package net closes its descriptor on a timeout
	defer socket.close()
	prepare := d.Control
	d.Control = func(network, address string, raw syscall.RawConn) error {
		if prepare != nil {
			if err := prepare(network, address, raw); err != nil {
				return err
			}
		}
		return raw.Control(socket.open)
	}
	conn, err := d.DialContext(ctx, "tcp", addr.String())
	switch {
	case err == nil || !socket.awaitsSYNACK():
	case hostnet.ConntrackOverflowedSince(socket.openedAt):
		return nil, fmt.Errorf("%w: %w", err, errConntrackFull)
	case time.Since(socket.openedAt) >= d.Timeout/2:
		return nil, unansweredSYNError{err}
	}
	return conn, err
}

// dialTwice is like dial, but opens a second connection if the first is still unanswered after two thirds of d.Timeout. The kernel
// would repeat a lost SYN only after a second, so a single packet would decide the check. The first attempt continues meanwhile,
// because the server may merely be distant.
func dialTwice(ctx context.Context, d net.Dialer, addr netip.AddrPort) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	retried := make(chan net.Conn, 1)
	retry := time.AfterFunc(d.Timeout*2/3, func() {
		conn, err := d.DialContext(ctx, "tcp", addr.String())
		retried <- conn
		if err == nil {
			cancel()
		}
	})
	first, err := dial(ctx, d, addr)
	if retry.Stop() {
		return first, err
	}
	cancel()
	second := <-retried
	if second == nil {
		return first, err
	}
	if first != nil {
		_ = first.Close()
	}
	return second, nil
}

// socketCopy is a duplicate of a socket's descriptor.
type socketCopy struct {
	fd       int // -1: none
	openedAt time.Time
}

// open duplicates a descriptor. If the process has no descriptor left, the socket's state stays unknown.
func (s *socketCopy) open(original uintptr) {
	s.close()
	if fd, err := unix.FcntlInt(original, unix.F_DUPFD_CLOEXEC, 0); err == nil {
		s.fd, s.openedAt = fd, time.Now()
	}
}

func (s *socketCopy) close() {
	if s.fd >= 0 {
		unix.Close(s.fd)
		s.fd = -1
	}
}

// awaitsSYNACK reports whether the socket is known to be in the SYN-SENT state.
func (s *socketCopy) awaitsSYNACK() bool {
	info, err := unix.GetsockoptTCPInfo(s.fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	return err == nil && info.State == unix.BPF_TCP_SYN_SENT
}
