package worker

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"sttcp/configs"
	"sttcp/proxy/dataplane/ticket"
	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/support/panics"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/types/conn"
)

// acceptPause is the delay after an error from accept(2), such as running out of file descriptors.
const acceptPause = 100 * time.Millisecond

// accept accepts connections until the listener is closed.
func (w *worker) accept(l *net.TCPListener) {
	hasFailed := false
	for {
		socket, err := l.AcceptTCP()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err == nil:
			w.dispatch(socket)
		case !hasFailed:
			w.log.Error("the worker cannot accept clients", "error", err)
			fallthrough
		default:
			time.Sleep(acceptPause)
		}
		hasFailed = err != nil
	}
}

// dispatch starts serving a connection. It does not block.
func (w *worker) dispatch(socket *net.TCPConn) {
	realClient := termination.RealClientOf(socket)
	if server, isReencryptor := ticket.ServerOf(realClient.To.Addr()); isReencryptor {
		w.running.Go(func() { w.serveReencryptor(socket, server) })
		return
	}
	i := w.serviceAt(realClient.To)
	if i < 0 { // a reload removed the service, or a local program connected to the listener's own address
		termination.Reset(socket)
		return
	}
	c := w.newClient(socket, realClient, w.services[i])
	w.running.Go(c.serve)
}

// serviceAt returns the index of the service to which a client has connected, or -1. A service at that very address comes before one at
// all addresses of the host.
func (w *worker) serviceAt(to netip.AddrPort) int {
	i := slices.IndexFunc(w.services, func(s *service) bool { return s.listensAt(to) })
	if i >= 0 || to.Addr().IsLoopback() {
		return i
	}
	wildcard := netip.IPv6Unspecified()
	if to.Addr().Is4() {
		wildcard = netip.IPv4Unspecified()
	}
	return slices.IndexFunc(w.services, func(s *service) bool { return s.listensAt(netip.AddrPortFrom(wildcard, to.Port())) })
}

func (s *service) listensAt(to netip.AddrPort) bool {
	hasPort := slices.ContainsFunc(s.Ports, func(r configs.PortRange) bool { return r.Contains(to.Port()) })
	return hasPort && slices.Contains(s.Destinations, to.Addr().WithZone(""))
}

// serveReencryptor encrypts a connection from the data plane to a server. The worker neither limits nor aborts such a connection,
// because it ends with its client's connection, which may be in another worker.
func (w *worker) serveReencryptor(socket *net.TCPConn, server uint16) {
	i := slices.IndexFunc(w.services, func(s *service) bool { return s.hasServer(server) })
	if i < 0 {
		termination.Reset(socket)
		return
	}
	s := w.services[i]
	handler, ok := s.handler.(reencryptorHandler)
	if !ok {
		termination.Reset(socket)
		return
	}
	defer socket.Close()
	defer panics.Contain(func() { termination.Reset(socket) })
	handler.ServeReencryptor(context.Background(), socket, server)
}

// newClient registers a client that is about to begin its handshake.
func (w *worker) newClient(socket *net.TCPConn, realClient conn.RealClient, s *service) *client {
	c := &client{worker: w, service: s, conn: socket, realClient: realClient, began: time.Now()}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.lastSerial++; w.clients[w.lastSerial] != nil; { // after 2^32 clients, an old client may still have the number
		w.lastSerial++
	}
	c.serial = w.lastSerial
	c.shard = s.settings().ShardOf(realClient.From, realClient.To.Addr())
	w.clients[c.serial] = c
	w.count(c, 1)
	w.pending.add(c)
	c.limit(w.limits.HandshakeTimeout, conn.EndHandshakeTimeout)
	if w.phase >= control.Phase_STOPPING {
		w.abort(c, conn.EndKilled)
	} else {
		w.makeRoomFor(c)
	}
	return c
}

func (c *client) from() clientnet.ID { return clientnet.Of(c.realClient.From.Addr()) }

// count adds 1 or -1 to the client counts. The caller holds mu.
func (w *worker) count(c *client, change int) {
	w.occupied += change
	w.held[c.from()] += change
	if w.held[c.from()] == 0 {
		delete(w.held, c.from())
	}
}

// makeRoomFor evicts a pending client if the pending client c has exceeded a limit. The evicted client may be c itself. The
// caller holds mu.
func (w *worker) makeRoomFor(c *client) {
	heldBefore, freeBefore := w.held[c.from()]-1, w.limits.MaxConnections-w.occupied+1
	switch {
	case freeBefore <= 0:
		w.outbox.addShortage(clientnet.Worker, clientnet.ID{})
		w.abort(w.pending.worst(), conn.EndWorkerFull)
	case !clientnet.MayTake(heldBefore, freeBefore):
		var heaviest clientnet.ID
		if 2*heldBefore > w.occupied {
			heaviest = c.from()
		}
		w.outbox.addShortage(clientnet.Worker, heaviest)
		w.abort(c.clientNet.oldest(), conn.EndWorkerFull)
	default:
		w.limitHandshakes()
	}
}

// limitHandshakes evicts a client if the limiter exceeds max_handshakes. The caller holds mu.
func (w *worker) limitHandshakes() {
	if w.pending.size > w.limits.MaxHandshakes {
		worst := w.pending.worst()
		w.outbox.addShortage(clientnet.Handshakes, worst.from())
		w.abort(worst, conn.EndCrowdedOut)
	}
}
