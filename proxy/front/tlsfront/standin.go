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

	"sttcp/proxy/front"
)

// connectTimeout limits the time in which a stand-in gets its PROXY header, connects, and completes the handshake.
const connectTimeout = 10 * time.Second

// ServeStandIn encrypts a leg of the data plane for the server with an ID, and closes the leg. The server gets no byte of it
// before its certificate is verified. Any failure resets the leg, so the data plane treats it as a failure of the server.
func (h *Handler) ServeStandIn(ctx context.Context, leg *net.TCPConn, server uint16) {
	resetOnClose(leg)
	outer, caller, err := h.connect(ctx, leg, server)
	if err != nil {
		front.Reset(leg)
		h.service.Log().Debug("stand-in not connected", "server_id", server, "err", err) // the health checks report a lasting failure
		return
	}
	ends := newEndings()
	if shared, isOurClient := h.endings.Load(caller); isOurClient {
		ends = shared.(*endings)
	}
	outer.onEnd = func(how ending, length int64) { ends.noteServer(outer, how, length) }
	outer.endAfter = ends.forServer
	if failed := h.relay(ctx, outer, newSocket(leg, h.patience)); failed != nil && failed.at != outer {
		ends.dropServer(outer)
	}
}

// connect opens the connection to a server for the caller that a leg names.
func (h *Handler) connect(ctx context.Context, leg *net.TCPConn, server uint16) (*encrypted, front.Caller, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { front.Reset(leg) })()
	caller, err := readCaller(leg)
	if err != nil {
		return nil, caller, fmt.Errorf("read the PROXY header: %w", err)
	}
	conn, err := h.service.DialServer(ctx, caller, server)
	if err != nil {
		return nil, caller, fmt.Errorf("connect: %w", err)
	}
	resetOnClose(conn)
	outer, err := handshake(ctx, newSocket(conn, h.patience), tls.Client, h.configFor(server))
	if err != nil {
		front.Reset(conn)
		return nil, caller, fmt.Errorf("shake hands: %w", err)
	}
	return outer, caller, nil
}

// configFor returns the configuration for a server. Each has its own session, because all servers have the same name.
func (h *Handler) configFor(server uint16) *tls.Config {
	config, ok := h.forServers.Load(server)
	if !ok {
		fresh := h.keys.ForServers()
		fresh.ClientSessionCache = tls.NewLRUClientSessionCache(1)
		config, _ = h.forServers.LoadOrStore(server, fresh)
	}
	return config.(*tls.Config)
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
