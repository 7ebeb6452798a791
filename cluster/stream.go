package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// Each node opens a stream to every other one and sends messages on it. The other node uses its own stream to
// reply. A message consists of one of these bytes and its content:
const (
	messageStates      = 's' // this node's state for each virtual IP, see Member.states
	messageChanges     = 'c' // changed connections, see Gateway.Changes
	messageSnapshotEnd = 'w' // all connections have been sent
	messageHandover    = 'h' // see handoverMessage
	messageLease       = 'b' // see leaseMessage
)

const (
	callMethod = "/sttcp.Cluster/Tell"
	nodeHeader = "node" // name of the node that opens the stream
	maxMessage = 1 << 20
	// maxQueue is the number of messages that may wait for a slow node. If there are more, the
	// stream is closed. The next stream begins with a snapshot of all connections.
	maxQueue = 4096

	firstPause = 10 * time.Millisecond  // pause after the first failed connection; each further pause is twice as long
	lastPause  = 500 * time.Millisecond // longest pause
)

// dialTimeout limits the opening of a stream. The timing of a slow network permits more than two seconds.
func (m *Member) dialTimeout() time.Duration { return max(2*time.Second, m.cfg.Cluster.Timing.Lease) }

// codec sends byte slices unchanged (encoding.CodecV2).
type codec struct{}

func (codec) Name() string { return "bytes" }

func (codec) Marshal(v any) (mem.BufferSlice, error) {
	return mem.BufferSlice{mem.SliceBuffer(v.([]byte))}, nil
}

func (codec) Unmarshal(b mem.BufferSlice, v any) error {
	*v.(*[]byte) = b.Materialize()
	return nil
}

// sender is the sending end of the stream to a node.
type sender struct {
	node          string
	gateway       bool        // the node is a gateway, so it gets this gateway's connections
	queue         chan []byte // closed when it overflows
	needsSnapshot bool        // sendUpdates must send the node all states and, if it is a gateway, all connections
}

// send queues a message. If the queue is full, it closes the stream.
func (t *sender) send(kind byte, content []byte) {
	if t.queue == nil {
		return
	}
	select {
	case t.queue <- append([]byte{kind}, content...):
	default:
		close(t.queue)
		t.queue = nil
	}
}

// sendJSON encodes a message and sends it to one node, or to all nodes if node is "".
func (m *Member) sendJSON(node string, kind byte, message any) {
	content, err := json.Marshal(message)
	if err != nil {
		panic(err) // cannot fail
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for t := range m.senders {
		if node == "" || t.node == node {
			t.send(kind, content)
		}
	}
}

// keepSending keeps a stream to a node open until ctx ends.
func (m *Member) keepSending(ctx context.Context, node, addr string, gateway bool) {
	pause, working, logged := firstPause, time.Now(), false
	for ctx.Err() == nil {
		began := time.Now()
		err := m.sendUntilError(ctx, node, addr, gateway)
		if time.Since(began) > 2*m.dialTimeout() { // the stream was open: an attempt to open one takes at most dialTimeout
			pause, working, logged = firstPause, time.Now(), false
		}
		if time.Since(working) > m.dialTimeout() && ctx.Err() == nil && !logged {
			m.log.Warn("node unreachable", "node", node, "address", addr, "error", err)
			logged = true
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
		pause = min(2*pause, lastPause)
	}
}

func (m *Member) sendUntilError(ctx context.Context, node, addr string, gateway bool) error {
	tls, err := m.identity.config(node)
	if err != nil {
		return err
	}
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(credentials.NewTLS(tls)),
		grpc.WithDisableServiceConfig(), grpc.WithDisableRetry(), grpc.WithIdleTimeout(0), grpc.WithNoProxy(),
		grpc.WithDefaultCallOptions(grpc.ForceCodecV2(codec{})))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	ctx, cancel := context.WithCancelCause(metadata.AppendToOutgoingContext(ctx, nodeHeader, m.cfg.Node.Name))
	defer cancel(nil)
	stop := time.AfterFunc(m.dialTimeout(), func() { cancel(errors.New("no reply")) })
	s, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, callMethod)
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	if _, err := s.Header(); err != nil { // the node sends the header when it accepts the stream
		return err
	}
	if !stop.Stop() {
		return context.Cause(ctx)
	}
	go func() { cancel(s.RecvMsg(new([]byte))) }() // returns when the stream ends
	t := &sender{node: node, gateway: gateway, queue: make(chan []byte, maxQueue), needsSnapshot: true}
	queue := t.queue
	m.addSender(t)
	defer m.removeSender(t)
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case b, ok := <-queue:
			if !ok {
				return errors.New("too many messages are waiting for the node")
			}
			if err := s.SendMsg(b); err != nil {
				return err
			}
		}
	}
}

// newServer returns the server that accepts the streams of other nodes.
func (m *Member) newServer() (*grpc.Server, error) {
	tls, err := m.identity.config("")
	if err != nil {
		return nil, err
	}
	tls.GetConfigForClient = m.identity.forClient
	s := grpc.NewServer(grpc.Creds(credentials.NewTLS(tls)), grpc.ForceServerCodecV2(codec{}), grpc.ConnectionTimeout(m.dialTimeout()), grpc.KeepaliveParams(keepalive.ServerParameters{Time: m.dialTimeout(), Timeout: m.dialTimeout()}),
		grpc.MaxRecvMsgSize(maxMessage), grpc.MaxHeaderListSize(4<<10), grpc.MaxConcurrentStreams(1))
	s.RegisterService(&grpc.ServiceDesc{ServiceName: "sttcp.Cluster", HandlerType: (*any)(nil), Streams: []grpc.StreamDesc{
		{StreamName: "Tell", ClientStreams: true, ServerStreams: true, Handler: func(_ any, s grpc.ServerStream) error { return m.receive(s) }},
	}}, m)
	return s, nil
}

// receive handles the messages of another node until its stream ends.
func (m *Member) receive(s grpc.ServerStream) error {
	ctx, cancel := context.WithCancel(s.Context())
	defer cancel()
	node, err := callerName(ctx)
	if err == nil {
		err = m.addIncoming(node, cancel)
	}
	if err != nil {
		return status.Error(codes.PermissionDenied, err.Error())
	}
	defer m.removeIncoming(node)
	if err := s.SendHeader(nil); err != nil {
		return err
	}
	messages := make(chan []byte)
	go func() {
		defer cancel()
		for {
			var b []byte
			if err := s.RecvMsg(&b); err != nil {
				return
			}
			select {
			case messages <- b:
			case <-ctx.Done():
				return
			}
		}
	}()
	for {
		select {
		case <-ctx.Done():
			return status.FromContextError(ctx.Err()).Err()
		case b := <-messages:
			if err := m.handleMessage(node, b); err != nil {
				m.log.Error("invalid message from another node", "node", node, "error", err)
				return status.Error(codes.InvalidArgument, err.Error())
			}
		}
	}
}

// callerName returns the name of the node that opened the stream. Its certificate must be for this name.
func callerName(ctx context.Context) (string, error) {
	p, _ := peer.FromContext(ctx)
	header, _ := metadata.FromIncomingContext(ctx)
	names := header.Get(nodeHeader)
	if len(names) != 1 || !isNamed(p.AuthInfo.(credentials.TLSInfo).State.PeerCertificates[0], names[0]) {
		return "", fmt.Errorf("certificate of %v is not for the node name %q", p.Addr, names)
	}
	return names[0], nil
}
