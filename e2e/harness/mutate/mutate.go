// Package mutate does mutation testing: it runs a package's tests with a deliberate bug in the source, to show that they
// catch it.
package mutate

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab/labtest"
)

// Mutation replaces some text in a source file.
type Mutation struct {
	File     string // relative to the folder of the running test
	Old, New string // Old must occur exactly once
}

// Test runs the current package's tests that match a pattern, with the mutation and with -short, and returns their
// output. That needs a compilation. So without STTCP_FULL=1, it only checks that the mutation still applies.
func (m Mutation) Test(t *testing.T, pattern string) (output string, hasRun bool) {
	t.Helper()
	source, err := os.ReadFile(m.File)
	if err != nil {
		t.Fatal(err)
	}
	if n := strings.Count(string(source), m.Old); n != 1 {
		t.Fatalf("%s contains %q %d times", m.File, m.Old, n)
	}
	if !labtest.Full() {
		return "", false
	}
	overlay := writeOverlay(t, m.File, strings.Replace(string(source), m.Old, m.New, 1))
	out, _ := exec.Command("go", "test", "-vet=off", "-short", "-overlay", overlay, "-run", pattern).CombinedOutput()
	return string(out), true
}

// writeOverlay returns the path of a file for go test -overlay that gives a source file another content.
func writeOverlay(t *testing.T, file, content string) string {
	dir := t.TempDir()
	replacement, overlay := filepath.Join(dir, filepath.Base(file)), filepath.Join(dir, "overlay.json")
	index, err := json.Marshal(struct{ Replace map[string]string }{map[string]string{file: replacement}})
	if err != nil {
		t.Fatal(err)
	}
	for path, content := range map[string][]byte{replacement: []byte(content), overlay: index} {
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return overlay
}
