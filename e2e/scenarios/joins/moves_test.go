package joins

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// executedOnce waits until the servers on the hosts have logged the requests from 1 to last. None may appear twice.
func executedOnce(w *world.World, last int, hosts ...string) {
	w.Helper()
	var numbers []int
	w.Until("the servers' logs", func() error {
		if numbers = executed(w, hosts...); len(numbers) < last {
			return fmt.Errorf("they have %d of %d requests", len(numbers), last)
		}
		return nil
	})
	slices.Sort(numbers)
	for i, n := range numbers {
		if n != i+1 || n > last {
			w.Fatalf("the servers have executed request %d in place %d of %d", n, i+1, last)
		}
	}
}

// TestLateLegAfterDrain drains the server of a busy connection with one leg, and restarts it. Then it does the same with
// the other server.
func TestLateLegAfterDrain(t *testing.T) {
	t.Parallel()
	w, c := newWebClient(t, "legs: 1", "s1", "s2")
	first := c.Server
	talk, began := w.Converse(c.conn, c, 0), time.Now()
	for _, host := range slices.Repeat([]string{first, rig.OtherServer(first)}, world.Rounds()) {
		w.Operate("server", "drain", host)
		w.Must(w.Servers[host].Signal(unix.SIGTERM)) // nginx logs its last request before it ends
		w.Must(w.Servers[host].Wait(w.Ctx))
		w.GoesOn(talk)
		w.WaitUnhealthy(host)
		w.ServeOn(host, c.Serve)
		w.Until(host+" healthy", func() error { return w.Healthy(host) })
		w.Operate("server", "ready", host)
		w.WaitStates("s1 up, s2 up")
	}
	w.End(talk)
	t.Logf("%d responses; longest pause %v", talk.Value(), talk.Stall(began))
	executedOnce(w, c.requests, "s1", "s2")
	w.CheckNoErrors()
}

// TestLateLegAfterKill kills the server of a connection with one leg. Between two requests the connection moves. With a
// write under way it must end, because nobody knows whether the server has executed it.
func TestLateLegAfterKill(t *testing.T) {
	t.Parallel()
	w, c := newWebClient(t, "legs: 1", "s1", "s2")
	for range 2 * world.Rounds() {
		host := c.Server
		executedOnce(w, c.requests, "s1", "s2")
		w.Must(w.Servers[host].Kill())
		c.next()
		w.WaitUnhealthy(host)
		w.ServeOn(host, c.Serve)
		w.WaitStates("s1 up, s2 up")
	}
	executedOnce(w, c.requests, "s1", "s2")

	w.Operate("server", "drain", rig.OtherServer(c.Server)) // so the write goes to the server that is stopped
	server := w.Servers[c.Server]
	w.Must(server.Stop())
	w.Must(c.conn.Send("POST /n?i=%d HTTP/1.1\r\nHost: web\r\n\r", c.requests+1))
	w.Until("the request to reach the server", func() error {
		sockets, err := server.Host.Run(w.Ctx, "ss", "-Htn", "state", "established", "dst", lab.VIP4.String())
		if err == nil && strings.HasPrefix(sockets, "0 ") {
			err = errors.New("its queue is empty")
		}
		return err
	})
	w.Operate("server", "ready", rig.OtherServer(c.Server))
	w.Must(server.Kill())
	if response, err := io.ReadAll(c.conn.Reader); len(response) > 0 || err != nil && !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the client got %q (%v), want the end of the connection", response, err)
	}
	executedOnce(w, c.requests, "s1", "s2")
}

// TestLateLegAtTheOnlyServer restarts the only server of a connection. The client sends a request meanwhile.
func TestLateLegAtTheOnlyServer(t *testing.T) {
	t.Parallel()
	w, c := newWebClient(t, "legs: 1", "s1")
	for range world.Rounds() {
		executedOnce(w, c.requests, "s1")
		w.Must(w.Servers["s1"].Kill())
		w.WaitStates("s1 down")
		answered := make(chan error, 1)
		go func() { answered <- c.Ask(c.conn, 0) }()
		w.ServeOn("s1", c.Serve)
		w.Must(<-answered)
	}
	executedOnce(w, c.requests, "s1")
	w.CheckNoErrors()
}

// TestOrdinaryCloseIsNoFailure lets a live server close connections that could move: one as its last response has
// announced, and one because it is idle. Both clients must get the FIN.
func TestOrdinaryCloseIsNoFailure(t *testing.T) {
	t.Parallel()
	w, c := newWebClient(t, "legs: 1", "s1", "s2")
	wantEnd := func(conn *rig.Conn) {
		t.Helper()
		if rest, err := io.ReadAll(conn.Reader); len(rest) > 0 || err != nil {
			t.Errorf("the client got %q (%v), want a FIN", rest, err)
		}
		w.Must(conn.Close())
	}
	w.Must(c.AskWith(c.conn, 2, "Connection: close"))
	wantEnd(c.conn)

	idle := w.Dial(lab.VIP4, 80)
	r, err := idle.Get("/brief")
	w.Must(err)
	w.Must(r.Body.Close())
	wantEnd(idle)
	w.WaitNoConnections()
	w.CheckNoErrors()
}

// With `balance: source`, a client has one server, whoever chooses it: the data plane for a new connection, the daemon for
// one that a drain moves, and the worker for SSH.
func TestSourceHasOneServer(t *testing.T) {
	t.Parallel()
	hosts := []string{"s1", "s2", "s3", "s4"}
	w := world.New(t, lab.Options{}, "s3", "s4")
	web := &webClient{Address: lab.VIP4, w: w}
	keys, err := rig.NewSSHKeys(t.TempDir())
	w.Must(err)
	for _, host := range hosts {
		w.ServeOn(host, web.Serve)
		_, err := rig.StartSSHD(w.Ctx, w.Lab.Host(host), keys, "")
		w.Must(err)
	}
	const bySource = "legs: 1\nbalance: source\n"
	sshKeys := fmt.Sprintf("ssh: {host_keys: [%s], login_key: %s}", keys.Host.File, keys.Login.File)
	w.MustStart(rig.Config{Services: []rig.Service{
		{Name: "svc", Ports: "80", Servers: hosts, Extra: bySource + world.WebProtocol},
		{Name: "ssh", Ports: "22", Servers: hosts, Extra: bySource + sshKeys},
	}})
	serverOfSSH := func() (server string) {
		c := w.Dial(lab.VIP4, 22)
		session, _, _, err := ssh.NewClientConn(c, "gateway:22", keys.ClientConfig())
		w.Must(err)
		w.Until("the SSH connection", func() error {
			shown, err := w.Connection(c)
			server = shown.Primary
			return err
		})
		w.Must(session.Close())
		return server
	}

	var open []*rig.Conn
	for range hosts[1:] {
		for range 3 {
			open = append(open, w.Dial(lab.VIP4, 80))
		}
		servers := map[string]int{serverOfSSH(): 1}
		for _, c := range open {
			w.Must(web.Ask(c, 0))
			servers[web.Server]++
		}
		if len(servers) != 1 {
			t.Fatalf("the client's connections are at the servers %v", servers)
		}
		w.Operate("server", "drain", web.Server)
	}
}
