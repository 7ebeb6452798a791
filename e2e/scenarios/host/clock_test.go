package host

import (
	"context"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestTimeNamespace checks that `run` and `doctor` refuse a time namespace only if it has an offset. Container runtimes make
// namespaces without one.
func TestTimeNamespace(t *testing.T) {
	t.Parallel()
	w, before := newEcho(t, "0s")
	w.Must(w.Gateway.Signal(unix.SIGTERM))
	w.WaitExit()
	program, err := rig.Program()
	w.Must(err)
	inNamespace := func(offset, command string) []string {
		return []string{"--time", offset, "--fork", "--kill-child", program, command, "-c", w.Gateway.File}
	}

	for offset, reason := range map[string]string{
		"--monotonic=3600": "shifts the monotonic clock by 1h0m0s", "--boottime=-1": "shifts the boottime clock by -1s",
	} {
		for _, command := range []string{"run", "doctor"} {
			ctx, cancel := context.WithTimeout(w.Ctx, world.Patience/2)
			out, err := w.Gateway.Host.Run(ctx, "unshare", inNamespace(offset, command)...)
			cancel()
			if err == nil || !strings.Contains(out+err.Error(), reason) {
				t.Fatalf("%s with %s: %v\n%s", command, offset, err, out)
			}
		}
	}
	w.CheckGone(before)

	out, _ := w.Gateway.Host.Run(w.Ctx, "unshare", inNamespace("--monotonic=0", "doctor")...) // other checks may fail
	if !strings.Contains(out, "ok   no time namespace shifts the clocks") {
		t.Errorf("doctor without an offset:\n%s", out)
	}
	w.Gateway.Process, err = w.Gateway.Host.Start("sttcp", exec.Command("unshare", inNamespace("--monotonic=0", "run")...))
	w.Must(err)
	w.Must(w.Gateway.WaitUp(w.Ctx))
	w.Echoes(w.Dial(lab.VIP4, 7))
}
