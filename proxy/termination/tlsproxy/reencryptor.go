package tlsproxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"sttcp/configs"
	"sttcp/proxy/protocol"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/termination"
	"sttcp/proxy/types/conn"
)

// connectTimeout limits the time for a re-encryptor to read its PROXY header, connect, and complete the handshake.
const connectTimeout = 10 * time.Second

// ServeReencryptor accepts the plaintext connection that the data plane has opened for a server (a leg), and relays it over TLS
// to the real server. It sends no payload before the server's certificate is verified, and closes the leg before it returns.
// Any failure resets the leg, which the data plane treats as a failure of the server. With tls.starttls, TLS begins only
// when the client asks for it.
func (h *Handler) ServeReencryptor(ctx context.Context, leg *net.TCPConn, server uint16) {
	resetOnClose(leg)
	outer, ends, err := h.connect(ctx, leg, server)
	if err != nil {
		termination.Reset(leg)
		h.service.Log().Debug("stand-in not connected", "server_id", server, "err", err) // the health checks report persistent failures
		return
	}
	if failed := runRelay(ctx, outer, newSocket(leg, h.timeout)); failed != nil && failed.at != outer {
		ends.dropServer(outer.transport())
	}
}

// connect opens the connection to a server for the client named in a leg's PROXY header.
func (h *Handler) connect(ctx context.Context, leg *net.TCPConn, server uint16) (stream, *closeTracker, error) {
	opening, cancel := wait.WithRunningTimeout(ctx, connectTimeout)
	defer cancel()
	defer context.AfterFunc(opening, func() { termination.Reset(leg) })()
	realClient, err := readRealClient(leg)
	if err != nil {
		return nil, nil, fmt.Errorf("read the PROXY header: %w", err)
	}
	c, err := h.callOf(opening, realClient)
	if err != nil {
		return nil, nil, fmt.Errorf("find the client's hello: %w", err)
	}
	c.announceLeg(connectingLeg{server, opening.Done()})
	conn, err := h.service.DialServer(opening, c.realClient, server)
	if err != nil {
		return nil, nil, fmt.Errorf("connect: %w", err)
	}
	resetOnClose(conn)
	plain := newSocket(conn, h.timeout)
	if h.options.StartTLS {
		return &serverStartTLS{startTLSStream: h.newStarter(plain), ctx: ctx, handler: h, clientInfo: c, server: server}, c.closeTracker, nil
	}
	outer, err := handshake(opening, plain, nil, tls.Client, h.configFor(server, c.hello))
	if err != nil {
		termination.Reset(conn)
		return nil, nil, fmt.Errorf("TLS handshake: %w", err)
	}
	if c.hello.Protocol == configs.HTTP2 && outer.conn.ConnectionState().NegotiatedProtocol != configs.HTTP2 {
		termination.Reset(conn)
		h.warnOfHTTP2.Do(func() { h.service.Log().Warn(errNoHTTP2.Error(), "server", termination.ServerName(h.service, server)) })
		return nil, nil, errNoHTTP2
	}
	c.closeTracker.watchServer(outer)
	return outer, c.closeTracker, nil
}

// errNoHTTP2 means that a server did not accept h2 in ALPN, and so expects HTTP/1 (RFC 9113, 3.2). Other protocols work without the
// server's confirmation.
var errNoHTTP2 = errors.New("the client speaks HTTP/2, but the server does not; remove h2 from tls.alpn")

// callOf finds the client that a leg's PROXY header names. If another worker serves that client, callOf fetches its hello,
// but cannot learn how the client ends its stream.
func (h *Handler) callOf(ctx context.Context, realClient conn.RealClient) (*clientInfo, error) {
	if c, isOurClient := h.calls.Load(realClient); isOurClient {
		return c.(*clientInfo), nil
	}
	hello, err := h.service.AskForHello(ctx, realClient)
	if hello.Arrival.IsValid() {
		realClient = conn.RealClient{From: realClient.From, To: hello.Arrival, Announced: realClient.To}
	}
	return &clientInfo{realClient: realClient, hello: hello, closeTracker: newCloseTracker(), isElsewhere: true}, err
}

// sessionsPerServer is the number of SNI names for which a TLS session is cached per server.
const sessionsPerServer = 64

// configFor returns the TLS configuration for a connection to a server. Each server needs its own session cache, because the
// cache is keyed by the SNI name, which is the same for all servers.
func (h *Handler) configFor(server uint16, hello termination.ClientHello) *tls.Config {
	sessions, ok := h.sessions.Load(server)
	if !ok {
		sessions, _ = h.sessions.LoadOrStore(server, tls.NewLRUClientSessionCache(sessionsPerServer))
	}
	config := h.keys.ForServers(hello.ServerName)
	config.ClientSessionCache = sessions.(tls.ClientSessionCache)
	if hello.Protocol != "" {
		config.NextProtos = []string{hello.Protocol}
	}
	return config
}

// readRealClient reads the PROXY header of a leg.
func readRealClient(r io.Reader) (conn.RealClient, error) {
	from, to, err := protocol.ReadHeader(r)
	if err == nil && !from.IsValid() {
		err = errors.New("it has no TCP addresses")
	}
	return conn.RealClient{From: from, To: to}, err
}
