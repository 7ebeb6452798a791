package content_test

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sttcp/e2e/harness/rig/content"
)

func TestContent(t *testing.T) {
	c := content.Content{Seed: 1, Size: 100_003}
	all, err := io.ReadAll(c.Reader())
	if err != nil || int64(len(all)) != c.Size {
		t.Fatalf("read %d bytes, %v", len(all), err)
	}
	path := filepath.Join(t.TempDir(), "sub", "file")
	if err := c.WriteFile(path); err != nil {
		t.Fatal(err)
	}
	if file, err := os.ReadFile(path); err != nil || !bytes.Equal(file, all) {
		t.Errorf("the file has other bytes, %v", err)
	}
	if err := c.Check(bytes.NewReader(append(all, "more"...))); err != nil {
		t.Error(err)
	}
	if err := c.Check(bytes.NewReader(all[1:])); !errors.Is(err, content.ErrWrong) {
		t.Errorf("other bytes: %v", err)
	}
	if err := c.Check(bytes.NewReader(all[:9])); !errors.Is(err, io.EOF) {
		t.Errorf("bytes are missing: %v", err)
	}
	check := c.Checker()
	if _, err := check.Write(all[:70_000]); err != nil {
		t.Error(err)
	}
	all[90_000]++
	if _, err := check.Write(all[70_000:]); err == nil || !strings.HasSuffix(err.Error(), "offset 90000") {
		t.Errorf("a wrong byte: %v", err)
	}
	if _, err := c.Checker().Write(make([]byte, 1)); err == nil {
		t.Error("no error for a wrong first byte")
	}
}
