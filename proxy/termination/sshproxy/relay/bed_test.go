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
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/crypto/ssh"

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

// bed is a relay between a client and two servers on loopback. The test plays all three. It is the relay's termination.Service and
// termination.Client.
type bed struct {
	labtest.T
	termination.Service // the methods that the relay does not use
	termination.Client

	client   Peer
	servers  [2]Peer
	cables   [2]*cable
	socket   *net.TCPConn
	lagLimit time.Duration
	abort    func()
	ended    chan termination.End
	admitted chan termination.Describe
	describe termination.Describe
	missed   chan uint16
	drifts   chan string // SERVER: REASON

	mu      sync.Mutex
	states  [2]conn.ServerState
	changed chan struct{}
}

func (b *bed) Conn() *net.TCPConn                  { return b.socket }
func (b *bed) Admit(describe termination.Describe) { b.admitted <- describe }
func (b *bed) Legs() int                           { return 2 }
func (b *bed) ReportFailover(_, _ string)          {}
func (b *bed) LagLimit() time.Duration             { return b.lagLimit }
func (b *bed) ReportMissedUpload(server uint16)    { b.missed <- server }
func (b *bed) Log() *slog.Logger                   { return slog.Default() }

func (b *bed) ReportDrift(server uint16, reason string, isNew bool) {
	if isNew {
		b.drifts <- fmt.Sprint(server, ": ", reason)
	}
}

// expectDrift waits for the next report of drift.
func (b *bed) expectDrift(server int, want tee.Drift) {
	b.Helper()
	select {
	case got := <-b.drifts:
		if got != fmt.Sprint(server, ": ", driftReasons[want]) {
			b.Errorf("the drift is %q", got)
		}
	case <-b.Ctx.Done():
		b.Error("no drift is reported")
	}
}

func (b *bed) Servers() ([]catalog.Server, <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return []catalog.Server{{ID: 0}, {ID: 1}}, b.changed
}

func (b *bed) StateOf(server uint16) conn.ServerState {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.states[server]
}

func (b *bed) state() conn.Conn {
	state, _ := b.describe()
	return state
}

func (b *bed) setState(server int, state conn.ServerState) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.states[server] = state
	close(b.changed)
	b.changed = make(chan struct{})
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

// newBed starts a relay with one or two legs. serveGlobalRequests answers for the servers.
func newBed(t *testing.T, legs int, lagLimit time.Duration) *bed {
	t.Parallel()
	b := &bed{T: labtest.Limit(t, time.Minute), lagLimit: lagLimit, ended: make(chan termination.End, 1), admitted: make(chan termination.Describe, 1),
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
		b.ended <- Serve(ctx, b, b, peer, all)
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
func (b *bed) connect() (client, server Peer, socket *cable) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	b.Must(err)
	defer func() { _ = listener.Close() }()
	near, err := net.Dial("tcp", listener.Addr().String())
	b.Must(err)
	far, err := listener.Accept()
	b.Must(err)
	key, err := ssh.NewSignerFromKey(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
	b.Must(err)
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
	b.Must(err)
	b.Must(<-failed)
	b.Cleanup(func() { client.close(); server.close() })
	return client, server, socket
}

// end is one end of a channel.
type end struct {
	ssh.Channel
	bed      *bed
	requests <-chan *ssh.Request
}

// open opens a channel from one peer, and accepts it at others.
func (b *bed) open(from Peer, kind string, extra []byte, at ...Peer) (near end, far [2]end) {
	b.Helper()
	var accepting sync.WaitGroup
	for i, peer := range at {
		accepting.Go(func() {
			if n := <-peer.Channels; n != nil {
				channel, requests, _ := n.Accept()
				far[i] = end{channel, b, requests}
			}
		})
	}
	channel, requests, err := from.Conn.OpenChannel(kind, extra)
	b.Must(err)
	accepting.Wait()
	return end{channel, b, requests}, far
}

// session opens a session at all servers, and makes requests, each given by its name and argument.
func (b *bed) session(requests ...string) (client end, servers [2]end) {
	b.Helper()
	peers := b.servers[:len(b.state().Legs)]
	client, servers = b.open(b.client, "session", nil, peers...)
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
			b.Fatalf("%s is refused: %v", request[0], err)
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
	e.bed.Helper()
	_, err := io.WriteString(e, text)
	e.bed.Must(err)
}

func (e end) expect(want string) {
	e.bed.Helper()
	got := make([]byte, len(want))
	if n, err := io.ReadFull(e, got); string(got) != want {
		e.bed.Fatalf("got %q (%v), want %q", got[:n], err, want)
	}
}

func (e end) sendStatus(status uint32) {
	e.bed.Helper()
	_, err := e.SendRequest("exit-status", false, ssh.Marshal(struct{ N uint32 }{status}))
	e.bed.Must(err)
}

func (e end) exit(status uint32) {
	e.bed.Helper()
	e.sendStatus(status)
	e.bed.Must(e.Close())
}

// expectEnd reads the rest of a session.
func (e end) expectEnd(stdout, stderr string, status byte) {
	e.bed.Helper()
	out, _ := io.ReadAll(e)
	problems, _ := io.ReadAll(e.Stderr())
	r := <-e.requests
	hasStatus := r != nil && r.Type == "exit-status" && r.Payload[3] == status
	if string(out) != stdout || string(problems) != stderr || !hasStatus {
		e.bed.Fatalf("got %q, %q and %+v; want %q, %q and status %d", out, problems, r, stdout, stderr, status)
	}
}

// waitState waits for a state of the connection.
func (b *bed) waitState(what string, holds func(conn.Conn) bool) {
	b.Helper()
	b.Until(what, func() error {
		if now := b.state(); !holds(now) {
			return fmt.Errorf("the state is %+v", now)
		}
		return nil
	})
}

// expectReason closes the client's connection after the gateway has, or at once if byClient is set.
func (b *bed) expectReason(want conn.EndReason, byClient bool) {
	b.Helper()
	if !byClient {
		_ = b.client.Conn.Wait()
	}
	_ = b.client.Conn.Close()
	if got := <-b.ended; got.Reason != want {
		b.Errorf("the connection ended with %+v, want %v", got, want)
	}
}

func (b *bed) Caller() conn.Caller { return termination.CallerOf(b.socket) }
