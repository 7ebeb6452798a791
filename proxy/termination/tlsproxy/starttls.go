package tlsproxy

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"sttcp/proxy/protocol/starttls"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/termination"
	"sttcp/proxy/types/conn"
)

// This file implements the streams of a service with tls.starttls. The STARTTLS command and its reply pass through the data
// plane like any others. The worker then performs a TLS handshake with the client, and each re-encryptor with its server. A
// server must receive a byte inside TLS if and only if the client sent it inside TLS.

var (
	errPipelined        = errors.New("plaintext follows STARTTLS") // an attacker may have inserted it (CVE-2011-0411)
	errNeedsCertificate = errors.New("tls.clients requires a certificate, but the client continued without STARTTLS")
	errNotStarted       = errors.New("STARTTLS was not completed")
	errOtherAnswer      = errors.New("the client received a different answer to STARTTLS than this server gave")
)

// startTLSStream is the state common to the client and server streams. The goroutine that reads the stream performs the handshake.
type startTLSStream struct {
	*socket
	secure atomic.Pointer[tlsStream] // nil until the handshake is complete
	// decided signals to the writer that a STARTTLS has completed or was refused. It has capacity 1 and is closed when the reader
	// ends.
	decided chan struct{}
	writing sync.Mutex // keeps the handshake from using the socket before the last plaintext write has returned

	mu         sync.Mutex // guards the recogniser
	recogniser *starttls.Recogniser
}

func (h *Handler) newStarter(plain *socket) *startTLSStream {
	return &startTLSStream{socket: plain, decided: make(chan struct{}, 1), recogniser: starttls.New(h.options.Protocol)}
}

// current returns the stream that carries the connection now.
func (s *startTLSStream) current() clientStream {
	if secure := s.secure.Load(); secure != nil {
		return secure
	}
	return s.socket
}

// readWith reads from TLS if TLS has begun, and otherwise calls readPlain, which may return no chunk.
func (s *startTLSStream) readWith(readPlain func() (*chunk, error)) (*chunk, error) {
	for s.secure.Load() == nil {
		c, err := readPlain()
		if err != nil {
			close(s.decided)
			return nil, err
		}
		if c != nil {
			return c, nil
		}
	}
	return s.current().read()
}

// follow passes data to a method of the recogniser. It returns the number of consumed bytes and the phases before and after them.
func (s *startTLSStream) follow(read func([]byte) int, data []byte) (n int, before, after starttls.Phase) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before = s.recogniser.Phase()
	n = read(data)
	return n, before, s.recogniser.Phase()
}

// progress returns the recogniser's Attempts and HasBegunWork.
func (s *startTLSStream) progress() (attempts int, hasBegunWork bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.recogniser.Attempts(), s.recogniser.HasBegunWork()
}

// awaitDecided blocks the writer until the reader has finished a STARTTLS. The timeout covers a reader that the relay no longer
// calls.
func (s *startTLSStream) awaitDecided() error {
	select {
	case _, isDecided := <-s.decided:
		if isDecided {
			return nil
		}
	case <-time.After(s.timeout):
	}
	return errNotStarted
}

func (s *startTLSStream) closeWrite() error { return s.current().closeWrite() }

func (s *startTLSStream) dismiss() error { return s.current().dismiss() }

// serveStartTLS serves a client that begins in the clear.
func (h *Handler) serveStartTLS(ctx context.Context, client termination.Client) termination.CloseReason {
	client.EndHandshake()
	c := h.newClientInfo(client, termination.ClientHello{})
	if err := h.addCall(c); err != nil {
		termination.Reset(client.Conn())
		return endOf(ctx, conn.EndHandshakeFailed, err)
	}
	defer h.calls.CompareAndDelete(c.key(), c)
	outer := &clientStartTLS{
		startTLSStream: h.newStarter(newSocket(client.Conn(), h.timeout)), ctx: ctx, client: client, clientInfo: c, config: h.forClients,
	}
	return relayClient(ctx, h.service, client, outer, protocolTraits{isFramed: h.options.IsFramed}, c.firstLeg)
}

// clientStartTLS is the stream to a client that may ask for TLS.
type clientStartTLS struct {
	*startTLSStream
	ctx        context.Context
	client     termination.Client
	clientInfo *clientInfo
	config     *tls.Config

	unfinished   []byte // the beginning of a line that the reader holds back
	endHandshake func() // nil until STARTTLS is accepted; the writer sets it while it holds writing
}

func (s *clientStartTLS) read() (*chunk, error) { return s.readWith(s.readPlain) }

func (s *clientStartTLS) readPlain() (*chunk, error) {
	c, err := s.socket.read()
	if err != nil {
		return nil, err
	}
	switch n, _, phase := s.follow(s.recogniser.ReadRequests, c.data); {
	case phase == starttls.Accepted:
		return nil, s.shakeHands(c)
	case n < len(c.data):
		return nil, errPipelined
	case s.config.ClientAuth == tls.RequireAndVerifyClientCert:
		return s.onlyIntroductions(c)
	}
	return c, nil
}

// onlyIntroductions keeps a client from evading tls.clients by never asking for TLS. It holds back an unfinished line, because
// a server may execute that line when the connection ends.
func (s *clientStartTLS) onlyIntroductions(c *chunk) (*chunk, error) {
	if _, hasBegunWork := s.progress(); hasBegunWork {
		return nil, errNeedsCertificate
	}
	s.unfinished = append(s.unfinished, c.data...)
	end := bytes.LastIndexByte(s.unfinished, '\n') + 1
	c.data = append(c.data[:0], s.unfinished[:end]...)
	s.unfinished = bytes.Clone(s.unfinished[end:])
	if end == 0 {
		c.free()
		return nil, nil
	}
	return c, nil
}

// shakeHands performs the TLS handshake. first holds the first bytes of the client's handshake.
func (s *clientStartTLS) shakeHands(first *chunk) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	defer s.endHandshake()
	w := &tlsTransport{Conn: s.tcp, socket: s.socket, client: s.client, input: first, unread: first.data}
	secure, err := w.handshake(s.ctx, tls.Server, s.config)
	if err != nil {
		return err
	}
	secure.onEnd = s.clientInfo.closeTracker.recordClient
	secure.endAfter = s.clientInfo.closeTracker.forClient
	attempts, _ := s.progress()
	s.clientInfo.acceptedAttempt.Store(uint64(attempts))
	s.secure.Store(secure)
	s.decided <- struct{}{}
	return nil
}

// write sends the servers' bytes. Bytes that follow the acceptance of STARTTLS were sent inside TLS, so they wait for the client's
// handshake.
func (s *clientStartTLS) write(c *chunk) error {
	if s.endHandshake == nil {
		if err := s.writePlain(c); err != nil || len(c.data) == 0 {
			c.free()
			return err
		}
	}
	if s.secure.Load() == nil {
		if err := s.awaitDecided(); err != nil {
			return err
		}
	}
	return s.secure.Load().write(c)
}

// writePlain sends the bytes up to the end of the reply that accepts STARTTLS, and removes them from the chunk.
func (s *clientStartTLS) writePlain(c *chunk) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	n, _, phase := s.follow(s.recogniser.ReadReplies, c.data)
	if phase == starttls.Accepted {
		s.endHandshake = s.client.BeginLateHandshake() // now, so that the timeout also covers a silent client
	}
	defer c.discard(n)
	return s.send(c.data[:n])
}

// serverStartTLS is a re-encryptor's stream to a server whose client may ask for TLS.
type serverStartTLS struct {
	*startTLSStream
	ctx        context.Context
	handler    *Handler
	clientInfo *clientInfo
	server     uint16

	hasAsked bool // the writer's latest bytes were STARTTLS
}

func (s *serverStartTLS) read() (*chunk, error) { return s.readWith(s.readPlain) }

// readPlain withholds the end of the reply that accepts STARTTLS until the handshake has succeeded, so that the reply of a
// server with a bad certificate is never forwarded.
func (s *serverStartTLS) readPlain() (*chunk, error) {
	c, err := s.socket.read()
	if err != nil {
		return nil, err
	}
	n, before, after := s.follow(s.recogniser.ReadReplies, c.data)
	if n < len(c.data) {
		return nil, errPipelined
	}
	if after == starttls.Accepted {
		if err := s.shakeHands(); err != nil {
			return nil, err
		}
	}
	if before == starttls.Asked && after != starttls.Asked {
		s.decided <- struct{}{}
	}
	return c, nil
}

// shakeHands performs the TLS handshake. The client's handshake comes later, so the server receives neither its SNI name nor
// its ALPN protocol.
func (s *serverStartTLS) shakeHands() error {
	s.writing.Lock()
	defer s.writing.Unlock()
	ctx, cancel := wait.WithRunningTimeout(s.ctx, connectTimeout)
	defer cancel()
	secure, err := handshake(ctx, s.socket, nil, tls.Client, s.handler.configFor(s.server, termination.ClientHello{}))
	if err != nil {
		s.handler.warnOfCertificate(s.server, err)
		return err
	}
	s.clientInfo.closeTracker.watchServer(secure)
	s.secure.Store(secure)
	return nil
}

// warnOfCertificate logs once for each server that its certificate was rejected. The health checks use plaintext, so they
// cannot report that.
func (h *Handler) warnOfCertificate(server uint16, err error) {
	if _, isOfCertificate := errors.AsType[*tls.CertificateVerificationError](err); !isOfCertificate {
		return
	}
	if _, hasWarned := h.distrusted.LoadOrStore(server, true); !hasWarned {
		h.service.Log().Warn("a server's certificate is refused after STARTTLS; run sttcp doctor",
			"server", termination.ServerName(h.service, server), "err", fmt.Sprintf("%.200s", err))
	}
}

// write sends the client's bytes. Bytes that follow STARTTLS can arrive before the server's answer if the server is a slow backup.
func (s *serverStartTLS) write(c *chunk) error {
	for len(c.data) > 0 {
		if s.hasAsked {
			if err := s.awaitSameAnswer(); err != nil {
				return err
			}
			s.hasAsked = false
		}
		if secure := s.secure.Load(); secure != nil {
			return secure.write(c)
		}
		if err := s.writePlain(c); err != nil {
			return err
		}
	}
	c.free()
	return nil
}

// writePlain sends the bytes up to the end of STARTTLS, and removes them from the chunk.
func (s *serverStartTLS) writePlain(c *chunk) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	n, _, phase := s.follow(s.recogniser.ReadRequests, c.data)
	s.hasAsked = phase == starttls.Asked
	defer c.discard(n)
	return s.send(c.data[:n])
}

// awaitSameAnswer waits for the server's answer to STARTTLS, and fails unless the client received the same answer. The data
// plane keeps feeding a backup whose responses differ. Without this check, a backup that refused would receive the client's
// password in the clear, and a backup that alone accepted would treat the client's plaintext as having been encrypted.
func (s *serverStartTLS) awaitSameAnswer() error {
	if err := s.awaitDecided(); err != nil {
		return err
	}
	acceptedAttempt := 0
	if s.secure.Load() != nil {
		acceptedAttempt, _ = s.progress()
	}
	ofClient, err := s.clientsAttempt()
	if err == nil && ofClient != uint64(acceptedAttempt) {
		return errOtherAnswer
	}
	return err
}

// clientsAttempt returns the current value of the client's termination.ClientHello.AcceptedAttempt.
func (s *serverStartTLS) clientsAttempt() (uint64, error) {
	if !s.clientInfo.isElsewhere {
		return s.clientInfo.acceptedAttempt.Load(), nil
	}
	ctx, cancel := context.WithTimeout(s.ctx, connectTimeout)
	defer cancel()
	hello, err := s.handler.service.AskForHello(ctx, s.clientInfo.key())
	return hello.AcceptedAttempt, err
}
