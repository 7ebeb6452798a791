package tlsproxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig/cert"
	"sttcp/proxy/protocol"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/keys"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// hang only ends tests that hang.
const hang = 20 * time.Second

var www = cert.New("www")

// fixture is a handler with real sockets on loopback. The test plays the client, the data plane and the servers.
type fixture struct {
	labtest.T
	abort        context.CancelFunc
	handler      *Handler
	legs         int
	listener     *net.TCPListener
	reencryptors sync.WaitGroup
	announced    conn.RealClient   // of all further clients
	dialed       chan *net.TCPConn // the handler gets these from Dial and DialServer
}

func newFixture(t *testing.T, change func(*keys.TLS)) *fixture {
	b := &fixture{T: labtest.Limit(t, time.Minute), legs: 2, dialed: make(chan *net.TCPConn, 1)}
	b.Ctx, b.abort = context.WithCancel(b.Ctx)
	context.AfterFunc(t.Context(), b.abort)
	k := &keys.TLS{Certificates: []tls.Certificate{www.Certificate}, ServerCAs: www.Pool(), ServerName: "www"}
	if change != nil {
		change(k)
	}
	b.handler = New(service{fixture: b}, k, configs.TLSOptions{ALPN: []string{"http/1.1", "postgresql"}})
	var err error
	b.listener, err = net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.MustParseAddrPort("127.0.0.1:0")))
	b.Must(err)
	t.Cleanup(func() { b.listener.Close() })
	return b
}

// pair returns the test's and the handler's end of a new connection.
func (f *fixture) pair() (ours, theirs *net.TCPConn) {
	ours, err := net.DialTCP("tcp", nil, f.listener.Addr().(*net.TCPAddr))
	f.Must(err)
	theirs, err = f.listener.AcceptTCP()
	f.Must(err)
	f.Must(ours.SetDeadline(time.Now().Add(hang)))
	f.Cleanup(func() { ours.Close(); theirs.Close() })
	return ours, theirs
}

type service struct {
	termination.Service // nil: the handler needs only the methods below
	fixture             *fixture
}

func (s service) Log() *slog.Logger { return slog.New(slog.DiscardHandler) }

func (s service) Dial(context.Context, conn.RealClient) (*net.TCPConn, error) {
	return <-s.fixture.dialed, nil
}

func (s service) DialServer(context.Context, conn.RealClient, uint16) (*net.TCPConn, error) {
	return <-s.fixture.dialed, nil
}

func (s service) Servers() ([]catalog.Server, <-chan struct{}) { return nil, nil }
func (s service) StateOf(uint16) conn.ServerState              { return conn.ServerUp }
func (s service) Legs() int                                    { return s.fixture.legs }

func (s service) AskForHello(context.Context, conn.RealClient) (termination.ClientHello, error) {
	return termination.ClientHello{}, nil
}

// client is a termination.Client.
type client struct {
	conn         *net.TCPConn
	announced    conn.RealClient // zero: it has no balancer
	hasProcessor bool
	dismiss      chan func(time.Duration) // has room for one

	latest chan func(time.Duration) termination.Exchange // has room for one
}

func (c *client) Conn() *net.TCPConn { return c.conn }
func (c *client) RealClient() conn.RealClient {
	return cmp.Or(c.announced, termination.RealClientOf(c.conn))
}
func (c *client) TakeProcessor() error                { c.hasProcessor = true; return nil }
func (c *client) ReleaseProcessor()                   { c.hasProcessor = false }
func (c *client) EndHandshake()                       {}
func (c *client) BeginLateHandshake() func()          { return c.ReleaseProcessor }
func (c *client) Admit(termination.DescribeFunc)      {}
func (c *client) OnDrain(dismiss func(time.Duration)) { c.dismiss <- dismiss }

func (c *client) ShowExchange(latest func(time.Duration) termination.Exchange) { c.latest <- latest }

// peer is the test's end of a TLS connection.
type peer struct {
	*tls.Conn
	tcp    *net.TCPConn
	sawFIN bool
}

// sensor tells its peer when crypto/tls has read a FIN.
type sensor struct {
	*net.TCPConn
	peer *peer
}

func (s sensor) Read(p []byte) (int, error) {
	n, err := s.TCPConn.Read(p)
	s.peer.sawFIN = err == io.EOF
	return n, err
}

func newPeer(tcp *net.TCPConn, side func(net.Conn, *tls.Config) *tls.Conn, config *tls.Config) *peer {
	p := &peer{tcp: tcp}
	p.Conn = side(sensor{tcp, p}, config)
	return p
}

// end ends the peer's stream.
func (p *peer) end(how closeKind) error {
	if how == byFIN {
		return p.tcp.CloseWrite()
	}
	return p.CloseWrite()
}

// rest reads the stream to its end.
func (p *peer) rest() (data []byte, how closeKind, err error) {
	if data, err = io.ReadAll(p); !p.sawFIN {
		how = byCloseNotify
	}
	return data, how, err
}

// served is a connection that Serve handles.
type served struct {
	client     *peer
	plane      *net.TCPConn
	realClient conn.RealClient
	inner      [2]*net.TCPConn // the handler's sockets to the client and to the data plane
	ended      chan termination.CloseReason
	accepted   *client
}

// begin starts Serve. The client's first read or write does its handshake.
func (f *fixture) begin(config *tls.Config) *served {
	c := &served{ended: make(chan termination.CloseReason, 1)}
	var tcp *net.TCPConn
	tcp, c.inner[0] = f.pair()
	c.plane, c.inner[1] = f.pair()
	c.client, c.realClient = newPeer(tcp, tls.Client, config), termination.RealClientOf(c.inner[0])
	f.dialed <- c.inner[1]
	c.accepted = &client{conn: c.inner[0], announced: f.announced, dismiss: make(chan func(time.Duration), 1)}
	c.accepted.latest = make(chan func(time.Duration) termination.Exchange, 1)
	go func() { c.ended <- f.handler.Serve(f.Ctx, c.accepted) }()
	return c
}

// connect returns a connection whose relay runs.
func (f *fixture) connect(config *tls.Config) *served {
	f.Helper()
	c := f.begin(config)
	f.pass(c.client, c.plane, []byte("?"))
	f.pass(c.plane, c.client, []byte("!"))
	return c
}

// pass sends data and expects them.
func (f *fixture) pass(from io.Writer, to io.Reader, data []byte) {
	f.Helper()
	written := make(chan error, 1)
	go func() { _, err := from.Write(data); written <- err }()
	got := make([]byte, len(data))
	_, err := io.ReadFull(to, got)
	f.Must(err)
	f.Must(<-written)
	if string(got) != string(data) {
		f.Fatalf("%d bytes have changed on their way", len(data))
	}
}

// wantEnd waits for the end of Serve.
func (f *fixture) wantEnd(c *served, want conn.EndReason) {
	f.Helper()
	select {
	case end := <-c.ended:
		if end.Reason != want {
			f.Errorf("the end is %+v, want reason %d", end, want)
		}
	case <-time.After(hang):
		f.Fatal("Serve does not return")
	}
}

// reencryptor starts ServeReencryptor for a caller, and returns the data plane's end of the leg and the server's end.
func (f *fixture) reencryptor(realClient conn.RealClient, presented cert.Cert) (leg *net.TCPConn, server *peer) {
	leg, accepted := f.pair()
	tcp, dialed := f.pair()
	f.dialed <- dialed
	f.reencryptors.Go(func() { f.handler.ServeReencryptor(f.Ctx, accepted, 1) })
	_, err := leg.Write(protocol.ClientHeader(configs.ProxyV2, realClient.From, realClient.To))
	f.Must(err)
	return leg, newPeer(tcp, tls.Server, presented.Server())
}
