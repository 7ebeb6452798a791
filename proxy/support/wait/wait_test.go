package wait

import (
	"os/exec"
	"testing"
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
