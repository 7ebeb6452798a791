package golden

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
)

// Update reports whether tests should rewrite their golden files.
func Update() bool { return os.Getenv("STTCP_UPDATE") != "" }

func howToUpdate(t testing.TB) string {
	test, _, _ := strings.Cut(t.Name(), "/")
	return fmt.Sprintf("if the change is intended, run %s with STTCP_UPDATE=1, and review the diff", test)
}

// File checks that a file contains exactly the given text.
func File(t testing.TB, path, text string) {
	t.Helper()
	if Update() {
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	stored, err := os.ReadFile(path)
	if err != nil {
		t.Fatalf("%v; %s", err, howToUpdate(t))
	}
	got, want := strings.SplitAfter(text+"(end)", "\n"), strings.SplitAfter(string(stored)+"(end)", "\n")
	for i := range min(len(got), len(want)) {
		if got[i] != want[i] {
			t.Errorf("%s:%d has %q, but the result is %q; %s", path, i+1, want[i], got[i], howToUpdate(t))
			return
		}
	}
}

// Scripts prepares a test whose expected output is part of its scripts, as with the libraries datadriven and testscript.
func Scripts(t testing.TB) {
	if rewrite := flag.Lookup("rewrite"); rewrite != nil && Update() { // datadriven's own switch
		_ = rewrite.Value.Set("true") // the value is valid
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(howToUpdate(t))
		}
	})
}
