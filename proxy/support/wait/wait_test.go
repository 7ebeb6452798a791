package wait

import (
	"os/exec"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestRunningTimeoutLeavesOutStop(t *testing.T) {
	const timeout, stop = time.Second, time.Second
	began := time.Now()
	ctx, cancel := WithRunningTimeout(t.Context(), timeout)
	defer cancel()
	if err := exec.Command("sh", "-c", "kill -STOP $PPID; sleep 1; kill -CONT $PPID").Run(); err != nil {
		t.Fatal(err)
	}
	<-ctx.Done()
	if took := time.Since(began); took < timeout+stop-precision {
		t.Errorf("the timeout has expired after %v, of which the process was stopped for %v", took, stop)
	}
}

func TestAfterRunning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 5 * precision / 2
		for stopAt, wantCalls := range map[time.Duration]int64{0: 0, precision: 0, limit - 1: 0, limit + 1: 1, 10 * limit: 1} {
			var calls atomic.Int64
			stop := AfterRunning(limit, func() { calls.Add(1) })
			time.Sleep(stopAt)
			wasPrevented := stop()
			time.Sleep(2 * limit)
			if calls.Load() != wantCalls || wasPrevented != (wantCalls == 0) {
				t.Errorf("stopped after %v: %d calls, and stop returns %v", stopAt, calls.Load(), wasPrevented)
			}
		}
	})
}
