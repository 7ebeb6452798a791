package tlsfront

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/pires/go-proxyproto"

	"sttcp/configs"
	"sttcp/proxy/front"
)

// connectTimeout limits the time in which a stand-in gets its PROXY header, connects, and completes the handshake.
const connectTimeout = 10 * time.Second

// ServeStandIn encrypts a leg of the data plane for the server with an ID, and closes the leg. The server gets no byte of it
// before its certificate is verified. Any failure resets the leg, so the data plane treats it as a failure of the server.
func (h *Handler) ServeStandIn(ctx context.Context, leg *net.TCPConn, server uint16) {
	resetOnClose(leg)
	outer, ends, err := h.connect(ctx, leg, server)
	if err != nil {
		front.Reset(leg)
		h.service.Log().Debug("stand-in not connected", "server_id", server, "err", err) // the health checks report a lasting failure
		return
	}
	outer.onEnd = func(how ending, length int64) { ends.noteServer(outer, how, length) }
	outer.endAfter = ends.forServer
	if failed := h.relay(ctx, outer, newSocket(leg, h.patience)); failed != nil && failed.at != outer {
		ends.dropServer(outer)
	}
}

// connect opens the connection to a server for the caller that a leg names.
func (h *Handler) connect(ctx context.Context, leg *net.TCPConn, server uint16) (*encrypted, *endings, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { front.Reset(leg) })()
	caller, err := readCaller(leg)
	if err != nil {
		return nil, nil, fmt.Errorf("read the PROXY header: %w", err)
	}
	c, err := h.callOf(ctx, caller)
	if err != nil {
		return nil, nil, fmt.Errorf("find the client's hello: %w", err)
	}
	conn, err := h.service.DialServer(ctx, caller, server)
	if err != nil {
		return nil, nil, fmt.Errorf("connect: %w", err)
	}
	resetOnClose(conn)
	outer, err := handshake(ctx, newSocket(conn, h.patience), nil, tls.Client, h.configFor(server, c.hello))
	if err != nil {
		front.Reset(conn)
		return nil, nil, fmt.Errorf("shake hands: %w", err)
	}
	if c.hello.Protocol == configs.HTTP2 && outer.conn.ConnectionState().NegotiatedProtocol != configs.HTTP2 {
		front.Reset(conn)
		h.warnOfHTTP2.Do(func() { h.service.Log().Warn(errNoHTTP2.Error(), "server", front.ServerName(h.service, server)) })
		return nil, nil, errNoHTTP2
	}
	return outer, c.endings, nil
}

// errNoHTTP2 is an error because a server assumes HTTP/1 unless it has agreed (RFC 9113, 3.2). Other protocols need no agreement.
var errNoHTTP2 = errors.New("the client speaks HTTP/2, but the server does not; remove h2 from tls.alpn")

// callOf returns the call of a caller. The client of another worker has no endings here.
func (h *Handler) callOf(ctx context.Context, caller front.Caller) (*call, error) {
	if c, isOurClient := h.calls.Load(caller); isOurClient {
		return c.(*call), nil
	}
	hello, err := h.service.AskForHello(ctx, caller)
	return &call{hello: hello, endings: newEndings()}, err
}

// sessionsPerServer is the number of names for which a server's session is kept.
const sessionsPerServer = 64

// configFor returns the configuration for a connection to a server. Each server has its own sessions, because all have the same names.
func (h *Handler) configFor(server uint16, hello front.Hello) *tls.Config {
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

// readCaller reads a PROXY header of version 2, and no byte after it (HAProxy's proxy-protocol.txt, 2.2).
func readCaller(r io.Reader) (front.Caller, error) {
	const fixed, longest = 16, 16 + 36 // the fixed part ends with the length of the rest; the data plane sends only addresses
	raw := make([]byte, longest)
	if _, err := io.ReadFull(r, raw[:fixed]); err != nil {
		return front.Caller{}, err
	}
	length := fixed + int(binary.BigEndian.Uint16(raw[fixed-2:]))
	if length > longest {
		return front.Caller{}, fmt.Errorf("it claims %d bytes", length)
	}
	if _, err := io.ReadFull(r, raw[fixed:length]); err != nil {
		return front.Caller{}, err
	}
	header, err := proxyproto.Read(bufio.NewReaderSize(bytes.NewReader(raw[:length]), longest))
	if err != nil {
		return front.Caller{}, err
	}
	from, to, ok := header.TCPAddrs()
	if !ok {
		return front.Caller{}, errors.New("it has no TCP addresses")
	}
	return front.CallerAt(from, to), nil
}
