package link

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/takeover/listen"
)

const (
	secret      = "5d1c0e7b9a3f48e2b6c47f0a91d83e25"
	otherSecret = "c83a61f4d09b27e5a1f6304c7be9d852"
	timeout     = 30 * time.Second // a test fails if something has not happened after this time
)

func config(t *testing.T, name, secret string) *configs.Config {
	t.Helper()
	file := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(file, []byte(secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return &configs.Config{Node: configs.Node{Name: name}, Cluster: &configs.Cluster{SecretFile: file}}
}

// node is a link on the loopback interface. Its Handler blocks until the test takes the event from a channel.
type node struct {
	*Link
	address  string
	done     <-chan struct{}
	senders  chan *Sender[Update]
	updates  chan *Update
	requests chan *LeaseRequest
	replies  chan *LeaseReply
	lines    chan string // of the log
}

func start(t *testing.T, name, secret string, timeout time.Duration) *node {
	t.Helper()
	n := &node{
		done: t.Context().Done(), senders: make(chan *Sender[Update]), updates: make(chan *Update),
		requests: make(chan *LeaseRequest), replies: make(chan *LeaseReply), lines: make(chan string),
	}
	credentials, err := ReadCredentials(config(t, name, secret))
	if err != nil {
		t.Fatal(err)
	}
	n.Link = New(Options{Self: name, Credentials: credentials, Timeout: timeout, Handler: n, Log: slog.New(slog.NewTextHandler(n, nil))})
	t.Cleanup(n.Close)
	listener, err := listen.TCP("127.0.0.1:0", nil)
	if err != nil {
		t.Fatal(err)
	}
	n.address = listener.Addr().String()
	n.Serve(listener)
	return n
}

func pass[T any](n *node, to chan<- T, event T) {
	select {
	case to <- event:
	case <-n.done:
	}
}

func next[T any](t *testing.T, from <-chan T) (event T) {
	t.Helper()
	select {
	case event = <-from:
	case <-time.After(timeout):
		t.Fatalf("no %T has arrived", event)
	}
	return event
}

func (n *node) Admit(name string) error {
	if name == "outsider" {
		return fmt.Errorf("%s is not admitted", name)
	}
	return nil
}
func (n *node) SenderOpened(s *Sender[Update])         { pass(n, n.senders, s) }
func (n *node) SenderClosed(*Sender[Update])           {}
func (n *node) ReceiverOpened(string)                  {}
func (n *node) ReceiverClosed(string)                  {}
func (n *node) HandleUpdate(_ string, u *Update) error { pass(n, n.updates, u); return nil }
func (n *node) HandleReply(_ string, a *LeaseReply)    { pass(n, n.replies, a) }
func (n *node) Write(line []byte) (int, error)         { pass(n, n.lines, string(line)); return len(line), nil }
func (n *node) Vote(from string, r *LeaseRequest) {
	pass(n, n.requests, r)
	n.ReplyTo(from, &LeaseReply{Ballot: r.Ballot})
}

// connect returns two nodes, and the stream of updates from the first one to the second.
func connect(t *testing.T) (gateway, voter *node, updates *Sender[Update]) {
	gateway, voter = start(t, "g1", secret, timeout), start(t, "g2", secret, timeout)
	gateway.Connect("g2", voter.address)
	return gateway, voter, next(t, gateway.senders)
}

// requestUntilReceived repeats a request, as a candidate does, because the stream of leases may not be open yet.
func requestUntilReceived(t *testing.T, gateway, voter *node, ballot uint64) {
	t.Helper()
	for limit := time.After(timeout); ; {
		gateway.RequestLease(&LeaseRequest{Ballot: ballot})
		select {
		case <-voter.requests:
			return
		case <-time.After(10 * time.Millisecond):
		case <-limit:
			t.Fatal("no request has arrived")
		}
	}
}

func batch(size int) *Update {
	return &Update{Kind: &Update_Connections{Connections: make([]byte, size)}}
}

// TestLeasesPassASnapshot checks that a lease is granted while a snapshot fills all windows and buffers on the way to
// the voter.
func TestLeasesPassASnapshot(t *testing.T) {
	gateway, voter, updates := connect(t)
	large := batch(largeMessage)
	for range 1000 { // the voter handles none of them
		updates.Send(large)
	}
	requestUntilReceived(t, gateway, voter, 7)
	go func() { // a repeated request would block this test's handler, and with it the reply
		for {
			select {
			case <-voter.requests:
			case <-voter.done:
				return
			}
		}
	}()
	if reply := next(t, gateway.replies); reply.Ballot != 7 {
		t.Errorf("reply: %v", reply)
	}
	if len(updates.queue) == 0 || updates.ctx.Err() != nil {
		t.Errorf("the snapshot does not wait: %v", context.Cause(updates.ctx))
	}
}

// TestUpdatesPassASlowVoter checks that updates arrive while the voter hangs, and requests fill the way to it.
func TestUpdatesPassASlowVoter(t *testing.T) {
	gateway, voter, updates := connect(t)
	requestUntilReceived(t, gateway, voter, 7)
	large := &LeaseRequest{Value: &LeaseValue{Decisions: make([]byte, largeMessage)}}
	for range 1000 { // the voter handles none of them
		gateway.RequestLease(large)
	}
	for size := range 100 {
		updates.Send(batch(size))
		if got := len(next(t, voter.updates).GetConnections()); got != size {
			t.Fatalf("update %d has arrived instead of %d", got, size)
		}
	}
}

// TestSlowNode checks that a full queue ends the stream, so that the node misses no update unnoticed.
func TestSlowNode(t *testing.T) {
	_, _, updates := connect(t)
	large := batch(largeMessage)
	for range 2 * maxQueue {
		updates.Send(large)
	}
	if err := context.Cause(updates.ctx); !errors.Is(err, errOverflow) {
		t.Errorf("the stream has ended with %v", err)
	}
}

// TestStrangers checks that both streams are only for admitted nodes that have the secret and use their own name.
func TestStrangers(t *testing.T) {
	server := start(t, "w1", secret, timeout)
	for _, c := range []struct{ name, claims, secret, callee, want string }{
		{"w2", "w2", otherSecret, "w1", "does not belong to this cluster"},
		{"w2", "w2", secret, "w3", "the peer is not w3"},
		{"w2", "w3", secret, "w1", "is not for the node name"},
		{"outsider", "outsider", secret, "w1", "not admitted"},
	} {
		caller := start(t, c.name, c.secret, timeout)
		to := &remoteNode{opt: caller.opt, node: c.callee, address: server.address}
		to.opt.Self = c.claims
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		for _, err := range []error{caller.leases(c.callee).run(ctx, to), caller.Link.updates().run(ctx, to)} {
			if !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s calls %s: %v, want %q", c.name, c.callee, err, c.want)
			}
		}
		cancel()
	}
}

// TestStreamOutlastsFlood checks that strangers at a node's own address do not displace its stream.
func TestStreamOutlastsFlood(t *testing.T) {
	_, voter, updates := connect(t)
	for range 300 {
		stranger, err := net.Dial("tcp", voter.address)
		if err != nil {
			t.Fatal(err)
		}
		defer stranger.Close()
	}
	if err := Reach(config(t, "w1", secret), voter.address, timeout); err != nil { // the node has accepted all strangers then
		t.Fatal(err)
	}
	updates.Send(&Update{})
	next(t, voter.updates)
}

// TestReach checks that Reach recognises a node with another secret.
func TestReach(t *testing.T) {
	server := start(t, "w1", secret, timeout)
	for text, want := range map[string]error{secret: nil, otherSecret: ErrForeign} {
		if err := Reach(config(t, "w2", text), server.address, timeout); !errors.Is(err, want) {
			t.Errorf("%v, want %v", err, want)
		}
	}
}

// TestUnreachable checks that the log names a node that does not reply, for example because of its firewall.
func TestUnreachable(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0") // its kernel accepts connections, but nobody reads them
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	n := start(t, "w1", secret, 50*time.Millisecond)
	n.Connect("w2", silent.Addr().String())
	if line := next(t, n.lines); !strings.Contains(line, `msg="node unreachable" node=w2`) {
		t.Errorf("log: %s", line)
	}
}

// TestSecrets checks that the error for an unusable secret says what to do and does not contain the secret.
func TestSecrets(t *testing.T) {
	for text, want := range map[string]string{
		"": "has no secret", "# only this": "has no secret", "short-and-made-up-by-a-person": "can be guessed",
	} {
		_, err := ReadCredentials(config(t, "w1", text))
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "short") {
			t.Errorf("%q: %v", text, err)
		}
	}
}

// largeMessage is the size of a message of which a few fill the window of a stream, in bytes.
const largeMessage = 512 << 10
