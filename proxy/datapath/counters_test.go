package datapath

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// The names in drops must have the same order as the DROP_ constants in step.h.
func TestDropsHaveNames(t *testing.T) {
	source, err := os.ReadFile("../bpf/core/step.h")
	if err != nil {
		t.Fatal(err)
	}
	reasons := regexp.MustCompile(`(?m)^\tDROP_(\w+),`).FindAllStringSubmatch(string(source), -1)
	if len(reasons) != len(drops) {
		t.Fatalf("step.h has %d reasons, drops %d names", len(reasons), len(drops))
	}
	for i, r := range reasons[1:] {
		if want := strings.ToLower(r[1]); drops[i+1] != want {
			t.Errorf("drops[%d] is %s, want %s", i+1, drops[i+1], want)
		}
	}
}
