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
	now        func() time.Time

	warnedAt  atomic.Pointer[time.Time]
	idlePorts unusedPassivePorts
	issuers   sync.Map // see ticketIssuer

	probesMu sync.Mutex
	probes   map[uint16]*greetingProbe // the latest probe of each server
}

// New returns the handler of a service. keys is nil if the service has no tls.
func New(service Service, keys *keys.TLS, options configs.TLSOptions) *Handler {
	h := &Handler{service: service, keys: keys, now: time.Now, probes: map[uint16]*greetingProbe{}}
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

// ClosingReply returns the reply that the worker sends to a plaintext client before it closes the connection, or "" for a reset.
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

// encryptsForServers reports whether the gateway uses TLS to the servers wherever the client uses it, so that they can enforce
// their own TLS policy.
func (h *Handler) encryptsForServers() bool { return h.keys != nil && h.keys.ServerCAs != nil }

// warnEvery is the minimum time between two warnings for a service, because clients can trigger them at will.
const warnEvery = 10 * time.Second

func (h *Handler) warn(message string, attributes ...any) {
	now := time.Now()
	if last := h.warnedAt.Load(); (last == nil || now.Sub(*last) > warnEvery) && h.warnedAt.CompareAndSwap(last, &now) {
		h.service.Log().Warn(message, attributes...)
	}
}
