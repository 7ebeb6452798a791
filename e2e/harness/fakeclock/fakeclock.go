// Package fakeclock runs tests with the fake clock of testing/synctest.
package fakeclock

import (
	"runtime"
	"testing"
	"testing/synctest"
)

// Test is synctest.Test on one processor. The test must not be parallel, because this limit applies to the whole process.
//
// In Go 1.26, all timers of a bubble share one context of the race detector, and a goroutine that finds its timer due runs it
// itself (unlockAndRun in runtime/time.go). If two do that at once, the detector crashes: see https://go.dev/issue/78156.
// It also finds races on one processor, because it judges the order of events, not their times.
func Test(t *testing.T, test func(*testing.T)) {
	t.Helper()
	t.Setenv("GOMAXPROCS", "1") // panics in a parallel test
	prev := runtime.GOMAXPROCS(1)
	defer runtime.GOMAXPROCS(prev)
	synctest.Test(t, test)
}
