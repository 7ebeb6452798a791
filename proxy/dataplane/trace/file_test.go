package trace_test

import (
	"io"
	"os"
	"path/filepath"
	"testing"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/trace"
)

// publicFile returns a new file that all users can read.
func publicFile(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "trace")
	labtest.Must(t, os.WriteFile(path, nil, 0o600), os.Chmod(path, 0o644))
	return path
}

func savePrivately(t *testing.T, path string) {
	t.Helper()
	w, err := trace.Create(path, trace.Names{})
	labtest.Must(t, err)
	labtest.Must(t, w.Close())
	info, err := os.Stat(path)
	labtest.Must(t, err)
	if info.Mode() != 0o600 || info.Size() == 0 {
		t.Errorf("the trace has the mode %v and %d bytes", info.Mode(), info.Size())
	}
}

func TestTraceReplacesPublicFile(t *testing.T) {
	path := publicFile(t)
	reader, err := os.Open(path)
	labtest.Must(t, err)
	defer func() { _ = reader.Close() }()
	savePrivately(t, path)
	if seen, _ := io.ReadAll(reader); len(seen) > 0 {
		t.Errorf("a user who had opened the former file reads %d bytes", len(seen))
	}
}

func TestTraceBehindLinkIsPrivate(t *testing.T) {
	path := publicFile(t)
	labtest.Must(t, os.Symlink(path, path+".link"))
	savePrivately(t, path+".link")
}
