package notify

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"
)

const (
	// gracePeriod is the time between SIGTERM and SIGKILL. During a reload, new client connections can be delayed by this long.
	gracePeriod = 250 * time.Millisecond
	// keptOutput limits how many bytes of a failed command's output are logged.
	keptOutput = 512
)

// execute runs a command and returns the end of its output. After the timeout, or when ctx ends, it kills the command together with its
// children.
func execute(ctx context.Context, arguments, environment []string, timeout time.Duration) (output string, err error) {
	runtime.LockOSThread() // the kernel sends Pdeathsig when the thread ends
	defer runtime.UnlockOSThread()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	var out outputTail
	cmd := exec.CommandContext(ctx, arguments[0], arguments[1:]...)
	cmd.Env = environment
	cmd.Dir = "/"
	cmd.Stdout = &out
	cmd.Stderr = &out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	wasEnded := false
	cmd.Cancel = func() error {
		wasEnded = true
		return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM)
	}
	cmd.WaitDelay = gracePeriod

	switch err = cmd.Run(); {
	case wasEnded:
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // it fails if no child is left
		err = fmt.Errorf("it did not finish within notify.timeout (%v)", timeout)
	case errors.Is(err, exec.ErrWaitDelay): // the command succeeded but left a child that keeps the output open
		err = nil
	}
	return strings.TrimSpace(string(out)), err
}

// outputTail keeps the last bytes that were written to it.
type outputTail []byte

func (t *outputTail) Write(p []byte) (int, error) {
	all := append(*t, p...)
	*t = all[max(0, len(all)-keptOutput):]
	return len(p), nil
}
