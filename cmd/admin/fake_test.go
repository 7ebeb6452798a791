package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"sttcp/cluster"
	"sttcp/cmd/admin/events"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/operator/ops"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var started = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

// errNotReady is the error of an operation that the fake refuses.
var errNotReady = errors.New("make server s1 of service web ready: the service is not frozen")

// fake is a node with one service and two servers.
type fake struct {
	mu     sync.Mutex
	state  map[string]servers.State
	frozen bool
	calls  []string
	role   string // "" means gateway
	active string // the active gateway
}

func newFake() *fake {
	return &fake{state: map[string]servers.State{"s1": "up", "s2": "up"}, active: "g1"}
}

func (f *fake) Role() string { return f.role }

func (f *fake) Status() Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	return Status{
		Node: "g1", Role: "gateway", Version: "v1.2.3", PID: 42, Started: started,
		VirtualIPs: []cluster.VirtualIP{{Name: "front", Active: f.active, Term: 1, Synced: []string{"g1"}}},
		Nodes:      []cluster.Node{{Name: "g1", Role: "gateway", Alive: true, Version: "v1.2.3", ConfigMatches: true, Self: true, Connected: true}},
		Services: []status.Service{{
			Name: "web", VirtualIP: "front", Connections: 3, ProtectedConnections: 2, HalfOpen: 1, Frozen: f.frozen, Accepted: 9,
			LagLimitSeconds: 2,
			BytesIn:         10, BytesOut: 20, Ended: map[string]uint64{"client_closed": 6}, Unprotected: "s2 is down", Help: "start it",
		}},
		Servers:  f.list(),
		Plane:    &datapath.Counters{Packets: 1, Switches: 2, Dropped: map[string]uint64{"no_connection": 3}},
		Findings: []status.Finding{{Kind: status.ConfigWarning, Text: "service web: shared state not verified"}},
	}
}

func (f *fake) Servers() []status.Server {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.list()
}

func (f *fake) list() []status.Server {
	var out []status.Server
	for i, name := range []string{"s1", "s2"} {
		out = append(out, status.Server{
			Service: "web", Name: name, Address: fmt.Sprintf("10.9.0.1%d", i+1), State: f.state[name],
			Since: started, Healthy: true, Legs: 3, Primaries: 1 + i,
		})
	}
	return out
}

func (f *fake) Connections(yield func(status.Connection) bool) {
	slices.Values([]status.Connection{{
		Service: "web", ID: 7, Client: "10.8.0.10:5000", Address: "10.9.0.100:80", Primary: "s1", In: 1, Out: 2,
		Protected: true, Legs: []status.Leg{{Server: "s1", Up: true}, {Server: "s2"}},
	}, {
		Service: "web", ID: 8, Client: "[2001:db8::7]:5000", Address: "[2001:db8::100]:80", Primary: "s2",
		Unprotected: "s1 is down", Legs: []status.Leg{{Server: "s2", Up: true}},
	}})(yield)
}

func (f *fake) FailOver(context.Context, uint64) (ops.Failover, error) {
	return ops.Failover{}, nil
}

func (f *fake) Kill(_ context.Context, ids []uint64) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls = append(f.calls, fmt.Sprint("kill ", ids))
	return nil
}

func (f *fake) Run(_ context.Context, o ops.Operation) (ops.Outcome, error) {
	cost, err := f.operation(o.Action, o.Name, o.Confirmed)
	return ops.Outcome{Cost: cost}, err
}

func (f *fake) operation(op servers.Action, name string, confirmed bool) ([]string, error) {
	switch op {
	case servers.FreezeService, servers.ThawService:
		return nil, f.freeze(name, op == servers.FreezeService)
	case servers.ReadyServer:
		if !confirmed && name == "s1" {
			return nil, errNotReady
		}
		return nil, f.set(name, "up")
	}
	return []string{"it costs nothing"}, f.set(name, servers.State(op))
}

func (f *fake) set(name string, state servers.State) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.state[name] == "" {
		return fmt.Errorf("server %q: %w", name, ops.ErrUnknown)
	}
	f.calls = append(f.calls, name+" "+string(state))
	f.state[name] = state
	return nil
}

func (f *fake) freeze(name string, on bool) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if name != "web" {
		return fmt.Errorf("service %q: %w", name, ops.ErrUnknown)
	}
	f.frozen = on
	return nil
}

func (f *fake) Reload() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls = append(f.calls, "reload")
	if f.role == RoleWitness {
		return errors.New("nothing has changed: a.yaml:3: node: unknown key")
	}
	return nil
}

func (f *fake) Switchover(o SwitchoverRequest) error {
	vip, to := o.VIP, o.To
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case vip != "front":
		return fmt.Errorf("virtual IP %q: %w", vip, ops.ErrUnknown)
	case to == "g1":
		return errors.New("hand over front: g1 has it")
	}
	f.active = cmp.Or(to, "g2")
	return nil
}

var quiet = slog.New(slog.NewTextHandler(io.Discard, nil))

func serveUnix(t *testing.T, b Backend) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "admin.sock")
	serve(t, b, Options{Network: "unix", Address: path})
	return path
}

func serve(t *testing.T, b Backend, o Options) *Server {
	t.Helper()
	o.Log, o.Events = quiet, events.NewBuffer()
	s, err := Serve(b, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return s
}

func dial(t *testing.T, addr, token string) *Client {
	c := Dial(addr, token)
	t.Cleanup(c.Close)
	return c
}
