// Package link carries the messages between the nodes of a cluster: gRPC over TLS 1.3, with the schema link.proto.
//
// Each node opens two streams to every other one. Updates carries states and connections, and Leases carries requests
// for leases and their replies. Each stream has its own TCP connection, queue and goroutines. So a lease never waits
// behind a snapshot, a flow-control window or a lost segment of the other stream.
//
// A stream delivers its messages in order and without gaps. If it fails, its waiting messages are lost, and the
// link opens a new one.
//
// For an operator's command, a node opens an additional stream; see Call.
package link

//go:generate go tool protogen link.proto

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"google.golang.org/grpc"

	"sttcp/takeover/listen"
)

// nodeHeader is the header with the name of the node that opens a stream.
const nodeHeader = "node"

// Handler receives the events and messages of a Link. The calls for one stream are sequential. Calls for different streams
// are concurrent, so a call that blocks delays only its own stream.
type Handler interface {
	// Admit returns an error if a node may not open streams to this one. The link has verified the node's name.
	Admit(node string) error

	// SenderOpened and SenderClosed are called when an outgoing stream of updates opens and ends.
	SenderOpened(sender *Sender[Update])
	SenderClosed(sender *Sender[Update])

	// ReceiverOpened and ReceiverClosed are called when an incoming stream of updates opens and ends. There is at most one
	// such stream from each node.
	ReceiverOpened(node string)
	ReceiverClosed(node string)
	// HandleUpdate handles an update from a node. An error closes the stream.
	HandleUpdate(node string, update *Update) error

	// Vote handles a request for a lease. The handler replies with Link.ReplyTo, immediately or later.
	Vote(node string, request *LeaseRequest)
	// HandleReply handles another node's reply to RequestLease.
	HandleReply(node string, reply *LeaseReply)

	// Accept returns the Responder for another node's Call, or an error to refuse the call.
	Accept(node string) (Responder, error)
}

// Options are the parameters of a Link.
type Options struct {
	Self        string // name of this node
	Credentials *Credentials
	// Timeout limits the opening of a stream. A node closes an incoming stream if the caller's host is silent for
	// twice this time.
	Timeout time.Duration
	Handler Handler
	// Admitted may be nil. It gets the source address of each stream that Handler.Admit has accepted.
	Admitted func(node string, from netip.Addr)
	Log      *slog.Logger
}

// Link manages the streams between this node and all others. Its methods may be called concurrently. Only Call and Close block, and no
// method calls the Handler.
type Link struct {
	opt      Options
	server   *grpc.Server
	listener *listen.Listener // set by Serve
	ctx      context.Context  // canceled by Close
	cancel   context.CancelFunc
	running  sync.WaitGroup

	mu         sync.Mutex                     // guards the fields below
	peers      map[string]context.CancelFunc  // closes the streams to a node
	receivers  map[string]context.CancelFunc  // closes the stream of updates from a node
	voters     map[*Sender[LeaseRequest]]bool // the open streams to voters
	candidates map[string]chan *LeaseReply    // see routeReplies
}

// New returns a link without streams. The caller must call Close.
func New(opt Options) *Link {
	l := &Link{
		opt:        opt,
		peers:      map[string]context.CancelFunc{},
		receivers:  map[string]context.CancelFunc{},
		voters:     map[*Sender[LeaseRequest]]bool{},
		candidates: map[string]chan *LeaseReply{},
	}
	l.server = newServer(l)
	l.ctx, l.cancel = context.WithCancel(context.Background())
	return l
}

// Serve accepts the streams of other nodes in the background. Close closes the listener.
func (l *Link) Serve(listener *listen.Listener) {
	l.listener = listener
	l.running.Go(func() { _ = l.server.Serve(listener) }) // returns when Close stops the server
}

// Connect keeps both streams to a node open, until Disconnect or Close. address is the node's cluster.link, as
// host:port. The node must not be connected already.
func (l *Link) Connect(node, address string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithCancel(l.ctx)
	l.peers[node] = cancel
	to := &remoteNode{opt: l.opt, node: node, address: address}
	l.running.Go(func() { l.updates().keepOpen(ctx, to) })
	l.running.Go(func() { l.leases(node).keepOpen(ctx, to) })
}

func (l *Link) updates() clientStream[Update, Nothing] {
	return clientStream[Update, Nothing]{
		open:     LinkClient.Updates,
		opened:   l.opt.Handler.SenderOpened,
		closed:   l.opt.Handler.SenderClosed,
		received: func(*Nothing) {},
	}
}

func (l *Link) leases(node string) clientStream[LeaseRequest, LeaseReply] {
	return clientStream[LeaseRequest, LeaseReply]{
		open: LinkClient.Leases,
		opened: func(voter *Sender[LeaseRequest]) {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.voters[voter] = true
		},
		closed: func(voter *Sender[LeaseRequest]) {
			l.mu.Lock()
			defer l.mu.Unlock()
			delete(l.voters, voter)
		},
		received: func(reply *LeaseReply) { l.opt.Handler.HandleReply(node, reply) },
	}
}

// Disconnect closes the streams to a node, and the stream of updates from it.
func (l *Link) Disconnect(node string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if cancel := l.peers[node]; cancel != nil {
		cancel()
		delete(l.peers, node)
	}
	if cancel := l.receivers[node]; cancel != nil {
		cancel()
	}
}

// RequestLease sends a request to all nodes to which a stream is open. It may be lost, so the caller must repeat it.
func (l *Link) RequestLease(request *LeaseRequest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for voter := range l.voters {
		voter.Send(request)
	}
}

// ReplyTo sends a reply to a node that has requested a lease. It may drop the reply, which is harmless because the node
// repeats its request.
func (l *Link) ReplyTo(node string, reply *LeaseReply) {
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case l.candidates[node] <- reply:
	default:
	}
}

// Close closes all streams. It returns when all calls of the Handler have returned.
func (l *Link) Close() {
	l.mu.Lock() // so that Connect starts no goroutine afterwards
	l.cancel()
	l.mu.Unlock()
	l.server.Stop()
	l.running.Wait()
}
