package health

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"sttcp/configs"
	"sttcp/proxy/protocol"
	"sttcp/proxy/support/panics"
	"sttcp/takeover/halfopen"
)

// Port checks once whether a TCP port accepts connections. The server's program does not see the connection. It returns nil if
// the port accepts within timeout, and the cause of the failure otherwise.
func Port(ctx context.Context, path Path, timeout time.Duration) error {
	_, err := check(ctx, Config{Timeout: timeout, Dialer: path.Dialer()}, path.To)
	return err
}

// Handshake checks once whether a server completes a TLS handshake that config accepts. header is the version of the PROXY
// header that the server expects first.
func Handshake(ctx context.Context, path Path, header configs.ProxyProtocol, config *tls.Config, timeout time.Duration) error {
	_, err := check(ctx, Config{Timeout: timeout, Header: header, TLS: config, Dialer: path.Dialer()}, path.To)
	return err
}

// Service runs a service's health check once, for a server with `check: true`. path leads to the server's own port, and encryption is the
// configuration for a check over TLS, or nil.
func Service(ctx context.Context, s *configs.Service, path Path, encryption *tls.Config, timeout time.Duration) error {
	cfg := configOf(s, encryption)
	cfg.Timeout = timeout
	cfg.ConnectTimeout = timeout
	cfg.Dialer = path.Dialer()
	_, err := check(ctx, cfg, checkedAddr(s, path.To))
	return err
}

// configOf returns a service's health check, without a dialer.
func configOf(s *configs.Service, encryption *tls.Config) Config {
	keys := s.Health
	cfg := Config{
		Interval: keys.Interval, Timeout: keys.Timeout, ConnectTimeout: keys.ConnectTimeout, Rise: keys.Rise, Fall: keys.Fall,
		Send: keys.Send, Expect: keys.Expect, HTTP: keys.HTTP, TLS: encryption, RequestInterval: keys.RequestInterval,
	}
	cfg.ContinuesHandshakes = s.Stateful && !cfg.ConnectsOnly()
	reachesProgram := keys.Port == 0
	if reachesProgram && !protocol.BeginsWithHeader(keys.Send) {
		cfg.Header = s.ProxyProtocol
	}
	return cfg
}

// checkedAddr returns the address that a service's health check uses for a server.
func checkedAddr(s *configs.Service, server netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(server.Addr(), cmp.Or(s.Health.Port, server.Port()))
}

var errNoAddress = errors.New("its host name has no usable address")

// check runs one check. It returns the text captured by the groups of Expect.
func check(ctx context.Context, cfg Config, addr netip.AddrPort) (captured string, err error) {
	if !addr.IsValid() {
		return "", errNoAddress
	}
	defer panics.Contain(func() { err = panics.ErrContained })
	d := cfg.Dialer
	d.Timeout = cmp.Or(cfg.ConnectTimeout, cfg.Timeout)
	if cfg.ConnectsOnly() {
		d = halfopen.Dialer(d)
	}
	connect := dial
	if cfg.repeatsSYN {
		connect = dialTwice
	}
	conn, sentAt, err := connect(ctx, d, addr)
	if err != nil {
		return "", noteInterruption(ctx, fmt.Errorf("connect: %w", err), sentAt)
	}
	defer conn.Close()
	if cfg.onConnect != nil {
		cfg.onConnect(conn)
	}
	if cfg.ConnectsOnly() {
		return "", nil
	}
	timed := newTimedConn(ctx, conn, sentAt, cfg.Timeout)
	captured, err = converse(timed, cfg)
	return captured, noteInterruption(ctx, err, timed.began)
}

// converse runs the part of a check that follows the TCP handshake.
func converse(conn net.Conn, cfg Config) (captured string, err error) {
	stream, err := sendPreamble(conn, cfg)
	if err != nil {
		return "", err
	}
	defer stream.Close() // with close_notify, which keeps errors out of the server's log
	return sendAndExpect(stream, cfg)
}

// errHandshake is wrapped by all TLS handshake errors.
var errHandshake = errors.New("TLS handshake")

// handshakeError truncates and escapes an error from package tls, which can quote every name in the server's certificate.
type handshakeError struct{ cause error }

func (e handshakeError) Error() string { return protocol.Printable(fmt.Sprintf("%.300s", e.cause)) }
func (e handshakeError) Unwrap() error { return e.cause }

// sendPreamble sends the PROXY header and begins TLS, if these are configured. It returns the stream for requests.
func sendPreamble(conn net.Conn, cfg Config) (net.Conn, error) {
	if _, err := conn.Write(protocol.OwnHeader(cfg.Header, conn)); err != nil {
		return nil, fmt.Errorf("send: %w", err)
	}
	if cfg.TLS == nil {
		return conn, nil
	}
	encrypted := tls.Client(conn, cfg.TLS)
	if err := encrypted.Handshake(); err != nil {
		return nil, fmt.Errorf("%w: %w", errHandshake, handshakeError{err})
	}
	return encrypted, nil
}
