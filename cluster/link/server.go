package link

import (
	"context"
	"fmt"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// Limits on what another node may send, in bytes.
const (
	MaxMessage = 32 << 20 // fits the decisions about the largest configuration, see TestLargestDecisions
	maxHeaders = 4 << 10
)

// window is the HTTP/2 flow-control window, in bytes. It is fixed because gRPC would otherwise tune it with a ping after nearly every small
// message, which wakes both nodes two more times.
const window = 1 << 20

// streamServer accepts the streams of other nodes.
type streamServer struct {
	UnimplementedLinkServer
	link *Link
}

func newServer(l *Link) *grpc.Server {
	config := l.opt.Credentials.config("")
	server := grpc.NewServer(
		grpc.Creds(authReportingTLS{credentials.NewTLS(config), l}),
		grpc.ConnectionTimeout(l.opt.Timeout),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: l.opt.Timeout, Timeout: l.opt.Timeout}),
		grpc.StaticStreamWindowSize(window),
		grpc.StaticConnWindowSize(window),
		grpc.MaxRecvMsgSize(MaxMessage),
		grpc.MaxHeaderListSize(maxHeaders),
		grpc.MaxConcurrentStreams(1), // each stream has a connection of its own
		grpc.WaitForHandlers(true),
	)
	RegisterLinkServer(server, streamServer{link: l})
	return server
}

// authReportingTLS tells the link's listener which callers have presented a certificate of the cluster.
type authReportingTLS struct {
	credentials.TransportCredentials
	link *Link
}

func (t authReportingTLS) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, caller, err := t.TransportCredentials.ServerHandshake(withRawCalls(raw))
	if err == nil {
		t.link.listener.Trust(raw)
	}
	return conn, caller, err
}

// Leases answers the requests of another node until its stream ends.
func (s streamServer) Leases(call Link_LeasesServer) error {
	node, err := s.admit(call.Context())
	if err != nil {
		return err
	}
	if err := call.SendHeader(nil); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(call.Context())
	defer cancel()
	requests := receive(ctx, cancel, call.Recv)
	replies := make(chan *LeaseReply, maxReplies)
	for {
		select {
		case <-ctx.Done():
			return status.FromContextError(ctx.Err()).Err()
		case request := <-requests:
			s.link.routeReplies(node, replies)
			s.link.opt.Handler.Vote(node, request)
		case reply := <-replies:
			if err := call.Send(reply); err != nil {
				return err
			}
		}
	}
}

// maxReplies is the number of replies that may wait for a slow node.
const maxReplies = 256

// routeReplies directs a node's replies to the stream on which its latest request arrived. An older stream of that node may
// still look open, but be dead.
func (l *Link) routeReplies(node string, to chan *LeaseReply) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.candidates[node] = to
}

// Updates handles the updates of another node until its stream ends.
func (s streamServer) Updates(call Link_UpdatesServer) error {
	ctx, cancel := context.WithCancel(call.Context())
	defer cancel()
	node, err := s.admit(ctx)
	if err != nil {
		return err
	}
	if err := s.link.addReceiver(node, cancel); err != nil {
		return err
	}
	defer s.link.removeReceiver(node)
	handler := s.link.opt.Handler
	handler.ReceiverOpened(node)
	defer handler.ReceiverClosed(node)
	if err := call.SendHeader(nil); err != nil {
		return err
	}
	updates := receive(ctx, cancel, call.Recv)
	for {
		select {
		case <-ctx.Done():
			return status.FromContextError(ctx.Err()).Err()
		case update := <-updates:
			if err := handler.HandleUpdate(node, update); err != nil {
				s.link.opt.Log.Error("invalid message from another node", "node", node, "error", err)
				return status.Error(codes.InvalidArgument, err.Error())
			}
		}
	}
}

// receive passes a stream's messages to a channel until the stream or ctx ends, and then calls ended. It uses a goroutine
// because recv cannot be cancelled: it unblocks only when the gRPC handler returns.
func receive[Message any](ctx context.Context, ended func(), recv func() (*Message, error)) <-chan *Message {
	messages := make(chan *Message)
	go func() {
		defer ended()
		for {
			message, err := recv()
			if err != nil {
				return
			}
			select {
			case messages <- message:
			case <-ctx.Done():
				return
			}
		}
	}()
	return messages
}

// admit returns the name of the node that opened a stream, or the status with which to refuse it.
func (s streamServer) admit(ctx context.Context) (node string, err error) {
	node, err = callerName(ctx)
	if err == nil {
		err = s.link.opt.Handler.Admit(node)
	}
	if err != nil {
		return "", status.Error(codes.PermissionDenied, err.Error())
	}
	if admitted := s.link.opt.Admitted; admitted != nil {
		caller, _ := peer.FromContext(ctx)
		admitted(node, caller.Addr.(*net.TCPAddr).AddrPort().Addr().Unmap())
	}
	return node, nil
}

// callerName returns the name that the caller sent. Its certificate must be for this name.
func callerName(ctx context.Context) (string, error) {
	caller, _ := peer.FromContext(ctx)
	certificate := caller.AuthInfo.(credentials.TLSInfo).State.PeerCertificates[0] // the handshake has verified it
	names := metadata.ValueFromIncomingContext(ctx, nodeHeader)
	if len(names) != 1 || !isNamed(certificate, names[0]) {
		return "", fmt.Errorf("certificate from %v is not for the node name %q", caller.Addr, names)
	}
	return names[0], nil
}

// addReceiver registers the stream of updates from a node. If the node already has a stream, that old stream is probably
// dead. addReceiver then closes the old stream and refuses the new stream, so that the two never overlap. The node retries.
func (l *Link) addReceiver(node string, cancel context.CancelFunc) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if cancelPrev := l.receivers[node]; cancelPrev != nil {
		cancelPrev()
		return status.Errorf(codes.AlreadyExists, "node %s is already connected", node)
	}
	l.receivers[node] = cancel
	return nil
}

func (l *Link) removeReceiver(node string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.receivers, node)
}
