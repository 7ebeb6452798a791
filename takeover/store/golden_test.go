package store

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"sttcp/e2e/golden"
)

func TestGoldenFile(t *testing.T) {
	const slotSize = 4096
	path := filepath.Join(t.TempDir(), "file")
	s, err := OpenSized(path, slotSize)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(s.Write([]byte("first")), s.Write([]byte("second")), s.Close()); err != nil {
		t.Fatal(err)
	}
	written, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	golden.Bytes(t, "store", written)
	if content, err := Read("testdata/golden/store", slotSize); err != nil || string(content) != "second" {
		t.Errorf("read %q, %v", content, err)
	}
}
