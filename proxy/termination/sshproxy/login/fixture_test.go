package login_test

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/keys"
	"sttcp/proxy/termination/sshproxy/login"
	"sttcp/proxy/termination/sshproxy/relay"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// fixture has a client, a gateway without the data plane, and servers with OpenSSH.
type fixture struct {
	t       *testing.T
	ctx     context.Context
	lab     *lab.Lab
	client  *lab.Host
	servers []*lab.Host
	keys    *rig.SSHKeys
}

func newFixture(t *testing.T, servers ...string) *fixture {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	l := labtest.New(t, lab.Options{Hosts: lab.Standard(append([]string{"client", "g1"}, servers...)...)})
	b := &fixture{t: t, ctx: ctx, lab: l, client: l.Host("client"), keys: must(rig.NewSSHKeys(l.Dir))}
	for _, name := range servers {
		b.servers = append(b.servers, l.Host(name))
	}
	return b
}

// must is for errors of the test's own preparations.
func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// startSSHD starts or restarts sshd on some servers.
func (f *fixture) startSSHD(config string, servers ...*lab.Host) {
	for _, s := range servers {
		check(s.KillAll())
		must(rig.StartSSHD(f.ctx, s, f.keys, config))
	}
}

// write writes a file in the user's home on some servers.
func (f *fixture) write(name, text string, servers ...*lab.Host) {
	for _, s := range servers {
		file := filepath.Join(rig.SSHHome(s), name)
		check(os.MkdirAll(filepath.Dir(file), 0o755))
		check(os.WriteFile(file, []byte(text), 0o644))
	}
}

func sshAddress(h *lab.Host) netip.AddrPort { return netip.AddrPortFrom(h.Addr4(), 22) }

// dial logs in from the client's host.
func (f *fixture) dial(address string, config *ssh.ClientConfig) (*ssh.Client, error) {
	return f.dialFrom(f.client, address, config)
}

func (f *fixture) dialFrom(h *lab.Host, address string, config *ssh.ClientConfig) (*ssh.Client, error) {
	socket, err := h.Dial(f.ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(f.ctx, func() { socket.Close() })
	conn, channels, requests, err := ssh.NewClientConn(socket, address, config)
	if err != nil {
		return nil, err
	}
	return ssh.NewClient(conn, channels, requests), nil
}

// as returns the configuration of a client that tries some methods.
func (f *fixture) as(user string, methods ...ssh.AuthMethod) *ssh.ClientConfig {
	config := f.keys.ClientConfig()
	config.User, config.Auth = user, methods
	return config
}

func (f *fixture) gatewayKeys() *keys.SSH {
	return &keys.SSH{
		HostKeys:   []ssh.Signer{f.keys.Host.Signer},
		LoginKey:   f.keys.Login,
		ServerKeys: func(netip.AddrPort, string) []ssh.PublicKey { return []ssh.PublicKey{f.keys.Host.PublicKey()} },
	}
}

// gateway is a termination.Service that accepts clients.
type gateway struct {
	fixture  *fixture
	address  string
	keys     *keys.SSH
	options  configs.SSHOptions
	legs     int
	lagLimit atomic.Int64
	prepare  func(*login.Acceptor)
	results  chan result // one for each client

	mu      sync.Mutex
	log     bytes.Buffer
	open    []*net.TCPConn // all sockets to servers
	down    []uint16
	changed chan struct{} // closed when down changes
}

// result is the result of Accept.
type result struct {
	servers string // names of those with a leg, the primary first
	end     *termination.CloseReason
}

func (f *fixture) startGateway(options ...func(*gateway)) *gateway {
	g := &gateway{
		fixture: f, keys: f.gatewayKeys(), legs: 2, prepare: func(*login.Acceptor) {},
		results: make(chan result, 1000), changed: make(chan struct{}),
	}
	g.lagLimit.Store(int64(time.Minute))
	for _, option := range options {
		option(g)
	}
	acceptor := login.NewAcceptor(g, g.keys, g.options)
	g.prepare(acceptor)
	var listener net.Listener
	host := f.lab.Host("g1")
	check(host.Do(func() (err error) {
		listener, err = net.Listen("tcp", netip.AddrPortFrom(host.Addr4(), 0).String())
		return err
	}))
	g.address = listener.Addr().String()
	context.AfterFunc(f.ctx, func() { listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go g.serve(acceptor, client{conn.(*net.TCPConn)})
		}
	}()
	return g
}

func (g *gateway) serve(acceptor *login.Acceptor, c client) {
	defer c.conn.Close()
	peer, legs, end := acceptor.Accept(g.fixture.ctx, c)
	var names []string
	for _, leg := range legs {
		names = append(names, g.fixture.servers[leg.Server].Name)
	}
	g.results <- result{strings.Join(names, " "), end}
	if end == nil {
		relay.Serve(g.fixture.ctx, g, g.options, c, peer, legs)
	}
}

// legsOf logs in, and returns the names of the servers with a leg. They are empty if the login has failed.
func (g *gateway) legsOf(config *ssh.ClientConfig) string { return g.try(config).servers }

func (g *gateway) try(config *ssh.ClientConfig) result {
	c, err := g.fixture.dial(g.address, config)
	if err == nil {
		defer c.Close()
	}
	r := <-g.results
	if (err == nil) != (r.end == nil) {
		g.fixture.t.Errorf("the client has the error %v, but the gateway the end %v", err, r.end)
	}
	return r
}

// openSockets returns the number of sockets to servers that have not been closed.
func (g *gateway) openSockets() (count int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, socket := range g.open {
		if socket.SetNoDelay(true) == nil {
			count++
		}
	}
	return count
}

func (g *gateway) logged() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.log.String()
}

func (g *gateway) Write(line []byte) (int, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.log.Write(line)
}

func (g *gateway) Dial(context.Context, conn.RealClient) (*net.TCPConn, error) { panic("not for SSH") }

func (g *gateway) AskForHello(context.Context, conn.RealClient) (termination.ClientHello, error) {
	panic("not for SSH")
}

func (g *gateway) DialServer(ctx context.Context, _ conn.RealClient, server uint16) (*net.TCPConn, error) {
	conn, err := g.fixture.lab.Host("g1").Dial(ctx, "tcp", sshAddress(g.fixture.servers[server]).String())
	if err != nil {
		return nil, err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.open = append(g.open, conn.(*net.TCPConn))
	return conn.(*net.TCPConn), nil
}

func (g *gateway) Servers() ([]catalog.Server, <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.Choose(conn.RealClient{}), g.changed
}

func (g *gateway) Choose(conn.RealClient) (servers []catalog.Server) {
	for id, h := range g.fixture.servers {
		at := sshAddress(h)
		servers = append(servers, catalog.Server{ID: uint16(id), Name: h.Name, Address: at.Addr(), Port: at.Port(), Weight: 1})
	}
	return servers
}

func (g *gateway) StateOf(server uint16) conn.ServerState {
	g.mu.Lock()
	defer g.mu.Unlock()
	if slices.Contains(g.down, server) {
		return conn.ServerDown
	}
	return conn.ServerUp
}

func (g *gateway) markDown(servers ...uint16) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.down = servers
	close(g.changed)
	g.changed = make(chan struct{})
}

func (g *gateway) Legs() int                        { return g.legs }
func (g *gateway) ReportFailover(_, _ string)       {}
func (g *gateway) LagLimit() time.Duration          { return time.Duration(g.lagLimit.Load()) }
func (g *gateway) ReportMissedUpload(uint16)        {}
func (g *gateway) ReportDrift(uint16, string, bool) {}

func (g *gateway) Log() *slog.Logger {
	return slog.New(slog.NewTextHandler(g, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

type client struct{ conn *net.TCPConn }

func (c client) Conn() *net.TCPConn          { return c.conn }
func (c client) RealClient() conn.RealClient { return termination.RealClientOf(c.conn) }
func (c client) TakeProcessor() error        { return nil }
func (c client) ReleaseProcessor()           {}
func (c client) EndHandshake()               {}
func (c client) BeginLateHandshake() func()  { return func() {} }
func (c client) OnDrain(func(time.Duration)) {}

func (c client) ShowExchange(func(time.Duration) termination.Exchange) {}
func (c client) Admit(termination.DescribeFunc)                        {}

func newKey() ssh.Signer {
	_, private, err := ed25519.GenerateKey(nil)
	check(err)
	return must(ssh.NewSignerFromKey(private))
}

// lineOf returns a key as authorized_keys has it.
func lineOf(key ssh.Signer) string {
	return strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key.PublicKey())))
}

// answering returns the keyboard-interactive method that gives the same response to each question.
func answering(answer func() string) ssh.AuthMethod {
	return ssh.KeyboardInteractive(func(_, _ string, questions []string, _ []bool) (responses []string, _ error) {
		for range questions {
			responses = append(responses, answer())
		}
		return responses, nil
	})
}

func typing(password string) ssh.AuthMethod { return answering(func() string { return password }) }

// hookedKey calls a function before it signs.
type hookedKey struct {
	ssh.Signer
	hook func()
}

func (k hookedKey) Sign(random io.Reader, data []byte) (*ssh.Signature, error) {
	k.hook()
	return k.Signer.Sign(random, data)
}
