package node

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"sttcp/cluster"
	"sttcp/configs"
	"sttcp/proxy/status"
)

func TestLockDir(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	f, err := lockDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := lockDir(dir); !errors.Is(err, ErrLocked) {
		t.Errorf("second lock: %v", err)
	}
	f.Close()
	if f, err = lockDir(dir); err != nil {
		t.Fatal(err)
	}
	f.Close()
}

func TestBackendStatus(t *testing.T) {
	cfg := testConfig(t)
	at := time.Unix(99, 0)
	b := &backend{controller: &fakeProxy{&world{}}, cfg: cfg, version: "v1", started: at, served: new(atomic.Bool), logLost: func() uint64 { return 0 }}
	st := b.Status()
	if !st.Starting {
		t.Error("it counts as ready before it is")
	}
	b.served.Store(true)
	if st = b.Status(); st.Starting || st.Node != "g1" || st.Role != "gateway" || st.Version != "v1" || st.Started != at || st.PID != os.Getpid() {
		t.Errorf("node: %+v", st)
	}
	vips := []cluster.VirtualIP{{Name: "front", Active: "g1", Term: 1, Synced: []string{"g1"}}}
	if !reflect.DeepEqual(st.VirtualIPs, vips) {
		t.Errorf("virtual IPs: %+v", st.VirtualIPs)
	}
	if len(st.Services) != 2 || len(st.Servers) != 1 || st.Plane.Packets != 9 {
		t.Errorf("services %+v, servers %+v, data plane %+v", st.Services, st.Servers, st.Plane)
	}
	want := []string{
		"service web: shared state not verified",
		"no second gateway: connections survive a restart of this daemon, but not of this host",
		"service ssh is frozen: its clients wait until `sttcp service thaw ssh`",
		"service web would not survive",
	}
	if !slices.EqualFunc(st.Findings, want, func(f status.Finding, text string) bool { return f.Text == text }) {
		t.Errorf("findings %q", st.Findings)
	}
	if len(cfg.Warnings) != 1 {
		t.Error("the configuration was changed")
	}
}

func TestLogger(t *testing.T) {
	for _, tc := range []struct {
		cfg  configs.Log
		want string
	}{
		{configs.Log{Level: "info", Format: configs.LogText}, "level=INFO msg=i\nlevel=ERROR msg=e\n"},
		{configs.Log{Level: "debug", Format: configs.LogText}, "level=DEBUG msg=d\nlevel=INFO msg=i\nlevel=ERROR msg=e\n"},
		{configs.Log{Level: "error", Format: configs.LogJSON}, `"level":"ERROR","msg":"e"}` + "\n"},
	} {
		var buf bytes.Buffer
		log := NewLogger(tc.cfg, &buf)
		log.Debug("d")
		log.Info("i")
		log.Error("e")
		if got := withoutTime(buf.String()); got != tc.want {
			t.Errorf("%+v logs\n%swant\n%s", tc.cfg, got, tc.want)
		}
	}
	if !NewLogger(configs.Log{}, os.Stderr).Enabled(t.Context(), slog.LevelInfo) {
		t.Error("no level means more than info")
	}
}

// withoutTime removes the time from each line.
func withoutTime(s string) string {
	var b strings.Builder
	for line := range strings.Lines(s) {
		_, rest, _ := strings.Cut(line, " ")
		if strings.HasPrefix(line, "{") {
			_, rest, _ = strings.Cut(line, `",`)
		}
		b.WriteString(rest)
	}
	return b.String()
}
