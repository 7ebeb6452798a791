package cli

import (
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
)

// TestCheckGivesUp checks that no form of `status --check` waits for a daemon or a file that hangs.
func TestCheckGivesUp(t *testing.T) {
	dir := t.TempDir()
	silent := func(network, address string) string {
		l, err := net.Listen(network, address)
		labtest.Must(t, err)
		t.Cleanup(func() { l.Close() })
		return l.Addr().String()
	}
	token, pipe := filepath.Join(dir, "token"), filepath.Join(dir, "pipe")
	labtest.Must(t, os.WriteFile(token, []byte(strings.Repeat("x", 32)), 0o600), unix.Mkfifo(pipe, 0o600))
	writer, err := os.OpenFile(pipe, os.O_RDWR, 0)
	labtest.Must(t, err)
	defer writer.Close()
	for _, flags := range [][]string{
		{"--socket", silent("unix", filepath.Join(dir, "admin.sock"))},
		{"--socket", silent("tcp", "127.0.0.1:0")},
		{"--socket", silent("tcp", "127.0.0.1:0"), "--token-file", token},
		{"-c", pipe},
	} {
		var out strings.Builder
		a := &app{out: &out, err: io.Discard, checkTimeout: 50 * time.Millisecond}
		status := a.run(t.Context(), append([]string{"status", "--check"}, flags...))
		if status != 3 || !strings.HasPrefix(out.String(), "STTCP UNKNOWN: no status within 50ms") {
			t.Errorf("%v: exit status %d: %s", flags, status, &out)
		}
	}
}
