package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"reflect"
	"strings"
	"sync"
	"testing"

	"sttcp/cluster"
	"sttcp/cmd/admin/events"
	"sttcp/e2e/harness/golden"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
)

// ask sends a request without Client, and returns the text of the response.
func ask(t *testing.T, sock, name, body string) (code int, response string) {
	t.Helper()
	resp, err := dial(t, sock, "").http.Post("http://x/v1/"+name, "", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(text)
}

func TestRequests(t *testing.T) {
	sock := serveUnix(t, newFake())
	for _, tc := range []struct {
		name, body string
		code       int
		want       string // part of the response
	}{
		{"status", "", 200, `"node":"g1"`},
		{"servers", "", 200, `{"servers":[{"service":"web","name":"s1",`},
		{"connections", "", 200, `{"connections":[{"service":"web","id":7,`},
		{"connections", `{"client":"2001:db8::/64","server":"s2","service":"web"}`, 200, `{"connections":[{"service":"web","id":8,`},
		{"connections", `{"client":"x"}`, 409, `client "x" is not ADDRESS`},
		{"connections", `{"service":"db"}`, 200, `{"connections":[],"more":0}`},
		{"kill", `{"client":"10.8.0.10:5000"}`, 200, `1`},
		{"kill", `{"service":"web"}`, 409, `2 connections match`},
		{"kill", `{"service":"web","confirmed":true}`, 200, `2`},
		{"kill", `{"confirmed":true}`, 409, `no filter given`},
		{"kill", `{"service":"db"}`, 409, `no open connection matches`},
		{"operation", `{"name":"s2","op":"drain"}`, 200, `{"servers":[{"service":"web","name":"s2","address":"10.9.0.12","state":"drain"`},
		{"operation", `{"name":"s1","op":"ready"}`, 409, `make server s1 of service web ready: the service is not frozen`},
		{"operation", `{"name":"s1","op":"ready","confirmed":true}`, 200, `"state":"up"`},
		{"operation", `{"name":"s9","op":"drain"}`, 409, `server "s9": not configured`},
		{"operation", `{"name":"s1","op":"kill"}`, 409, `op "kill" is not one of [drain maint ready promote discard freeze thaw]`},
		{"operation", `{"name":"s1","op":"maint","force":true}`, 409, `unknown field "force"`},
		{"operation", `{"name":"` + strings.Repeat("x", maxBody) + `"}`, 409, `too large`},
		{"operation", `{"name":"web","op":"freeze"}`, 200, `{}`},
		{"operation", `[]`, 409, `cannot unmarshal`},
		{"switchover", `{"vip":"front"}`, 200, `{"name":"front","holder":"g2","term":1,"in_sync":["g1"]}`},
		{"switchover", `{"vip":"front","to":"g1"}`, 409, `hand over front: g1 has it`},
		{"reload", ``, 200, `{}`},
		{"nothing", "", 404, `not found`},
	} {
		code, response := ask(t, sock, tc.name, tc.body)
		if code != tc.code || !strings.Contains(response, tc.want) {
			t.Errorf("%s %.60s:\ngot  %d %s\nwant %d ...%s", tc.name, tc.body, code, response, tc.code, tc.want)
		}
	}
}

// TestStatusGolden compares the output of `sttcp status --json` with a file. Operators' scripts depend on it.
func TestStatusGolden(t *testing.T) {
	got, err := json.MarshalIndent(newFake().Status().withLists(), "", "  ")
	if err != nil {
		t.Fatal(err)
	}
	got = append(got, '\n')
	golden.File(t, "testdata/status.json", string(got))
}

// TestStatusKeys checks the keys that operators' scripts use. It fails even if the golden file has been updated.
func TestStatusKeys(t *testing.T) {
	_, response := ask(t, serveUnix(t, newFake()), "status", "")
	var st struct {
		Node, Role *string
		VIPs       []map[string]any `json:"virtual_ips"`
		Services   []map[string]any
		Servers    []map[string]any
	}
	if err := json.Unmarshal([]byte(response), &st); err != nil {
		t.Fatal(err)
	}
	if st.Node == nil || st.Role == nil {
		t.Errorf("node or role is missing in %s", response)
	}
	number, text := reflect.TypeFor[float64](), reflect.TypeFor[string]()
	expect := func(list []map[string]any, keys map[string]reflect.Type) {
		if len(list) == 0 {
			t.Fatalf("no list with %v in %s", keys, response)
		}
		for key, typ := range keys {
			if got := reflect.TypeOf(list[0][key]); got != typ {
				t.Errorf("%s is a %v, want %v", key, got, typ)
			}
		}
	}
	expect(st.VIPs, map[string]reflect.Type{
		"name": text, "holder": text, "term": number, "in_sync": reflect.TypeFor[[]any]()})
	expect(st.Services, map[string]reflect.Type{
		"name": text, "connections": number, "two_legs": number})
	expect(st.Servers, map[string]reflect.Type{
		"service": text, "name": text, "address": text, "state": text, "since": text})
}

// TestWitness checks that a witness answers requests about servers with an error.
func TestWitness(t *testing.T) {
	f := newFake()
	f.role = RoleWitness
	sock := serveUnix(t, f)
	for name, want := range map[string]int{"status": 200, "events": 200, "servers": 409, "connections": 409, "operation": 409, "switchover": 409} {
		code, response := ask(t, sock, name, "")
		if code != want || (code == 409) != strings.Contains(response, "this node is a witness") {
			t.Errorf("%s: %d %s", name, code, response)
		}
	}
	if code, response := ask(t, sock, "reload", ""); code != 409 || !strings.Contains(response, "a.yaml:3") {
		t.Errorf("a reload that is refused: %d %s", code, response)
	}
}

func TestEvents(t *testing.T) {
	s := serve(t, newFake(), Options{Network: "unix", Address: t.TempDir() + "/a.sock"})
	log := slog.New(s.o.Events.Handler())
	c, ctx := dial(t, s.Addr().String(), ""), context.Background()
	log.Warn("one", "of", 3)
	p, err := c.Events(ctx, events.Cursor{})
	if err != nil || len(p.Events) != 1 || p.Events[0].Attrs["of"] != "3" {
		t.Errorf("events %+v, %v", p, err)
	}
	log.Info("two")
	p, err = c.Events(ctx, p.Cursor)
	if err != nil || len(p.Events) != 1 || p.Events[0].Seq != 2 {
		t.Errorf("events %+v, %v", p, err)
	}
}

// empty is a node whose lists are nil.
type empty struct{ Backend }

func (empty) Role() string { return "gateway" }
func (empty) Status() Status {
	return Status{VirtualIPs: make([]cluster.VirtualIP, 1)}
}
func (empty) Servers() []status.Server                       { return nil }
func (empty) Connections(yield func(status.Connection) bool) { yield(status.Connection{}) }

func TestListsAreNeverNull(t *testing.T) {
	sock := serveUnix(t, empty{})
	for _, path := range []string{"status", "servers"} {
		if _, response := ask(t, sock, path, ""); strings.Contains(response, "null") {
			t.Errorf("%s: null in %s", path, response)
		}
	}
}

func TestConcurrentClients(t *testing.T) {
	f := newFake()
	sock := serveUnix(t, f)
	const clients, operations = 8, 20
	var wg sync.WaitGroup
	for i := range clients {
		wg.Go(func() {
			c := dial(t, sock, "")
			for k := range operations {
				if err := oneRound(c, fmt.Sprintf("s%d", 1+(i+k)%2)); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	if len(f.calls) != clients*operations {
		t.Errorf("%d operations arrived, want %d", len(f.calls), clients*operations)
	}
}

func oneRound(c *Client, server string) error {
	ctx := context.Background()
	_, err1 := c.Operate(ctx, OperationRequest{Name: server, Op: servers.MaintServer}, nil)
	_, err2 := c.Status(ctx)
	_, err3 := c.Operate(ctx, OperationRequest{Name: "web", Op: servers.FreezeService}, nil)
	return errors.Join(err1, err2, err3)
}

// slow is a node whose Status returns after the channel answer was closed.
type slow struct {
	*fake
	asked, response chan struct{}
}

func (s slow) Status() Status {
	close(s.asked)
	<-s.response
	return Status{Node: "slow"}
}

func TestCloseWaitsForRequests(t *testing.T) {
	b := slow{fake: newFake(), asked: make(chan struct{}), response: make(chan struct{})}
	path := t.TempDir() + "/a.sock"
	s, err := Serve(b, Options{Network: "unix", Address: path, Log: quiet})
	if err != nil {
		t.Fatal(err)
	}
	got := make(chan error, 1)
	go func() {
		st, err := dial(t, path, "").Status(context.Background())
		if err == nil && st.Node != "slow" {
			err = fmt.Errorf("node is %q", st.Node)
		}
		got <- err
	}()
	<-b.asked
	over, cancel := context.WithCancel(context.Background())
	cancel()
	done := make(chan error, 1)
	go func() { done <- s.Close(context.Background()) }()
	<-s.done // the server accepts no more connections
	if _, err := os.Stat(path); !os.IsNotExist(err) {
		t.Errorf("the socket file is still there: %v", err)
	}
	close(b.response)
	if err := errors.Join(<-got, <-done); err != nil {
		t.Error(err)
	}
	if err := s.Close(over); err != nil {
		t.Errorf("second close: %v", err)
	}
}

func TestCloseCutsWhenTimeIsOver(t *testing.T) {
	b := slow{fake: newFake(), asked: make(chan struct{}), response: make(chan struct{})}
	path := t.TempDir() + "/a.sock"
	s, err := Serve(b, Options{Network: "unix", Address: path, Log: quiet})
	if err != nil {
		t.Fatal(err)
	}
	got := make(chan error, 1)
	go func() { _, err := dial(t, path, "").Status(context.Background()); got <- err }()
	<-b.asked
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if err := s.Close(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("Close: %v", err)
	}
	if err := <-got; err == nil {
		t.Error("the request that was cut gave no error")
	}
	close(b.response)
}

// crowded has more connections than a response holds. The oldest comes last.
type crowded struct{ empty }

func (crowded) Connections(yield func(status.Connection) bool) {
	for age := range int64(3*maxConnections + 1) {
		yield(status.Connection{AgeMS: age})
	}
}

func TestOldestConnectionsAreListed(t *testing.T) {
	got, err := TableOf(crowded{}).List(t.Context(), ConnFilter{})
	if err != nil || len(got.Connections) != maxConnections || got.More != 2*maxConnections+1 {
		t.Fatalf("%d connections and %d more: %v", len(got.Connections), got.More, err)
	}
	if first, last := got.Connections[0], got.Connections[maxConnections-1]; first.AgeMS != 3*maxConnections || last.AgeMS != 2*maxConnections+1 {
		t.Errorf("ages from %d to %d", first.AgeMS, last.AgeMS)
	}
}
