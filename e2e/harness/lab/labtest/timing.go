package labtest

import (
	"os"
	"testing"
	"time"
)

// Timing reports whether tests must enforce their limits on pauses and rates (STTCP_TIMING=1). `make test-timing` sets the
// variable, and runs one test at a time. In any other run, a duration says more about the machine's load than about the
// gateway.
func Timing() bool { return os.Getenv("STTCP_TIMING") == "1" }

// Within logs a measured time. If Timing is true, a time above the bound fails the test.
func Within(t testing.TB, what string, took, bound time.Duration) {
	t.Helper()
	report := t.Logf
	if Timing() && took > bound {
		report = t.Errorf
	}
	report("%s: %v (bound: %v)", what, took.Round(100*time.Microsecond), bound)
}

// NeedTiming skips the test unless Timing is true. Use it in a test that asserts only durations.
func NeedTiming(t testing.TB) {
	t.Helper()
	if !Timing() {
		t.Skip("the test judges times: run `make test-timing`")
	}
}
