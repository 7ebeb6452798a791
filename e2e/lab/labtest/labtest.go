// Package labtest creates labs for tests and removes them afterwards.
package labtest

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"sttcp/e2e/lab"
)

// New builds a lab that is closed when the test ends. If the test has failed, New logs the output
// of the lab's programs. Without root the test is skipped, or fails if CI=true.
func New(t testing.TB, opt lab.Options) *lab.Lab {
	t.Helper()
	if os.Geteuid() != 0 && os.Getenv("CI") != "true" {
		t.Skip("network namespaces need root")
	}
	l, err := lab.New(opt)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		logs, _ := filepath.Glob(filepath.Join(l.Dir, "*.log")) // the pattern is correct
		for _, path := range logs {
			if text, err := os.ReadFile(path); t.Failed() && err == nil {
				t.Logf("%s:\n%s", filepath.Base(path), text[max(0, len(text)-4096):])
			}
		}
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	})
	return l
}

// Rand returns the source of a test's random choices, and logs its seed. STTCP_SEED sets the seed.
func Rand(t testing.TB) *rand.Rand {
	t.Helper()
	seed := uint64(time.Now().UnixNano())
	if text := os.Getenv("STTCP_SEED"); text != "" {
		var err error
		if seed, err = strconv.ParseUint(text, 10, 64); err != nil {
			t.Fatalf("STTCP_SEED: %v", err)
		}
	}
	t.Logf("STTCP_SEED=%d", seed)
	return rand.New(rand.NewPCG(seed, 0))
}
