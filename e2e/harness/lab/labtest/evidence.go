package labtest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/proxy/dataplane/trace"
)

// keptLabs has the directories of the labs whose evidence was kept.
var keptLabs sync.Map

// KeepIfFailed calls KeepEvidence once for a failed test. A cleanup calls it before it closes a connection.
func KeepIfFailed(t testing.TB, l *lab.Lab) {
	if !t.Failed() {
		return
	}
	if _, wasKept := keptLabs.LoadOrStore(l.Dir, true); !wasKept {
		KeepEvidence(t, l, evidenceDir(t))
	}
}

// KeepEvidence saves each host's sockets as HOST.ss, and each gateway's last records as HOST.trace. It also logs the ends
// of both, because CI keeps only the log.
func KeepEvidence(t testing.TB, l *lab.Lab, dir string) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Log(err)
		return
	}
	for _, h := range l.Hosts {
		path := filepath.Join(dir, h.Name)
		if err := errors.Join(keepTrace(t, h, path+".trace"), keepSockets(t, h, path+".ss")); err != nil {
			t.Logf("keep the evidence of %s: %v", h.Name, err)
		}
	}
	t.Logf("the hosts' sockets and the gateways' traces are in %s", dir)
}

// evidenceDir returns the directory for a failed test. The next failure of that test overwrites the files.
func evidenceDir(t testing.TB) string {
	name := fmt.Sprintf("%s-%.200s", filepath.Base(os.Args[0]), t.Name()) // NAME_MAX is 255
	return filepath.Join(os.TempDir(), "sttcp.failed", regexp.MustCompile(`[^\w.-]`).ReplaceAllString(name, "_"))
}

func keepSockets(t testing.TB, h *lab.Host, path string) error {
	const maxSize = 1 << 20
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second) // the test's own context has ended
	defer cancel()
	sockets, err := h.Run(ctx, "ss", "-tinH")
	if err != nil {
		return err
	}
	if sockets != "" {
		t.Logf("ss -tin on %s:\n%s", h.Name, tail(sockets))
	}
	return os.WriteFile(path, []byte(sockets[:min(len(sockets), maxSize)]), 0o600)
}

func keepTrace(t testing.TB, h *lab.Host, path string) error {
	_ = os.Remove(path) // an earlier failure may have left it
	ring, err := trace.Open(h.File("bpf"))
	if errors.Is(err, fs.ErrNotExist) { // the host has no gateway, or a clean stop has removed the data plane
		return nil
	}
	if err != nil {
		return err
	}
	defer ring.Close()
	records := ring.Read()
	var text strings.Builder
	timeline := trace.NewTimeline(&text, trace.Names{}, false)
	for _, r := range records {
		timeline.Add(r)
	}
	timeline.Finish()
	t.Logf("the trace of %s:\n%s", h.Name, tail(text.String()))
	saved, err := trace.Create(path, trace.Names{})
	if err != nil {
		return err
	}
	return errors.Join(saved.Write(records), saved.Close())
}
