package health

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"sttcp/takeover/handshake"
	"sttcp/takeover/hostnet"
)

// errConntrackFull is wrapped by the timeout of a handshake whose SYN may never have left this host.
var errConntrackFull = errors.New("this host's conntrack table is full")

// dial connects to a server, which has d.Timeout to answer the SYN. It also returns when the SYN was sent.
func dial(ctx context.Context, d net.Dialer, addr netip.AddrPort) (conn *net.TCPConn, sentAt time.Time, err error) {
	a, err := handshake.Begin(d, addr)
	if err != nil {
		return nil, time.Now(), err
	}
	conn, err = finish(ctx, a, d.Timeout)
	return conn, a.SentAt, err
}

// dialTwice is like dial, but opens a second connection if the first is still unanswered after two thirds of d.Timeout. The kernel
// would repeat a lost SYN only after a second, so a single packet would decide the check. The first attempt continues meanwhile,
// because the server may merely be distant. The second attempt gets its third of the time however late it begins, because a paused
// virtual machine may have lost the first reply.
func dialTwice(ctx context.Context, d net.Dialer, addr netip.AddrPort) (conn *net.TCPConn, sentAt time.Time, err error) {
	first, err := handshake.Begin(d, addr)
	if err != nil {
		return nil, time.Now(), err
	}
	headStart := d.Timeout * 2 / 3
	if first.Await(ctx, headStart) || ctx.Err() != nil {
		conn, err = finish(ctx, first, 0)
		return conn, first.SentAt, err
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
	if conn, err = finish(ctx, first, d.Timeout); !errors.Is(err, os.ErrDeadlineExceeded) {
		cancel()
	}
	<-retried
	if second == nil {
		return conn, first.SentAt, err
	}
	_ = closeIfAny(conn)
	return second, resentAt.Add(-headStart), nil
}

// finish is handshake.Attempt.Finish, but marks a timeout for which this host may be to blame.
func finish(ctx context.Context, a *handshake.Attempt, limit time.Duration) (*net.TCPConn, error) {
	conn, err := a.Finish(ctx, limit)
	if errors.Is(err, os.ErrDeadlineExceeded) && hostnet.ConntrackOverflowedSince(a.OpenedAt) {
		return nil, fmt.Errorf("%w: %w", err, errConntrackFull)
	}
	return conn, err
}
