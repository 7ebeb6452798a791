package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"sttcp/cmd/admin/events"
	"sttcp/cmd/sttcp/internal/node/backend"
	"sttcp/cmd/sttcp/internal/node/host"
	"sttcp/cmd/sttcp/internal/node/reload"
	"sttcp/configs"
	"sttcp/proxy/controller"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/support/requestlog"
	"sttcp/takeover/vip"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var errBroken = errors.New("broken for the test")

// world records the steps of the fake parts in their order.
type world struct {
	mu    sync.Mutex
	done  []string
	fails string // step that fails
	once  bool   // it fails only once

	changed func(remover string) // reports a change of the host's network
	gone    bool                 // the interface is missing at the first attempt
	absent  bool                 // the interface is always missing

	onStop  func(context.Context) // called in Stop
	onLeave func()                // called in Detach
	next    reload.ProgramExecutor
}

func (w *world) did(step string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Contains(w.done, step)
}

// count returns how often a step was done.
func (w *world) count(step string) (n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.done {
		if s == step {
			n++
		}
	}
	return n
}

func (w *world) do(step string) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.done = append(w.done, step)
	if step == w.fails {
		if w.once {
			w.fails = ""
		}
		return errBroken
	}
	return nil
}

func (w *world) system() kernelFuncs {
	addressFuncs := host.AddressFuncs{
		Ensure: func(a []vip.Addr) ([]vip.Addr, error) {
			if w.absent {
				return nil, errors.Join(w.do("no eth0"), vip.ErrNoInterface)
			}
			if w.gone {
				w.gone = false
				w.changed("")
				return nil, errors.Join(w.do("no eth0"), vip.ErrNoInterface)
			}
			return a[:1], w.do("ensure " + fmt.Sprint(a))
		},
		CheckConflict: func([]vip.Addr) error { return nil },
		Remove: func(a []vip.Addr) ([]netip.Addr, error) {
			return nil, w.do("remove " + fmt.Sprint(a))
		},
		RemoveOthers: func([]vip.Addr) ([]netip.Addr, error) { return nil, nil },
		Own:          func() ([]netip.Addr, error) { return nil, nil },
		Sweep:        time.Hour,
		Watch: func(changed func(string)) (io.Closer, error) {
			w.changed = changed
			return io.NopCloser(nil), nil
		},
		NewAnnouncer: func([]vip.Addr, *slog.Logger) (host.Announcer, error) { return fakeAnnouncer{w: w}, nil },
	}
	return kernelFuncs{
		addressFuncs: addressFuncs,
		check:        func(*configs.Config) error { return nil },
		newProxy: func(_ *configs.Config, _, _ *slog.Logger, _ *requestlog.Log) (proxyController, error) {
			return &fakeProxy{w: w}, w.do("new proxy")
		},
	}
}

type fakeAnnouncer struct {
	host.Announcer
	w *world
}

func (a fakeAnnouncer) Announce(addrs []vip.Addr) { _ = a.w.do("announce " + fmt.Sprint(addrs)) }
func (a fakeAnnouncer) Repeat([]vip.Addr)         {}
func (a fakeAnnouncer) Close() error              { return nil }

type fakeProxy struct {
	backend.Proxy
	w *world
}

func (p *fakeProxy) Intercept() error { return p.w.do("intercept") }

func (p *fakeProxy) FollowHost(*configs.VirtualIP) error { return p.w.do("follow") }

func (p *fakeProxy) PrepareHost() ([]string, error) { return nil, p.w.do("prepare") }

func (p *fakeProxy) Start() error { return p.w.do("start proxy") }

func (p *fakeProxy) Detach() int {
	if p.w.onLeave != nil {
		p.w.onLeave()
	}
	_ = p.w.do("leave")
	return 2
}

func (p *fakeProxy) Stop(ctx context.Context) int {
	if p.w.onStop != nil {
		p.w.onStop(ctx)
	}
	_ = p.w.do("stop proxy")
	return 3
}

func (p *fakeProxy) Close() error { return p.w.do("close proxy") }

func (p *fakeProxy) Services() []status.Service {
	return []status.Service{{Name: "web", Connections: 5, Accepted: 7}, {Name: "ssh", Frozen: true}}
}

func (p *fakeProxy) Servers() []status.Server { return make([]status.Server, 1) }

func (p *fakeProxy) Counters() (datapath.Counters, error) {
	return datapath.Counters{Packets: 9}, nil
}

func (*fakeProxy) Workers() *status.Workers { return nil }
func (*fakeProxy) DiskProblem() error       { return nil }
func (*fakeProxy) ResetFrom([]netip.Addr)   {}

func (*fakeProxy) SetAddresses(configs.ResolvedAddresses) error { return nil }
func (*fakeProxy) ContinueChecks(controller.HealthProgress)     {}
func (*fakeProxy) Checks() controller.HealthProgress            { return nil }

func (*fakeProxy) AwaitWorker(context.Context) {}
func (*fakeProxy) AwaitChecks(context.Context) {}

func (p *fakeProxy) Findings() []status.Finding {
	return []status.Finding{{Kind: status.Unprotected, Service: "web", Text: "service web would not survive"}}
}

// testConfig returns a node with two addresses and temporary directories.
func testConfig(t *testing.T) *configs.Config {
	dir := t.TempDir()
	server := configs.Server{Name: "s1", Address: netip.MustParseAddr("10.9.0.11")}
	return &configs.Config{
		Node: configs.Node{
			Name: "g1", Role: configs.RoleGateway,
			RunDir: filepath.Join(dir, "run"), StateDir: filepath.Join(dir, "state"),
		},
		VirtualIPs: []configs.VirtualIP{{
			Name: "front",
			Addresses: []configs.VIPAddress{
				{Address: netip.MustParseAddr("10.9.0.100"), Interface: "eth0"},
				{Address: netip.MustParseAddr("fd00::100"), Interface: "eth0"},
			},
			Services: []configs.Service{
				{Name: "web", Legs: 2, Servers: []configs.Server{server, server}},
				{Name: "ssh", Legs: 1, Servers: []configs.Server{server}},
				{Name: "idle", Legs: 2},
			},
		}},
		Admin:    configs.Admin{Listen: "admin.sock"},
		Drain:    time.Minute,
		Warnings: []string{"service web: shared state not verified"},
	}
}

// logs is a log that tests can read.
type logs struct {
	ready func() // called when the node is ready

	mu  sync.Mutex
	buf bytes.Buffer
}

func (l *logs) Write(p []byte) (int, error) {
	if l.ready != nil && bytes.Contains(p, []byte(" msg=ready ")) {
		l.ready()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(p)
}

func (l *logs) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.String()
}

func (l *logs) options() Options {
	return Options{Version: "v1", Events: events.NewBuffer(), LogLost: func() uint64 { return 0 }, Log: slog.New(slog.NewTextHandler(l, nil))}
}

// expect compares the recorded steps with a text of one step per line.
func (w *world) expect(t *testing.T, want string) {
	t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	if lines := strings.Split(strings.TrimSpace(want), "\n"); !slices.Equal(w.done, lines) {
		t.Errorf("done:\n%s\nwant:\n%s", strings.Join(w.done, "\n"), want)
	}
}

// nothingLeft checks that the node has removed its socket and its lock.
func nothingLeft(t *testing.T, cfg *configs.Config) {
	t.Helper()
	if _, err := os.Lstat(filepath.Join(cfg.Node.RunDir, cfg.Admin.Listen)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the admin socket is left: %v", err)
	}
	l, err := lockDir(cfg.Node.RunDir)
	if err != nil {
		t.Errorf("the lock is left: %v", err)
		return
	}
	l.Close()
}
