package tlsproxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"sttcp/configs"
	"sttcp/proxy/protocol"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/keys"
	"sttcp/proxy/types/conn"
)

// flushTimeout is how long the relay waits for a peer that does not read the remaining data after the other side has failed.
const flushTimeout = 30 * time.Second

// cipherSuites are the TLS 1.2 suites, all with forward secrecy and without CBC (RFC 9325, 4.2).
var cipherSuites = []uint16{
	tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
	tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
}

var versions = map[configs.TLSVersion]uint16{
	configs.TLS10: tls.VersionTLS10, configs.TLS11: tls.VersionTLS11, configs.TLS12: tls.VersionTLS12, configs.TLS13: tls.VersionTLS13,
}

// Handler serves the clients and the re-encryptors of one service. Its methods may be called concurrently.
type Handler struct {
	service    termination.Service
	keys       *keys.TLS
	options    configs.TLSOptions
	forClients *tls.Config
	sessions   sync.Map // server's ID -> tls.ClientSessionCache
	calls      sync.Map // clientInfo.key -> *clientInfo, for each open connection
	timeout    time.Duration

	warnOfHTTP2 sync.Once
	distrusted  sync.Map // IDs of the servers whose bad certificate has been logged
}

// clientInfo contains what the TLS connections to the servers (re-encryptors) need to know about their client.
type clientInfo struct {
	realClient   conn.RealClient
	hello        termination.ClientHello
	closeTracker *closeTracker
	firstLeg     chan connectingLeg // has capacity 1; nil unless the client waits for its server in redialIfDown

	isElsewhere     bool          // another worker serves the client
	acceptedAttempt atomic.Uint64 // see termination.ClientHello.AcceptedAttempt
}

func (h *Handler) newClientInfo(client termination.Client, hello termination.ClientHello) *clientInfo {
	c := &clientInfo{realClient: client.RealClient(), hello: hello, closeTracker: newCloseTracker()}
	if h.keys.ServerCAs != nil && h.service.Legs() == 1 { // with two legs, the data plane fails over to the other leg
		c.firstLeg = make(chan connectingLeg, 1)
	}
	return c
}

// key returns the addresses in the PROXY header of the client's legs.
func (c *clientInfo) key() conn.RealClient {
	return conn.RealClient{From: c.realClient.From, To: c.realClient.Destination()}
}

// New returns the handler of a service. Clients can resume their sessions as long as this handler serves them.
func New(service termination.Service, keys *keys.TLS, options configs.TLSOptions) *Handler {
	return &Handler{service: service, keys: keys, options: options, forClients: ForClients(keys, options), timeout: flushTimeout}
}

// ForClients returns the configuration for the handshakes of a service's clients.
func ForClients(parsed *keys.TLS, options configs.TLSOptions) *tls.Config {
	config := &tls.Config{
		Certificates: parsed.Certificates, GetCertificate: parsed.WithExactName, ClientCAs: parsed.ClientCAs, ClientAuth: parsed.ClientAuth,
		CipherSuites: cipherSuites, MinVersion: versions[options.MinVersion],
	}
	if parsed.LegacyAlgorithms {
		config.CipherSuites = keys.LegacyCipherSuites()
	}
	withALPN := config.Clone()
	withALPN.NextProtos = options.ALPN
	// With NextProtos, crypto/tls rejects a client that offers only other protocols. Like HAProxy, serve such a client without ALPN.
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		recordHello(hello)
		if slices.ContainsFunc(options.ALPN, func(name string) bool { return slices.Contains(hello.SupportedProtos, name) }) {
			return withALPN, nil
		}
		return nil, nil
	}
	return config
}

// Serve implements termination.Handler. Without tls.starttls, no server is contacted for a client before its handshake is complete.
func (h *Handler) Serve(ctx context.Context, client termination.Client) termination.CloseReason {
	if h.options.StartTLS {
		return h.serveStartTLS(ctx, client)
	}
	outer, err := handshake(ctx, newSocket(client.Conn(), h.timeout), client, tls.Server, h.forClients)
	if err != nil {
		return endOf(ctx, conn.EndHandshakeFailed, err)
	}
	client.EndHandshake()

	c := h.newClientInfo(client, h.helloOf(outer.conn.ConnectionState()))
	if err := h.addCall(c); err != nil {
		termination.Reset(client.Conn())
		return endOf(ctx, conn.EndHandshakeFailed, err)
	}
	defer h.calls.CompareAndDelete(c.key(), c)
	outer.onEnd = c.closeTracker.recordClient
	outer.endAfter = c.closeTracker.forClient
	if h.keys.ServerCAs == nil { // a server without TLS can only send a FIN
		outer.endAfter = func(int64) closeKind { return byCloseNotify }
	}
	isHTTP2 := c.hello.Protocol == configs.HTTP2
	how := protocolTraits{isFramed: h.options.IsFramed || isHTTP2, isHTTP2: isHTTP2}
	if !isHTTP2 {
		how.forwardedRewriter = h.forwarderFor(c.realClient.From.Addr())
	}
	return relayClient(ctx, h.service, client, outer, how, c.firstLeg)
}

var errSameRealClient = errors.New("the PROXY header of an open connection has the same addresses and ports")

// addCall registers a client under its addresses, by which the re-encryptors find it. It rejects duplicate addresses, which only a
// balancer's PROXY header can cause. Otherwise a re-encryptor could send its server the SNI name of the wrong client.
func (h *Handler) addCall(c *clientInfo) error {
	hasReencryptors := h.keys.ServerCAs != nil
	if !hasReencryptors || !c.realClient.Announced.IsValid() {
		h.calls.Store(c.key(), c)
		return nil
	}
	if _, isTaken := h.calls.LoadOrStore(c.key(), c); isTaken {
		return errSameRealClient
	}
	return nil
}

// protocolTraits describes how to recognise that a connection is idle, and whether its requests are rewritten.
type protocolTraits struct {
	isFramed          bool // see configs.Service.IsFramed
	isHTTP2           bool
	forwardedRewriter *protocol.ForwardedRewriter // nil: requests pass unchanged
}

// idleTime returns how long this connection must be silent to be considered idle. quiet is the usual time.
func (t protocolTraits) idleTime(quiet time.Duration) time.Duration {
	if t.isHTTP2 {
		return 4 * quiet // servers also send frames mid-request, so a short silence proves little
	}
	return quiet
}

// relayClient connects a client's stream to the data plane, and returns when it has closed both. firstLeg may be nil.
func relayClient(
	ctx context.Context, service termination.Service, client termination.Client, outer clientStream, how protocolTraits,
	firstLeg <-chan connectingLeg,
) termination.CloseReason {
	resetOnClose(client.Conn())
	// Dial comes before Admit, because it can wait at maxconn_per_client. The worker can evict a client that is not admitted yet, so
	// waiting clients cannot crowd out other clients.
	plane, err := dialPlane(ctx, service, client)
	if err != nil {
		termination.Reset(client.Conn())
		return endOf(ctx, conn.EndRefused, err)
	}
	client.Admit(nil)
	if firstLeg != nil {
		if plane, err = redialIfDown(ctx, service, client, plane, firstLeg); err != nil {
			termination.Reset(client.Conn())
			return endOf(ctx, conn.EndRefused, err)
		}
	}

	talk := newIdleTracker(outer, newSocket(plane, outer.transport().timeout), how.isFramed)
	talk.forwardedRewriter = how.forwardedRewriter
	defer talk.stop()
	client.OnDrain(func(quiet time.Duration) { talk.dismiss(how.idleTime(quiet)) })
	client.ShowExchange(func(quiet time.Duration) termination.Exchange { return talk.latestExchange(how.idleTime(quiet)) })
	switch failed := runRelay(ctx, talk.client, talk.plane); {
	case failed == nil:
		return termination.CloseReason{Reason: conn.EndClosed}
	case errors.Is(failed.err, errRefused), errors.Is(failed.err, errCutOff):
		return endOf(ctx, conn.EndBadRequest, failed.err)
	case failed.at == talk.client:
		return endOf(ctx, conn.EndClientReset, failed.err)
	default:
		return endOf(ctx, conn.EndServerLost, failed.err)
	}
}

func dialPlane(ctx context.Context, service termination.Service, client termination.Client) (*net.TCPConn, error) {
	plane, err := service.Dial(ctx, client.RealClient())
	if err == nil {
		resetOnClose(plane)
	}
	return plane, err
}

// helloOf returns the ALPN protocol and the SNI name to send to the servers. It omits a name that none of the gateway's
// certificates covers, because that name could select a virtual host that the service must not expose.
func (h *Handler) helloOf(state tls.ConnectionState) termination.ClientHello {
	hello := termination.ClientHello{Protocol: state.NegotiatedProtocol}
	if h.keys.ServerCAs != nil && h.keys.Covers(state.ServerName) {
		hello.ServerName = strings.ToLower(strings.ToValidUTF8(state.ServerName, "?"))
	}
	return hello
}

// HelloOf returns the hello of one of this handler's clients, for a re-encryptor in another worker.
func (h *Handler) HelloOf(realClient conn.RealClient) (hello termination.ClientHello, exists bool) {
	found, exists := h.calls.Load(realClient)
	if !exists {
		return hello, false
	}
	c := found.(*clientInfo)
	c.announceLeg(connectingLeg{})
	hello = c.hello
	hello.AcceptedAttempt = c.acceptedAttempt.Load()
	if c.realClient.Announced.IsValid() {
		hello.Arrival = c.realClient.To
	}
	return hello, true
}

// endOf returns the CloseReason for an error. It truncates the text, because a handshake error can quote long lists from the
// client.
func endOf(ctx context.Context, reason conn.EndReason, err error) termination.CloseReason {
	if ctx.Err() != nil {
		return termination.CloseReason{Reason: conn.EndKilled}
	}
	return termination.CloseReason{Reason: reason, Detail: fmt.Sprintf("%.2000s", err)}
}
