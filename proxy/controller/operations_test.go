package controller

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/operator/ops"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
	"sttcp/proxy/support/wait"
)

// The tests of this file send operations to a gateway with the real data plane.
// Its service has requests and responses of one line.

// testOperation is an ops.Operation as JSON. Without an action, it asks for the status.
type testOperation struct {
	Action    servers.Action
	Name      string
	Confirmed bool
	Copied    bool
	Timeout   time.Duration
}

// reply is the progress or the result of a testOperation.
type reply struct {
	Waiting string // only in progress

	ops.Outcome
	Error       string
	Service     status.Service
	Servers     []status.Server
	Connections []status.Connection
}

// serveOperations carries out the operations on standard input, and writes the replies to standard output.
func serveOperations(p *Controller) {
	for in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout); ; {
		var o testOperation
		var r reply
		err := in.Decode(&o)
		if err != nil {
			return
		}
		progress := func(news ops.Progress) {
			if news.Waiting != "" {
				_ = out.Encode(reply{Waiting: news.Waiting})
			}
		}
		if o.Action != "" {
			r.Outcome, err = p.Operations().Run(context.Background(), ops.Operation{
				Action: o.Action, Name: o.Name, Confirmed: o.Confirmed, Copied: o.Copied, Timeout: o.Timeout, Progress: progress,
			})
		}
		if err != nil {
			r.Error = err.Error()
		}
		r.Service, r.Servers, r.Connections = reporterOf(p).Services()[0], reporterOf(p).Servers(), slices.Collect(reporterOf(p).Connections)
		_ = out.Encode(r)
	}
}

// send runs an operation. Unless it has a timeout, it gets one that no test reaches.
func (g *gateway) send(t *testing.T, o testOperation) {
	t.Helper()
	if o.Timeout == 0 {
		o.Timeout = time.Minute
	}
	if err := json.NewEncoder(g.in).Encode(o); err != nil {
		t.Fatal(err)
	}
}

// receive returns the result of the last operation, or its first progress that contains a text, unless that is empty.
func (g *gateway) receive(t *testing.T, waiting string) reply {
	t.Helper()
	for g.out.Scan() {
		var r reply
		if err := json.Unmarshal(g.out.Bytes(), &r); err != nil {
			t.Fatal(err)
		}
		if r.Waiting == "" && waiting != "" {
			t.Fatalf("the operation has not waited %s: %+v", waiting, r)
		}
		if r.Waiting == "" || waiting != "" && strings.Contains(r.Waiting, waiting) {
			return r
		}
	}
	t.Fatal("the gateway has ended")
	return reply{}
}

func (g *gateway) try(t *testing.T, o testOperation) reply {
	t.Helper()
	g.send(t, o)
	return g.receive(t, "")
}

// must runs an operation that must succeed.
func (g *gateway) must(t *testing.T, action servers.Action, name string) reply {
	t.Helper()
	r := g.try(t, testOperation{Action: action, Name: name, Confirmed: action == servers.DrainServer})
	if r.Error != "" {
		t.Fatalf("%s %s: %+v", action, name, r)
	}
	return r
}

// until waits for a status.
func (g *gateway) until(t *testing.T, what string, holds func(reply) bool) {
	t.Helper()
	var last reply
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := wait.Poll(ctx, func() bool { last = g.try(t, testOperation{}); return holds(last) }); err != nil {
		t.Fatalf("wait %s: %v: %+v", what, err, last)
	}
}

// untilFollowed waits until the daemon has got the first taps of so many connections.
func (g *gateway) untilFollowed(t *testing.T, n int) {
	t.Helper()
	g.until(t, "until the connections are followed", func(r reply) bool { return r.Service.Joins.Sessions == n })
}

// lists reports whether an operation lists a client's connection.
func lists(r reply, c net.Conn) bool {
	return slices.ContainsFunc(r.Remaining, func(row inventory.ConnGroup) bool { return slices.Contains(row.Clients, c.LocalAddr().String()) })
}

// lineServer answers "who" with its name, "role" with its role, and other lines with themselves.
type lineServer struct {
	name string

	mu    sync.Mutex
	role  string
	lines []string // the other lines
}

func (s *lineServer) answer(line string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch line {
	case "who":
		return s.name
	case "role":
		return s.role
	}
	s.lines = append(s.lines, line)
	return line
}

func (s *lineServer) setRole(role string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.role = role
}

// count returns how often the server has got a line.
func (s *lineServer) count(line string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(slices.DeleteFunc(slices.Clone(s.lines), func(each string) bool { return each != line }))
}

func (l *lab) serveLines(t *testing.T, host, role string) *lineServer {
	t.Helper()
	s := &lineServer{name: host, role: role}
	l.serveWith(t, host, func(c net.Conn) {
		for lines := bufio.NewScanner(c); lines.Scan(); {
			fmt.Fprintln(c, s.answer(lines.Text()))
			if lines.Text() == "role" { // a health check waits for the expected text until the end
				return
			}
		}
	})
	return s
}

// newLineLab starts two servers with these roles and a gateway, and waits until the gateway knows the roles.
func newLineLab(t *testing.T, role1, role2 string, keys ...string) (l *lab, g *gateway, s1, s2 *lineServer) {
	t.Helper()
	t.Parallel()
	l = newLab(t)
	s1, s2 = l.serveLines(t, "s1", role1), l.serveLines(t, "s2", role2)
	g = l.gatewayWith(t, append(keys,
		"session: {replay: login, first: 1, framing: lines, on_failure: close}", "lag: {limit: 20s}",
		`health: {send: "role\n", expect: "^serves", interval: 100ms, timeout: 20s, rise: 3}`)...)
	g.until(t, "until the roles are known", func(r reply) bool {
		return r.Servers[0].Healthy == (role1 == "serves") && r.Servers[1].Healthy == (role2 == "serves")
	})
	return l, g, s1, s2
}

// exchange sends a text, and checks the response that follows.
func exchange(t *testing.T, c net.Conn, text, want string) {
	t.Helper()
	got := make([]byte, len(want))
	err := c.SetDeadline(time.Now().Add(30 * time.Second))
	if _, writeErr := io.WriteString(c, text); err == nil && writeErr == nil {
		_, err = io.ReadFull(c, got)
	}
	if err != nil || string(got) != want {
		t.Fatalf("%q: got %q, %v; want %q", text, got, err, want)
	}
}

// logIn opens a connection whose login gets this response.
func (l *lab) logIn(t *testing.T, login, response string) net.Conn {
	t.Helper()
	c := l.dial(t)
	exchange(t, c, login+"\n", response+"\n")
	return c
}

// beginRequest sends a request, and half of the next one.
func beginRequest(t *testing.T, c net.Conn) { t.Helper(); exchange(t, c, "first\nha", "first\n") }

const (
	withinRequest = "it is in the middle of a request, a login or a transaction"
	loginDiffers  = "the server answered a replayed request differently"
)

// TestFreezeAndThawMoveConnections changes the roles of two servers under connections with one leg.
func TestFreezeAndThawMoveConnections(t *testing.T) {
	l, g, s1, s2 := newLineLab(t, "serves", "follows", "legs: 1")
	moving, staying := l.logIn(t, "login", "login"), l.logIn(t, "who", "s1")
	beginRequest(t, moving)
	g.untilFollowed(t, 2)

	r := g.try(t, testOperation{Action: servers.FreezeService, Name: "echo", Timeout: 200 * time.Millisecond})
	if r.Error == "" || r.Unfinished || r.Service.Frozen || !lists(r, moving) {
		t.Fatalf("freeze within a request: %+v", r)
	}
	echo(t, staying, "the clients continue\n")

	g.send(t, testOperation{Action: servers.FreezeService, Name: "echo"})
	g.receive(t, "until all connections are at a boundary")
	exchange(t, moving, "lf\n", "half\n")
	if r := g.receive(t, ""); r.Error != "" || !r.Service.Frozen || len(r.Remaining) > 0 {
		t.Fatalf("freeze: %+v", r)
	}
	exchange(t, moving, "write\n", "")
	s1.setRole("follows")
	s2.setRole("serves")
	r = g.try(t, testOperation{Action: servers.ThawService, Name: "echo"})
	if !r.Unfinished || r.Service.Frozen || reasons(r.Outcome) != loginDiffers || !lists(r, staying) {
		t.Fatalf("thaw: %+v", r)
	}
	exchange(t, moving, "who\n", "write\ns2\n")
	exchange(t, staying, "who\n", "s1\n")
	if s1.count("write") != 0 || s2.count("write") != 1 || s2.count("login") != 1 {
		t.Errorf("s1 has got the write %d times, s2 %d times, and the login %d times",
			s1.count("write"), s2.count("write"), s2.count("login"))
	}
	joins := r.Service.Joins
	if joins.Joined != 1 || joins.Failed["response_differs"] != 1 || joins.Sessions != 2 || joins.JournalBytes == 0 {
		t.Errorf("joins: %+v", joins)
	}
	if !slices.ContainsFunc(r.Connections, func(c status.Connection) bool { return c.JoinFailure == loginDiffers }) {
		t.Errorf("no connection has a reason: %+v", r.Connections)
	}
}

// TestReadyKeepsConnections brings a stale server back. It must close exactly the connections that the server cannot join.
func TestReadyKeepsConnections(t *testing.T) {
	l, g, s1, s2 := newLineLab(t, "serves", "serves", "stateful: true")
	kept := l.logIn(t, "login", "login")
	g.until(t, "until the service is protected", func(r reply) bool { return r.Service.Protected })
	g.must(t, servers.DrainServer, "s2")
	refused, busy := l.logIn(t, "who", "s1"), l.logIn(t, "other", "other")
	beginRequest(t, busy)
	g.untilFollowed(t, 3)
	r := g.try(t, testOperation{Action: servers.FreezeService, Name: "echo", Confirmed: true, Timeout: 200 * time.Millisecond})
	if r.Error != "" || !r.Service.Frozen {
		t.Fatalf("freeze with a confirmation: %+v", r)
	}
	exchange(t, kept, "write\n", "")

	s2.setRole("starts")
	g.until(t, "until s2 is down", func(r reply) bool { return !r.Servers[1].Healthy })
	g.send(t, testOperation{Action: servers.ReadyServer, Name: "s2", Copied: true})
	g.receive(t, "until s2 passes its health checks")
	s2.setRole("serves")
	r = g.receive(t, "")
	if r.Error != "" || r.Service.Frozen || r.Servers[1].State != servers.Up || reasons(r.Outcome) != withinRequest+"; "+loginDiffers {
		t.Fatalf("ready: %+v", r)
	}
	exchange(t, kept, "", "write\n")
	if s1.count("write") != 1 || s2.count("write") != 1 || s2.count("login") != 2 {
		t.Errorf("s1 has got the write %d times, s2 %d times, and the login %d times",
			s1.count("write"), s2.count("write"), s2.count("login"))
	}
	for _, c := range []net.Conn{refused, busy} {
		if _, err := c.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a connection without s2 is not closed: %v", err)
		}
	}
}

// TestRollingRestart services both servers of a stateless service in turn.
func TestRollingRestart(t *testing.T) {
	l, g, s1, _ := newLineLab(t, "serves", "serves")
	kept := l.logIn(t, "login", "login")
	if r := g.must(t, servers.DrainServer, "s1"); !strings.Contains(r.Summary, "it is safe") {
		t.Fatalf("drain s1: %+v", r)
	}
	g.until(t, "until the idle connection has left s1", func(r reply) bool { return r.Servers[0].Legs == 0 })
	refused := l.logIn(t, "who", "s2")
	g.untilFollowed(t, 2)
	s1.setRole("starts")
	g.until(t, "until s1 is down", func(r reply) bool { return !r.Servers[0].Healthy })
	g.send(t, testOperation{Action: servers.ReadyServer, Name: "s1"})
	g.receive(t, "until s1 passes its health checks")
	s1.setRole("serves")
	if r := g.receive(t, ""); r.Error != "" || r.Servers[0].Legs != 1 || reasons(r.Outcome) != "it has only one server; "+loginDiffers {
		t.Fatalf("ready s1: %+v", r)
	}

	r := g.try(t, testOperation{Action: servers.DrainServer, Name: "s2", Timeout: 200 * time.Millisecond})
	if !slices.ContainsFunc(r.Connections, func(c status.Connection) bool { return c.CannotJoin == loginDiffers }) {
		t.Errorf("no connection has a reason: %+v", r.Connections)
	}
	if !r.Unfinished || !strings.Contains(reasons(r.Outcome), "it has only one server; "+loginDiffers) {
		t.Fatalf("drain s2 while a connection needs it: %+v", r)
	}
	if err := refused.Close(); err != nil {
		t.Fatal(err)
	}
	g.must(t, servers.DrainServer, "s2")
	exchange(t, kept, "who\n", "s1\n")
}

// TestDrainLeavesIdleConnections checks that an idle connection without a session does not stay at a drained server.
func TestDrainLeavesIdleConnections(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.serve(t, "s1")
	l.serve(t, "s2")
	g := l.gatewayWith(t, "lag: {limit: 20s, hold: 20s}", "health: {timeout: 20s}")
	c := l.dial(t)
	echo(t, c, "before")
	g.until(t, "until the connection is idle", func(r reply) bool { return r.Connections[0].SilenceMS > 2*inventory.RestFor.Milliseconds() })
	g.must(t, servers.DrainServer, "s1")
	g.until(t, "until the connection has left s1", func(r reply) bool { return r.Servers[0].Legs == 0 })
	echo(t, c, "after")
}
