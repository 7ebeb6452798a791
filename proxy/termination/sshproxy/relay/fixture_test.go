package relay

import (
	"context"
	"crypto/ed25519"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/crypto/ssh"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/sshproxy/tee"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// soon is a lag.limit that a test can wait for. With a shorter limit, a busy machine would lose a healthy leg.
const soon = 200 * time.Millisecond

// never is a lag.limit that no test reaches.
const never = time.Hour

// fixture is a relay between a client and two servers on loopback. The test plays all three. It is the relay's termination.Service and
// termination.Client.
type fixture struct {
	labtest.T
	termination.Service // the methods that the relay does not use
	termination.Client

	client   Peer
	servers  [2]Peer
	cables   [2]*cable
	socket   *net.TCPConn
	lagLimit time.Duration
	abort    func()
	ended    chan termination.CloseReason
	admitted chan termination.DescribeFunc
	describe termination.DescribeFunc
	missed   chan uint16
	drifts   chan string // SERVER: REASON

	repeatedDrifts atomic.Int32

	mu      sync.Mutex
	states  [2]conn.ServerState
	changed chan struct{}
}

func (f *fixture) Conn() *net.TCPConn                      { return f.socket }
func (f *fixture) Admit(describe termination.DescribeFunc) { f.admitted <- describe }
func (f *fixture) Legs() int                               { return 2 }
func (f *fixture) ReportFailover(_, _ string)              {}
func (f *fixture) LagLimit() time.Duration                 { return f.lagLimit }
func (f *fixture) ReportMissedUpload(server uint16)        { f.missed <- server }
func (f *fixture) Log() *slog.Logger                       { return slog.Default() }

func (f *fixture) ReportDrift(server uint16, reason string, isNew bool) {
	if isNew {
		f.drifts <- fmt.Sprint(server, ": ", reason)
	} else {
		f.repeatedDrifts.Add(1)
	}
}

// expectDrift waits for the next report of drift.
func (f *fixture) expectDrift(server int, want tee.DriftReason) {
	f.Helper()
	select {
	case got := <-f.drifts:
		if got != fmt.Sprint(server, ": ", driftReasons[want]) {
			f.Errorf("the drift is %q", got)
		}
	case <-f.Ctx.Done():
		f.Error("no drift is reported")
	}
}

func (f *fixture) Servers() ([]catalog.Server, <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return []catalog.Server{{ID: 0}, {ID: 1}}, f.changed
}

func (f *fixture) StateOf(server uint16) conn.ServerState {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.states[server]
}

func (f *fixture) state() conn.Conn {
	state, _ := f.describe()
	return state
}

func (f *fixture) setState(server int, state conn.ServerState) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.states[server] = state
	close(f.changed)
	f.changed = make(chan struct{})
}

// cable is a server's socket. After cut, the server's bytes vanish.
type cable struct {
	net.Conn
	mu    sync.Mutex
	isCut bool
}

func (c *cable) cut() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isCut = true
}

func (c *cable) Write(p []byte) (int, error) {
	c.mu.Lock()
	isCut := c.isCut
	c.mu.Unlock()
	if isCut {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// newFixture starts a relay with one or two legs. serveGlobalRequests answers for the servers.
func newFixture(t *testing.T, legs int, lagLimit time.Duration) *fixture {
	return newFixtureWith(t, legs, lagLimit, configs.SSHOptions{})
}

func newFixtureWith(t *testing.T, legs int, lagLimit time.Duration, options configs.SSHOptions) *fixture {
	t.Parallel()
	b := &fixture{T: labtest.Limit(t, time.Minute), lagLimit: lagLimit, ended: make(chan termination.CloseReason, 1), admitted: make(chan termination.DescribeFunc, 1),
		missed: make(chan uint16, 9), drifts: make(chan string, 2*MaxChannels), changed: make(chan struct{})}
	var peer Peer
	var socket *cable
	b.client, peer, socket = b.connect()
	b.socket = socket.Conn.(*net.TCPConn)
	var all []Leg
	for i := range legs {
		leg := Leg{Server: uint16(i)}
		leg.Peer, b.servers[i], b.cables[i] = b.connect()
		all = append(all, leg)
		go serveGlobalRequests(b.servers[i], i)
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute) // ends a test that hangs
	b.abort = cancel
	done := make(chan struct{})
	go func() {
		b.ended <- Serve(ctx, b, options, b, peer, all)
		close(done)
	}()
	t.Cleanup(func() {
		if ctx.Err() == context.DeadlineExceeded {
			t.Error("hang")
		}
		cancel()
		<-done
	})
	b.describe = <-b.admitted
	return b
}

// serveGlobalRequests accepts forwarded ports. Only the first server can choose a port, or have the address "busy".
func serveGlobalRequests(server Peer, i int) {
	for r := range server.Requests {
		var forward struct {
			Address string
			Port    uint32
		}
		isForward := ssh.Unmarshal(r.Payload, &forward) == nil
		isPossible := i == 0 || forward.Port != 0 && forward.Address != "busy"
		_ = r.Reply(isForward && isPossible, []byte{0, 0, 4, 0})
	}
}

// connect returns both ends of a new SSH connection, and the server's socket.
func (f *fixture) connect() (client, server Peer, socket *cable) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	f.Must(err)
	defer func() { _ = listener.Close() }()
	near, err := net.Dial("tcp", listener.Addr().String())
	f.Must(err)
	far, err := listener.Accept()
	f.Must(err)
	key, err := ssh.NewSignerFromKey(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
	f.Must(err)
	config := &ssh.ServerConfig{NoClientAuth: true}
	config.AddHostKey(key)
	socket = &cable{Conn: far}
	failed := make(chan error)
	go func() {
		var err error
		server.Conn, server.Channels, server.Requests, err = ssh.NewServerConn(socket, config)
		failed <- err
	}()
	client.Conn, client.Channels, client.Requests, err = ssh.NewClientConn(near, "",
		&ssh.ClientConfig{HostKeyCallback: ssh.FixedHostKey(key.PublicKey())})
	f.Must(err)
	f.Must(<-failed)
	f.Cleanup(func() { client.close(); server.close() })
	return client, server, socket
}

// end is one end of a channel.
type end struct {
	ssh.Channel
	fixture  *fixture
	requests <-chan *ssh.Request
}

// open opens a channel from one peer, and accepts it at others.
func (f *fixture) open(from Peer, kind string, extra []byte, at ...Peer) (near end, far [2]end) {
	f.Helper()
	var accepting sync.WaitGroup
	for i, peer := range at {
		accepting.Go(func() {
			if n := <-peer.Channels; n != nil {
				channel, requests, _ := n.Accept()
				far[i] = end{channel, f, requests}
			}
		})
	}
	channel, requests, err := from.Conn.OpenChannel(kind, extra)
	f.Must(err)
	accepting.Wait()
	return end{channel, f, requests}, far
}

// session opens a session at all servers, and makes requests, each given by its name and argument.
func (f *fixture) session(requests ...string) (client end, servers [2]end) {
	f.Helper()
	peers := f.servers[:len(f.state().Legs)]
	client, servers = f.open(f.client, "session", nil, peers...)
	for request := range slices.Chunk(requests, 2) {
		var replying sync.WaitGroup
		for _, server := range servers[:len(peers)] {
			replying.Go(func() {
				if r := <-server.requests; r != nil {
					_ = r.Reply(r.Type == request[0], nil)
				}
			})
		}
		if ok, err := client.SendRequest(request[0], true, ssh.Marshal(struct{ S string }{request[1]})); !ok {
			f.Fatalf("%s is refused: %v", request[0], err)
		}
		replying.Wait()
	}
	return client, servers
}

func tunnelTo(host string) []byte {
	return ssh.Marshal(struct {
		Host string
		Port uint32
	}{host, 80})
}

func (e end) send(text string) {
	e.fixture.Helper()
	_, err := io.WriteString(e, text)
	e.fixture.Must(err)
}

func (e end) expect(want string) {
	e.fixture.Helper()
	got := make([]byte, len(want))
	if n, err := io.ReadFull(e, got); string(got) != want {
		e.fixture.Fatalf("got %q (%v), want %q", got[:n], err, want)
	}
}

func (e end) sendStatus(status uint32) {
	e.fixture.Helper()
	_, err := e.SendRequest("exit-status", false, ssh.Marshal(struct{ N uint32 }{status}))
	e.fixture.Must(err)
}

func (e end) exit(status uint32) {
	e.fixture.Helper()
	e.sendStatus(status)
	e.fixture.Must(e.Close())
}

// expectEnd reads the rest of a session.
func (e end) expectEnd(stdout, stderr string, status byte) {
	e.fixture.Helper()
	out, _ := io.ReadAll(e)
	problems, _ := io.ReadAll(e.Stderr())
	r := <-e.requests
	hasStatus := r != nil && r.Type == "exit-status" && r.Payload[3] == status
	if string(out) != stdout || string(problems) != stderr || !hasStatus {
		e.fixture.Fatalf("got %q, %q and %+v; want %q, %q and status %d", out, problems, r, stdout, stderr, status)
	}
}

// waitState waits for a state of the connection.
func (f *fixture) waitState(what string, holds func(conn.Conn) bool) {
	f.Helper()
	f.Until(what, func() error {
		if now := f.state(); !holds(now) {
			return fmt.Errorf("the state is %+v", now)
		}
		return nil
	})
}

// expectReason closes the client's connection after the gateway has, or at once if byClient is set.
func (f *fixture) expectReason(want conn.EndReason, byClient bool) {
	f.Helper()
	if !byClient {
		_ = f.client.Conn.Wait()
	}
	_ = f.client.Conn.Close()
	if got := <-f.ended; got.Reason != want {
		f.Errorf("the connection ended with %+v, want %v", got, want)
	}
}

func (f *fixture) RealClient() conn.RealClient { return termination.RealClientOf(f.socket) }
