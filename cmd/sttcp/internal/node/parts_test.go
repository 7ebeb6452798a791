package node

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sttcp/configs"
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
