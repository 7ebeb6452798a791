// Package labtest creates labs for tests and removes them afterwards.
package labtest

import (
	"cmp"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/proxy/support/panics"
)

// NeedRoot skips a test that runs with -short or without root. With CI=true, the lack of root fails the test.
func NeedRoot(t testing.TB) {
	t.Helper()
	switch {
	case testing.Short():
		t.Skip("-short omits the tests that need root")
	case os.Geteuid() == 0:
	case os.Getenv("CI") == "true":
		t.Fatal("the test needs root")
	default:
		t.Skip("the test needs root")
	}
}

// Duration returns how long an open-ended test should run: STTCP_DURATION if that is set, and otherwise usual.
func Duration(t testing.TB, usual time.Duration) time.Duration {
	t.Helper()
	text := os.Getenv("STTCP_DURATION")
	if text == "" {
		return usual
	}
	duration, err := time.ParseDuration(text)
	if err != nil {
		t.Fatalf("STTCP_DURATION: %v", err)
	}
	return duration
}

// New builds a lab that is closed when the test ends. If the test has failed, New logs the output
// of the lab's programs, and calls KeepIfFailed. A panic that a gateway has contained fails the test. New calls NeedRoot.
func New(t testing.TB, opt lab.Options) *lab.Lab {
	t.Helper()
	NeedRoot(t)
	l, err := lab.New(opt)
	if err != nil {
		t.Fatal(err)
	}
	_, isBenchmark := t.(*testing.B)
	l.TracesAll = !Timing() && !isBenchmark
	t.Cleanup(func() {
		logs, _ := filepath.Glob(filepath.Join(l.Dir, "*.log")) // the pattern is correct
		for _, path := range logs {
			if text, _ := os.ReadFile(path); strings.Contains(string(text), panics.Message) {
				t.Errorf("%s has a panic", filepath.Base(path))
			}
		}
		for _, path := range logs {
			if text, err := os.ReadFile(path); t.Failed() && err == nil {
				t.Logf("%s:\n%s", filepath.Base(path), tail(string(text)))
			}
		}
		KeepIfFailed(t, l)
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	})
	return l
}

// ContainPanics makes the code under test contain its panics, as in the daemon. The test fails unless there are exactly `want`
// of them. It must not run in parallel with other tests.
func ContainPanics(t testing.TB, want uint64) {
	panics.LogTo(slog.New(slog.DiscardHandler))
	t.Cleanup(func() {
		panics.LogTo(nil)
		if got := panics.TakeCount(); got != want {
			t.Errorf("%d panics were counted, want %d", got, want)
		}
	})
}

// EmptyHost returns a host without cables, in a lab of its own: see New and lab.Lab.AddEmptyHost.
func EmptyHost(t testing.TB) *lab.Host {
	t.Helper()
	h, err := New(t, lab.Options{}).AddEmptyHost("host")
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// tailSize is the number of bytes that a failed test shows of each log.
const tailSize = 4096

// tail returns the end of a log, and before it the first warnings and errors of the rest, which often have the cause.
func tail(log string) string {
	log = withoutRepeats(log)
	cut := max(0, len(log)-tailSize)
	var warnings strings.Builder
	for line := range strings.Lines(log[:cut]) {
		isWarning := strings.Contains(line, "level=WARN") || strings.Contains(line, "level=ERROR")
		if isWarning && warnings.Len() < tailSize {
			warnings.WriteString(line)
		}
	}
	return warnings.String() + log[cut:]
}

// withoutRepeats returns a log in which a repeated line appears once, with its count.
func withoutRepeats(log string) string {
	var short strings.Builder
	lines := strings.Split(strings.TrimSuffix(log, "\n"), "\n")
	for len(lines) > 0 {
		count := 1
		for count < len(lines) && lines[count] == lines[0] {
			count++
		}
		short.WriteString(lines[0])
		if count > 1 {
			fmt.Fprintf(&short, " (%d times)", count)
		}
		short.WriteByte('\n')
		lines = lines[count:]
	}
	return short.String()
}

// Seed returns the seed of a test's random choices, and logs it. The seed is the same in every run, so that a failure
// points to a change of the code. STTCP_SEED sets another seed, as `make search` does.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("STTCP_SEED"), "1"), 10, 64)
	if err != nil {
		t.Fatalf("STTCP_SEED: %v", err)
	}
	t.Logf("STTCP_SEED=%d", seed)
	return seed
}

// Rand returns the source of a test's random choices: see Seed.
func Rand(t testing.TB) *rand.Rand {
	t.Helper()
	return rand.New(rand.NewPCG(Seed(t), 0))
}

// Seeds returns count consecutive seeds for the runs of a simulation. They begin at Seed, so STTCP_SEED=N repeats run N
// first.
func Seeds(t testing.TB, count int) []uint64 {
	t.Helper()
	first, seeds := Seed(t), make([]uint64, count)
	for i := range seeds {
		seeds[i] = first + uint64(i)
	}
	return seeds
}
