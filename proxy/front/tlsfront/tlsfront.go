// Package tlsfront ends the TLS of a service's clients, and passes the plaintext to the data plane. There it is an ordinary
// connection, with the proof, the gate and joins.
//
// If the servers speak TLS too, the data plane's legs lead to stand-ins. A stand-in encrypts one leg for its server:
//
//	client ==TLS== Serve --- plane -+- ServeStandIn ==TLS== server 1
//	                                +- ServeStandIn ==TLS== server 2
package tlsfront

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"sttcp/proxy/conn"
	"sttcp/proxy/front"
	"sttcp/proxy/front/keys"
)

// patience is how long a peer may read nothing while it is owed the last data of a connection that has broken.
const patience = 30 * time.Second

// protocols are the names that ALPN selects (RFC 7301). HTTP/2 is not among them: it interleaves streams by timing, so two
// servers need not agree. PostgreSQL's clients insist on their name if they begin with TLS.
var protocols = []string{"http/1.1", "postgresql"}

// Handler serves the clients and the stand-ins of one service. Its methods may be called concurrently.
type Handler struct {
	service    front.Service
	keys       *keys.TLS
	forClients *tls.Config
	forServers sync.Map // server's ID -> *tls.Config
	endings    sync.Map // front.Caller -> *endings, for each open connection
	patience   time.Duration
}

// New returns the handler of a service. Clients can resume their sessions as long as this handler serves them.
func New(service front.Service, keys *keys.TLS) *Handler {
	config := &tls.Config{Certificates: keys.Certificates, ClientCAs: keys.ClientCAs, ClientAuth: keys.ClientAuth}
	withALPN := config.Clone()
	withALPN.NextProtos = protocols
	// With NextProtos, crypto/tls refuses a client that offers only other names, such as imap.
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if slices.ContainsFunc(protocols, func(name string) bool { return slices.Contains(hello.SupportedProtos, name) }) {
			return withALPN, nil
		}
		return nil, nil
	}
	return &Handler{service: service, keys: keys, forClients: config, patience: patience}
}

// Serve implements front.Handler. No server hears of a client before its handshake is complete.
func (h *Handler) Serve(ctx context.Context, client front.Client) front.End {
	accepted := client.Conn()
	outer, err := handshake(ctx, newSocket(accepted, h.patience), tls.Server, h.forClients)
	if err != nil {
		return endOf(ctx, conn.EndHandshakeFailed, err)
	}
	client.Admit(nil)

	caller, ends := front.CallerOf(accepted), newEndings()
	h.endings.Store(caller, ends)
	defer h.endings.CompareAndDelete(caller, ends)
	outer.onEnd = ends.noteClient
	outer.endAfter = ends.forClient
	if h.keys.ServerCAs == nil { // a FIN is all that a server without TLS can say
		outer.endAfter = func(int64) ending { return byCloseNotify }
	}

	plane, err := h.service.Dial(ctx, caller)
	if err != nil {
		front.Reset(accepted)
		return endOf(ctx, conn.EndRefused, err)
	}
	switch failed := h.relay(ctx, outer, newSocket(plane, h.patience)); {
	case failed == nil:
		return front.End{Reason: conn.EndClosed}
	case failed.at == outer:
		return endOf(ctx, conn.EndClientReset, failed.err)
	default:
		return endOf(ctx, conn.EndServerLost, failed.err)
	}
}

func (h *Handler) relay(ctx context.Context, a, b stream) *failure {
	failed := runRelay(ctx, a, b)
	if failed != nil && errors.Is(failed.err, errPanic) {
		h.service.Log().Error("connection ended by a bug", "err", failed.err)
	}
	return failed
}

// endOf describes an end by an error. An error of a handshake can quote a client's long lists.
func endOf(ctx context.Context, reason conn.EndReason, err error) front.End {
	if ctx.Err() != nil {
		return front.End{Reason: conn.EndKilled}
	}
	return front.End{Reason: reason, Detail: fmt.Sprintf("%.200s", err)}
}
