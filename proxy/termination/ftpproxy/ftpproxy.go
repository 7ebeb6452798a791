// Package ftpproxy is the Handler for FTP (RFC 959) and FTPS (RFC 4217). It is the client's FTP server, and a passive client of
// each real server. It has three rules:
//
//   - One server executes a read. If that server fails, another server repeats the read, and must send the same bytes as the
//     client has got so far. So listings, times and the texts of replies may differ between the servers.
//   - All servers execute a write, in one order. The client gets the confirmation when each server has given it too, or is stale.
//   - A server gets the session's login and settings when the session first needs it, and again after it has returned.
//
// Package mirror makes the decisions, package wire parses, and this package has the sockets. See docs/design/ftp.md.
package ftpproxy

import (
	"context"
	"crypto/tls"
	"sync"
	"sync/atomic"
	"time"

	"sttcp/configs"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/keys"
	"sttcp/proxy/termination/tlsproxy"
	"sttcp/proxy/types/conn"
)

// Handler serves the clients of one service. Its methods may be called concurrently.
type Handler struct {
	service    Service
	keys       *keys.TLS   // nil without tls
	forClients *tls.Config // nil without tls
	isImplicit bool        // clients begin with a TLS handshake

	warnedAt  atomic.Pointer[time.Time]
	idlePorts unusedPassivePorts

	probesMu sync.Mutex
	probes   map[uint16]*greetingProbe // the latest probe of each server
}

// New returns the handler of a service. keys is nil if the service has no tls.
func New(service Service, keys *keys.TLS, options configs.TLSOptions) *Handler {
	h := &Handler{service: service, keys: keys, probes: map[uint16]*greetingProbe{}}
	if keys != nil {
		h.forClients = tlsproxy.ForClients(keys, options)
		h.isImplicit = !options.StartTLS
	}
	return h
}

// Serve implements termination.Handler.
func (h *Handler) Serve(ctx context.Context, client termination.Client) termination.CloseReason {
	s := newSession(ctx, h, client)
	defer s.close()
	end := s.run()
	if ctx.Err() != nil {
		return termination.CloseReason{Reason: conn.EndKilled}
	}
	return end
}

// ClosingReply returns what the worker tells a client without TLS before it ends the connection, or "" for a reset.
func (h *Handler) ClosingReply(why conn.EndReason) string {
	if h.isImplicit {
		return ""
	}
	return closingReplies[why]
}

var closingReplies = map[conn.EndReason]string{
	conn.EndWorkerFull:   "421 Too many connections; try again later.\r\n",
	conn.EndCrowdedOut:   "421 Too many logins at once; try again later.\r\n",
	conn.EndLoginTimeout: "421 Login timeout.\r\n",
}

// isMirrored reports whether all servers execute each write.
func (h *Handler) isMirrored() bool { return h.service.Legs() > 1 }

// encryptsForServers reports whether the servers get TLS wherever a client uses it, and so can apply their own rules about it.
func (h *Handler) encryptsForServers() bool { return h.keys != nil && h.keys.ServerCAs != nil }
