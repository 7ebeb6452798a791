package node

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"sttcp/cmd/admin"
	"sttcp/cmd/sttcp/internal/node/reload"
	"sttcp/configs"
)

// reloading runs a node whose fake next daemon records the calls.
func reloading(t *testing.T, cfg *configs.Config, w *world, l *logs) (sig chan os.Signal, wait func() error) {
	t.Helper()
	w.next = reload.ProgramExecutor{Check: func([]string, reload.LiveState) error { return w.do("check") }, Exec: func() error { return w.do("exec") }}
	return start(t, cfg, w, l)
}

const left = "new proxy\nintercept\nensure " + both + "\nannounce " + both + "\nstart proxy\ncheck\nleave\nclose proxy"

// TestReload checks that a reload leaves the connections to the next daemon, and executes it.
func TestReload(t *testing.T) {
	for name, ask := range map[string]func(*testing.T, *configs.Config, chan os.Signal){
		"by signal": func(_ *testing.T, _ *configs.Config, sig chan os.Signal) { sig <- syscall.SIGHUP },
		"by command": func(t *testing.T, cfg *configs.Config, _ chan os.Signal) {
			c := admin.Dial(filepath.Join(cfg.Node.RunDir, "admin.sock"), "")
			defer c.Close()
			if err := c.Reload(t.Context(), admin.ReloadRequest{}); err != nil {
				t.Error(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			cfg, w, l := testConfig(t), &world{}, &logs{}
			sig, wait := reloading(t, cfg, w, l)
			ask(t, cfg, sig)
			if err := wait(); err != nil {
				t.Error(err)
			}
			w.expect(t, left+"\nexec")
		})
	}
}

// TestReloadIsRefused checks that the daemon continues if the next one could not run.
func TestReloadIsRefused(t *testing.T) {
	cfg, w, l := testConfig(t), &world{fails: "check"}, &logs{}
	sig, wait := reloading(t, cfg, w, l)
	c := admin.Dial(filepath.Join(cfg.Node.RunDir, "admin.sock"), "")
	defer c.Close()
	if err := c.Reload(t.Context(), admin.ReloadRequest{}); err == nil || !strings.Contains(err.Error(), "nothing has changed: broken") {
		t.Errorf("got %v", err)
	}
	sig <- syscall.SIGHUP
	sig <- syscall.SIGTERM
	if err := wait(); err != nil {
		t.Error(err)
	}
	if w.did("exec") || w.did("leave") || !strings.Contains(l.String(), `msg="reload refused"`) {
		t.Errorf("%v\n%s", w.done, l)
	}
}

// TestStopWhileReloading checks that a signal to stop during a reload ends the node but not its connections.
func TestStopWhileReloading(t *testing.T) {
	cfg, w, l := testConfig(t), &world{}, &logs{}
	sig, wait := reloading(t, cfg, w, l)
	w.onLeave = func() {
		sig <- syscall.SIGHUP // does not count as a signal to stop
		sig <- syscall.SIGTERM
	}
	sig <- syscall.SIGHUP
	if err := wait(); err != nil {
		t.Error(err)
	}
	w.expect(t, left)
}

// TestCanFollow checks which changes of the configuration a reload refuses.
func TestCanFollow(t *testing.T) {
	was := reload.FixedSettings(testConfig(t))
	for want, change := range map[string]func(*configs.Config){
		"":                                       func(c *configs.Config) { c.Drain++ },
		"to /elsewhere: stop and start the node": func(c *configs.Config) { c.Node.RunDir = "/elsewhere" },
		"cluster from false to true: systemctl restart sttcp": func(c *configs.Config) { c.Cluster = &configs.Cluster{} },
	} {
		cfg := testConfig(t)
		cfg.Node.RunDir, cfg.Node.StateDir = value(was, "node.run_dir"), value(was, "node.state_dir")
		was := append(slices.Clone(was), "of.another=version")
		change(cfg)
		if err := reload.Check(cfg, was, reload.LiveState{}); (want == "") != (err == nil) || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	cfg := testConfig(t)
	cfg.Admin, cfg.Node.Role = configs.Admin{Listen: "127.0.0.1:9", TokenFile: "/none"}, configs.RoleWitness
	cfg.Cluster = &configs.Cluster{SecretFile: "/no/secret"}
	if err := reload.Check(cfg, nil, reload.LiveState{}); err == nil || !strings.Contains(err.Error(), "/none") || !strings.Contains(err.Error(), "/no/secret") {
		t.Errorf("without its files: %v", err)
	}
}

func value(fixed []string, key string) string {
	for _, l := range fixed {
		if v, ok := strings.CutPrefix(l, key+"="); ok {
			return v
		}
	}
	return ""
}

// TestSystemdIsToldOfAReload checks the message to systemd before a reload, see Type=notify in
// systemd.service(5).
func TestSystemdIsToldOfAReload(t *testing.T) {
	l := &lifecycle{ending: replace}
	if got := l.stopState(); !strings.HasPrefix(got, "RELOADING=1\nMONOTONIC_USEC=") {
		t.Errorf("told %q", got)
	}
}

// TestFailedStartKeepsPredecessor checks that a daemon that cannot start leaves the data plane, the addresses and the record of its
// predecessor as they are.
func TestFailedStartKeepsPredecessor(t *testing.T) {
	for fails, want := range map[string]string{
		"intercept":   "new proxy\nintercept\nleave\nclose proxy",
		"start proxy": "new proxy\nintercept\nensure " + both + "\nannounce " + both + "\nstart proxy\nleave\nclose proxy",
	} {
		cfg := testConfig(t)
		sig, wait := start(t, cfg, &world{}, &logs{})
		sig <- syscall.SIGUSR2
		if err := wait(); err != nil {
			t.Fatal(err)
		}
		w := &world{fails: fails}
		if err := runs(cfg, w, &logs{}); !errors.Is(err, errBroken) {
			t.Errorf("%s: %v", fails, err)
		}
		w.expect(t, want)
		if !HasPredecessor(cfg.Node) {
			t.Errorf("%s: the record is gone", fails)
		}
	}
}
