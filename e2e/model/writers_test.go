//go:build cgo

package model

import (
	"maps"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// TestWriters checks that each field of struct conn is written only by the file that its comment names, apart from record.h,
// which creates a connection. It declares one field at a time const, and lets the compiler find the writes.
func TestWriters(t *testing.T) {
	core := readCore(t)
	_, body, _ := strings.Cut(core["conn.h"], "\nstruct conn {\n")
	body, _, _ = strings.Cut(body, "};")
	writerInComment := regexp.MustCompile(`/\* (\w+\.h)`)
	complaint := regexp.MustCompile(`(?m)^(\w+\.h):\d+:\d+: (error|warning):.*`)
	for field := range strings.Lines(body) {
		if strings.Contains(field, "padding") {
			continue
		}
		writer := writerInComment.FindStringSubmatch(field)
		if writer == nil {
			t.Fatalf("the comment names no writer:\n%s", field)
		}
		files := maps.Clone(core)
		files["conn.h"] = strings.Replace(core["conn.h"], field, "const "+field, 1)
		gcc := exec.Command("gcc", "-fsyntax-only", "-Wcast-qual", "-x", "c", "decide.h")
		gcc.Dir = writeCore(t, files)
		out, _ := gcc.CombinedOutput() // the writer's own statements are errors too
		writes := 0
		for _, write := range complaint.FindAllStringSubmatch(string(out), -1) {
			if write[1] == writer[1] {
				writes++
			} else if write[1] != "record.h" {
				t.Errorf("a second writer of\n%s%s", field, write[0])
			}
		}
		if isPhase := strings.Contains(field, " phase;"); writes == 0 || isPhase && writes > 1 {
			t.Errorf("%s has %d writes of\n%s%s", writer[1], writes, field, out)
		}
	}
}
