package ftpproxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/support/requestlog"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/ftpproxy/wire"
	"sttcp/proxy/termination/keys"
	"sttcp/proxy/termination/locks"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// gateway is the address of the passive ports. The servers have the same ports at 127.0.0.1.
var gateway = netip.MustParseAddr("127.0.0.2")

// fixture is a Service with two servers, whose IDs are 0 and 1.
type fixture struct {
	termination.Service // the Handler calls no other methods than those below
	t                   *testing.T
	handler             *Handler
	servers             [2]*server
	isStale             [2]atomic.Bool
	hasDrifted          atomic.Bool
	locks               *locks.Table
	lagLimit            time.Duration
	legs                int
}

func newFixture(t *testing.T) *fixture {
	t.Parallel()
	b := &fixture{t: t, lagLimit: time.Minute, legs: 2}
	file, err := locks.OpenFile(filepath.Join(t.TempDir(), "locks"))
	b.must(err)
	b.locks = locks.New(file)
	for i := range b.servers {
		b.servers[i] = &server{listener: listen(), tls: certificate.Server()}
		t.Cleanup(func() { b.servers[i].listener.Close() })
		go b.servers[i].run()
	}
	trusted := &keys.TLS{Certificates: certificate.Server().Certificates, ServerCAs: certificate.Pool(), ServerName: "files"}
	b.handler = New(b, trusted, configs.TLSOptions{StartTLS: true})
	return b
}

func (f *fixture) must(err error) {
	if err != nil {
		f.t.Helper()
		f.t.Fatal(err)
	}
}

// atBoth gives both servers a fault.
func (f *fixture) atBoth(verb string, fault any) {
	for _, s := range f.servers {
		s.faults.Store(verb, fault)
	}
}

// check checks which servers are not stale, and that these have the file "f" with some content.
func (f *fixture) check(content string, up ...int) {
	f.t.Helper()
	for i, s := range f.servers {
		if isUp := !f.isStale[i].Load(); isUp != slices.Contains(up, i) || isUp && s.file("f") != content {
			f.t.Errorf("server %d has %q, and is up: %v", i, s.file("f"), isUp)
		}
	}
}

func (f *fixture) Servers() ([]catalog.Server, <-chan struct{}) {
	return f.Choose(conn.RealClient{}), nil
}
func (f *fixture) Legs() int                                  { return f.legs }
func (f *fixture) LagLimit() time.Duration                    { return f.lagLimit }
func (f *fixture) Log() *slog.Logger                          { return slog.New(slog.DiscardHandler) }
func (f *fixture) Locks() *locks.Table                        { return f.locks }
func (f *fixture) ReportFailover(_, _ string)                 {}
func (f *fixture) ReportDrift(uint16, string, bool)           { f.hasDrifted.Store(true) }
func (f *fixture) ReportLackOfPorts(clientnet.ID)             {}
func (f *fixture) ServiceName() string                        { return "files" }
func (f *fixture) LogsRequests() bool                         { return true }
func (f *fixture) LogRequest(requestlog.Line)                 {}
func (f *fixture) ReportTransfer(_, _ net.Conn)               {}
func (f *fixture) BeginWrite(context.Context) (func(), error) { return func() {}, nil }

func (f *fixture) Choose(conn.RealClient) []catalog.Server {
	at := configs.Server{Address: netip.MustParseAddr("127.0.0.1"), Port: explicitPort}
	return []catalog.Server{{ID: 0, Server: at}, {ID: 1, Server: at}}
}

func (f *fixture) StateOf(server uint16) conn.ServerState {
	if f.isStale[server].Load() {
		return conn.ServerOut
	}
	return conn.ServerUp
}

func (f *fixture) KeepOnly(_ context.Context, servers []uint16) error {
	if len(servers) == 1 {
		f.isStale[1-servers[0]].Store(true)
	}
	return nil
}

func (f *fixture) DialPort(ctx context.Context, realClient conn.RealClient, server, port uint16) (*net.TCPConn, error) {
	to := f.servers[server].listener.Addr().(*net.TCPAddr).AddrPort()
	return f.DialClient(ctx, realClient, netip.AddrPortFrom(to.Addr(), cmp.Or(port, to.Port())))
}

func (f *fixture) DialClient(ctx context.Context, _ conn.RealClient, to netip.AddrPort) (*net.TCPConn, error) {
	return new(net.Dialer).DialTCP(ctx, "tcp4", netip.AddrPort{}, to)
}

func (f *fixture) ListenForData(_ conn.RealClient, port uint16) (*net.TCPListener, error) {
	return net.ListenTCP("tcp4", net.TCPAddrFromAddrPort(netip.AddrPortFrom(gateway, port)))
}

// owner is a termination.Client without limits.
type owner struct{ socket *net.TCPConn }

func (o owner) Conn() *net.TCPConn                                  { return o.socket }
func (o owner) RealClient() conn.RealClient                         { return termination.RealClientOf(o.socket) }
func (owner) TakeProcessor() error                                  { return nil }
func (owner) ReleaseProcessor()                                     {}
func (owner) EndHandshake()                                         {}
func (owner) BeginLateHandshake() func()                            { return func() {} }
func (owner) Admit(termination.DescribeFunc)                        {}
func (owner) OnDrain(func(time.Duration))                           {}
func (owner) ShowExchange(func(time.Duration) termination.Exchange) {}

// user is the client's end of a session.
type user struct {
	*fixture
	*controlConn[wire.Reply]
	tls   *tls.Config // for data connections, or nil
	kill  context.CancelFunc
	ended chan struct{}
}

func (f *fixture) dial(from byte, to string) net.Conn {
	socket, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, from)}}).Dial("tcp4", to)
	f.must(err)
	f.must(socket.SetDeadline(time.Now().Add(time.Minute)))
	f.t.Cleanup(func() { socket.Close() })
	return socket
}

func (f *fixture) connect() *user {
	l, err := f.ListenForData(conn.RealClient{}, 0)
	f.must(err)
	defer l.Close()
	ctx, kill := context.WithCancel(f.t.Context())
	u := &user{fixture: f, controlConn: newControlConn(f.dial(1, l.Addr().String()), (*wire.Reader).Reply), kill: kill, ended: make(chan struct{})}
	socket, err := l.AcceptTCP()
	f.must(err)
	go func() {
		defer close(u.ended)
		defer socket.Close()
		f.handler.Serve(ctx, owner{socket})
	}()
	return u
}

func (f *fixture) logIn() *user { return f.logInAs("alice") }

func (f *fixture) logInAs(name string) *user {
	u := f.connect()
	u.talk("", "220", "USER "+name, "331", "PASS sesame", "230")
	return u
}

// talk takes commands in turn with the codes of their replies, and returns the last reply. It does not send an empty command.
func (u *user) talk(dialogue ...string) (reply wire.Reply) {
	u.t.Helper()
	for pair := range slices.Chunk(dialogue, 2) {
		if pair[0] != "" {
			u.send(pair[0])
		}
		var err error
		if reply, err = u.receive(); !reply.Has(pair[1]) {
			u.t.Fatalf("the reply to %.20q is %q (%v), want %s", pair[0], reply, err, pair[1])
		}
	}
	return reply
}

func (u *user) startTLS() {
	u.tls = certificate.Client()
	u.tls.ClientSessionCache = tls.NewLRUClientSessionCache(1)
	u.controlConn = newControlConn(tls.Client(u.Conn, u.tls), (*wire.Reader).Reply)
}

func (u *user) passive() string {
	at, _ := u.talk("PASV", "227").Address()
	return at.String()
}

// begin begins a transfer, and returns its data connection.
func (u *user) begin(command string) net.Conn {
	u.t.Helper()
	data := u.dial(1, u.passive())
	u.talk(command, "150")
	if u.tls != nil {
		return tls.Client(data, u.tls)
	}
	return data
}

func (u *user) store(content string) {
	u.t.Helper()
	u.finish(u.begin("STOR f"), content)
}

func (u *user) finish(data net.Conn, content string) {
	u.t.Helper()
	fmt.Fprint(data, content)
	u.must(data.(interface{ CloseWrite() error }).CloseWrite())
	u.talk("", "226")
}

// fetch returns the file "f", or "reset".
func (u *user) fetch(code string) string {
	u.t.Helper()
	content, err := io.ReadAll(u.begin("RETR f"))
	u.talk("", code)
	if err != nil {
		return "reset"
	}
	return string(content)
}
