package e2e

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
)

// executedOnce waits until the servers on the hosts have logged the requests from 1 to last. None may appear twice.
func (w *world) executedOnce(last int, hosts ...string) {
	w.Helper()
	var numbers []int
	w.Until("the servers' logs", func() error {
		if numbers = w.executed(hosts...); len(numbers) < last {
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
	first := c.server
	talk, began := w.converse(c.conn, c, 0), time.Now()
	for _, host := range slices.Repeat([]string{first, other(first)}, rounds()) {
		w.operate("server", "drain", host)
		w.Must(w.servers[host].Signal(unix.SIGTERM)) // nginx logs its last request before it ends
		w.Must(w.servers[host].Wait(w.Ctx))
		w.goesOn(talk)
		w.waitUnhealthy(host)
		w.serveOn(host, c.serve)
		w.Until(host+" healthy", func() error { return w.healthy(host) })
		w.operate("server", "ready", host)
		w.waitStates("s1 up, s2 up")
	}
	w.end(talk)
	t.Logf("%d responses; longest pause %v", talk.Value(), talk.Stall(began))
	w.executedOnce(c.requests, "s1", "s2")
	w.checkNoErrors()
}

// TestLateLegAfterKill kills the server of a connection with one leg. Between two requests the connection moves. With a
// write under way it must end, because nobody knows whether the server has executed it.
func TestLateLegAfterKill(t *testing.T) {
	t.Parallel()
	w, c := newWebClient(t, "legs: 1", "s1", "s2")
	for range 2 * rounds() {
		host := c.server
		w.executedOnce(c.requests, "s1", "s2")
		w.Must(w.servers[host].Kill())
		c.next()
		w.waitUnhealthy(host)
		w.serveOn(host, c.serve)
		w.waitStates("s1 up, s2 up")
	}
	w.executedOnce(c.requests, "s1", "s2")

	server := w.servers[c.server]
	w.Must(server.Stop())
	w.Must(c.conn.Send("POST /n?i=%d HTTP/1.1\r\nHost: web\r\n\r", c.requests+1))
	w.Until("the request to reach the server", func() error {
		sockets, err := server.Host.Run(w.Ctx, "ss", "-Htn", "state", "established", "dst", lab.VIP4.String())
		if err == nil && strings.HasPrefix(sockets, "0 ") {
			err = errors.New("its queue is empty")
		}
		return err
	})
	w.Must(server.Kill())
	if response, err := io.ReadAll(c.conn.Reader); len(response) > 0 || err != nil && !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the client got %q (%v), want the end of the connection", response, err)
	}
	w.executedOnce(c.requests, "s1", "s2")
}

// TestLateLegAtTheOnlyServer restarts the only server of a connection. The client sends a request meanwhile.
func TestLateLegAtTheOnlyServer(t *testing.T) {
	t.Parallel()
	w, c := newWebClient(t, "legs: 1", "s1")
	for range rounds() {
		w.executedOnce(c.requests, "s1")
		w.Must(w.servers["s1"].Kill())
		w.waitStates("s1 down")
		answered := make(chan error, 1)
		go func() { answered <- c.ask(c.conn, 0) }()
		w.serveOn("s1", c.serve)
		w.Must(<-answered)
	}
	w.executedOnce(c.requests, "s1")
	w.checkNoErrors()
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
	w.Must(c.askWith(c.conn, 2, "Connection: close"))
	wantEnd(c.conn)

	idle := w.dial(lab.VIP4, 80)
	r, err := idle.Get("/brief")
	w.Must(err)
	w.Must(r.Body.Close())
	wantEnd(idle)
	w.checkLeft()
	w.checkNoErrors()
}
