package worker

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"sttcp/configs"
	"sttcp/proxy/front"
	"sttcp/proxy/front/control"
	"sttcp/proxy/front/ticket"
)

// acceptPause is the time after an error of accept(2), such as a lack of file descriptors.
const acceptPause = 100 * time.Millisecond

// accept accepts connections until the listener is closed.
func (w *worker) accept(l *net.TCPListener) {
	hasFailed := false
	for {
		conn, err := l.AcceptTCP()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err == nil:
			w.dispatch(conn)
		case !hasFailed:
			w.log.Error("the worker cannot accept clients", "error", err)
			fallthrough
		default:
			time.Sleep(acceptPause)
		}
		hasFailed = err != nil
	}
}

// dispatch starts to serve a connection. It does not wait.
func (w *worker) dispatch(conn *net.TCPConn) {
	caller := front.CallerOf(conn)
	if server, isStandIn := ticket.ServerOf(caller.To.Addr()); isStandIn {
		w.running.Go(func() { w.serveStandIn(conn, server) })
		return
	}
	i := slices.IndexFunc(w.services, func(s *service) bool { return s.listensAt(caller.To) })
	if i < 0 { // a reload has removed the service, or a local program has connected to the listener's own address
		front.Reset(conn)
		return
	}
	c := w.newClient(conn, caller, w.services[i])
	w.running.Go(c.serve)
}

func (s *service) listensAt(to netip.AddrPort) bool {
	hasPort := slices.ContainsFunc(s.Ports, func(r configs.PortRange) bool { return r.Contains(to.Port()) })
	return hasPort && slices.Contains(s.Destinations, to.Addr().WithZone(""))
}

// serveStandIn serves a leg of the plane. It needs no bound and no abort, because it begins and ends with a client's
// connection. That one may belong to another worker.
func (w *worker) serveStandIn(conn *net.TCPConn, server uint16) {
	i := slices.IndexFunc(w.services, func(s *service) bool { return s.hasServer(server) })
	if i < 0 {
		front.Reset(conn)
		return
	}
	s := w.services[i]
	handler, ok := s.handler.(standInHandler)
	if !ok {
		front.Reset(conn)
		return
	}
	defer conn.Close()
	s.contain(func() { handler.ServeStandIn(context.Background(), conn, server) }, func() { front.Reset(conn) })
}

// newClient adds a pending client. If that exceeds a limit, it aborts the pending client that crowds the others most.
func (w *worker) newClient(conn *net.TCPConn, caller front.Caller, s *service) *client {
	c := &client{worker: w, service: s, conn: conn, caller: caller, began: time.Now()}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.lastSerial++; w.clients[w.lastSerial] != nil; { // after 2^32 clients, an old one may still have the number
		w.lastSerial++
	}
	c.serial = w.lastSerial
	w.clients[c.serial] = c
	w.occupied++
	w.pending.add(c)
	c.limit(w.limits.HandshakeTimeout, control.End_HANDSHAKE_TIMEOUT)
	switch {
	case w.phase >= control.Phase_STOPPING:
		w.abort(c, control.End_KILLED)
	case w.occupied > w.limits.MaxConnections:
		w.abort(w.pending.worst(), control.End_WORKER_FULL)
	case w.pending.size > w.limits.MaxHandshakes:
		w.abort(w.pending.worst(), control.End_CROWDED_OUT)
	}
	return c
}
