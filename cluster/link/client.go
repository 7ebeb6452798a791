package link

import (
	"cmp"
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	"sttcp/takeover/rawio"
)

const (
	maxQueue = 4096 // number of messages that may wait for a slow node

	firstPause = 10 * time.Millisecond  // delay after the first failed connection; doubles with each failure
	lastPause  = 500 * time.Millisecond // longest pause
)

var (
	errNoReply  = errors.New("no reply")
	errOverflow = errors.New("too many messages are waiting for the node")
)

// Sender is the sending end of one stream. The next stream to the same node has another Sender.
type Sender[Message any] struct {
	Node string // name of the receiving node

	queue chan *Message
	ctx   context.Context // canceled when the stream ends
	fail  context.CancelCauseFunc
}

// Send queues a message, which must not be modified afterwards. It never blocks: if the queue is full, it closes the stream. After the end
// of the stream it does nothing.
func (s *Sender[Message]) Send(message *Message) {
	if s.ctx.Err() != nil {
		return
	}
	select {
	case s.queue <- message:
	default:
		s.fail(errOverflow)
	}
}

// Backlog returns the number of messages queued for the node.
func (s *Sender[Message]) Backlog() int { return len(s.queue) }

// HasEnded reports whether the stream has ended.
func (s *Sender[Message]) HasEnded() bool { return s.ctx.Err() != nil }

// remoteNode is a node to which this one opens streams.
type remoteNode struct {
	opt           Options
	node, address string
	reported      atomic.Bool // the current outage has been logged; shared by both streams, to log it once
}

// dial returns a new connection to the node. It connects when a stream is opened.
func (n *remoteNode) dial() (*grpc.ClientConn, error) {
	config := n.opt.Credentials.config(n.node)
	return grpc.NewClient("passthrough:///"+n.address, grpc.WithTransportCredentials(credentials.NewTLS(config)),
		grpc.WithDisableServiceConfig(), grpc.WithDisableRetry(), grpc.WithIdleTimeout(0), grpc.WithNoProxy(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxMessage)), grpc.WithContextDialer(dialWithKeepAlives))
}

// dialWithKeepAlives connects with TCP keep-alives. Without them, a node that has nothing to send never learns that the other
// one has closed the stream during an outage.
func dialWithKeepAlives(ctx context.Context, address string) (net.Conn, error) {
	const every = 5 * time.Second
	dialer := net.Dialer{KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: every, Interval: every}, Control: AvoidTemporarySource}
	conn, err := dialer.DialContext(ctx, "tcp", address)
	return withRawCalls(conn), err
}

// withRawCalls makes a TCP connection bypass Go's scheduler. Each masked response waits for a message and its confirmation, and each
// ordinary system call would wake the runtime's monitor thread.
func withRawCalls(conn net.Conn) net.Conn {
	if tcp, isTCP := conn.(*net.TCPConn); isTCP {
		return rawio.NewConn(tcp)
	}
	return conn
}

// AvoidTemporarySource is a net.Dialer's Control. It makes an IPv6 socket prefer a stable source address (RFC 5014). A temporary
// address (RFC 8981) expires after some days, and the other nodes would then lose this node.
func AvoidTemporarySource(network, _ string, c syscall.RawConn) error {
	const preferPublic = 2 // IPV6_PREFER_SRC_PUBLIC
	if !strings.HasSuffix(network, "6") {
		return nil
	}
	return c.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.SOL_IPV6, unix.IPV6_ADDR_PREFERENCES, preferPublic) // a sandbox may lack the option
	})
}

// clientStream describes the caller's side of a stream, on which it sends messages of type Out and receives those of type In.
type clientStream[Out, In any] struct {
	open           func(LinkClient, context.Context, ...grpc.CallOption) (grpc.BidiStreamingClient[Out, In], error)
	opened, closed func(*Sender[Out])
	received       func(*In)
}

// keepOpen runs the stream and reconnects with backoff until ctx ends. It logs an outage that lasts longer than
// Options.Timeout.
func (s clientStream[Out, In]) keepOpen(ctx context.Context, to *remoteNode) {
	pause, failingSince := firstPause, time.Now()
	for ctx.Err() == nil {
		began := time.Now()
		err := s.run(ctx, to)
		if hasWorked := time.Since(began) > 2*to.opt.Timeout; hasWorked { // a failed attempt to connect ends much sooner
			pause = firstPause
			failingSince = time.Now()
			to.reported.Store(false)
		}
		isOutage := ctx.Err() == nil && time.Since(failingSince) > to.opt.Timeout
		if isOutage && !to.reported.Swap(true) {
			to.opt.Log.Warn("node unreachable", "node", to.node, "address", to.address, "error", err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
		pause = min(2*pause, lastPause)
	}
}

// run opens the stream on a new connection and carries its messages. It returns why the stream ended.
func (s clientStream[Out, In]) run(ctx context.Context, to *remoteNode) error {
	conn, err := to.dial()
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	var receiving sync.WaitGroup
	defer receiving.Wait()
	ctx, fail := context.WithCancelCause(metadata.AppendToOutgoingContext(ctx, nodeHeader, to.opt.Self))
	defer fail(nil)

	timeout := time.AfterFunc(to.opt.Timeout, func() { fail(errNoReply) })
	call, err := s.openAndAwaitHeader(ctx, conn)
	timeout.Stop()
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	receiving.Go(func() { fail(s.receive(call)) })

	sender := &Sender[Out]{Node: to.node, queue: make(chan *Out, maxQueue), ctx: ctx, fail: fail}
	s.opened(sender)
	defer s.closed(sender)
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case message := <-sender.queue:
			if err := call.Send(message); err != nil {
				return cmp.Or(context.Cause(ctx), err)
			}
		}
	}
}

// openAndAwaitHeader opens the stream and returns when the node has accepted or refused it.
func (s clientStream[Out, In]) openAndAwaitHeader(ctx context.Context, conn *grpc.ClientConn) (grpc.BidiStreamingClient[Out, In], error) {
	call, err := s.open(NewLinkClient(conn), ctx)
	if err != nil {
		return nil, err
	}
	header, err := call.Header()
	if isRefused := err == nil && header == nil; isRefused {
		_, err = call.Recv() // returns the reason
	}
	return call, err
}

// receive passes on the node's messages and returns why the stream ended.
func (s clientStream[Out, In]) receive(call grpc.BidiStreamingClient[Out, In]) error {
	for {
		message, err := call.Recv()
		if err != nil {
			return err
		}
		s.received(message)
	}
}
