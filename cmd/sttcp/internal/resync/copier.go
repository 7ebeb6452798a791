package resync

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

// The names of the steps.
const (
	claim   = "claim"   // lock all earlier attempts out of the target, and change no data
	prepare = "prepare" // copy while clients are still being served
	finish  = "finish"  // copy the rest while clients wait, and give the claim up
	abort   = "abort"   // detach the target, and give the claim up
)

// CopyStep is one call of a copy command.
type CopyStep struct {
	Name           string
	Source, Target string // IP addresses
	Token          string // a secret that all steps of an attempt share
}

// Copier runs a step. It stops when the context ends.
type Copier func(context.Context, CopyStep) error

// guardedScript runs a command alongside a guard process, which kills their process group when the pipe on descriptor 3 is closed. The
// kernel closes the pipe even if this process is killed. A parent-death signal would not reach the command's children.
const guardedScript = `{ read -r _ <&3; kill -s KILL 0; } >/dev/null 2>&1 &
%s "$@"`

// outputLog logs a command's output as quoted text. The output can contain a server's messages and its clients' file names, which must not
// be able to forge log lines or control a terminal.
type outputLog struct{ *slog.Logger }

func (l outputLog) Write(output []byte) (int, error) {
	for line := range strings.Lines(string(output)) {
		l.Info("output of the copy command", "text", strings.TrimSuffix(line, "\n"))
	}
	return len(output), nil
}

// Shell returns a Copier that runs a shell command, with the step's name, source and target as additional arguments.
func Shell(command string, log *slog.Logger) Copier {
	return func(ctx context.Context, s CopyStep) error {
		guardEnd, ownEnd, err := os.Pipe()
		if err != nil {
			return fmt.Errorf("start the copy command: %w", err)
		}
		defer guardEnd.Close()
		defer ownEnd.Close()
		cmd := exec.CommandContext(ctx, "/bin/sh", "-c", fmt.Sprintf(guardedScript, command), "sh", s.Name, s.Source, s.Target)
		cmd.Env = append(cmd.Environ(), "RESYNC_TOKEN="+s.Token)
		cmd.Stdout = outputLog{log}
		cmd.Stderr = cmd.Stdout
		cmd.WaitDelay = time.Second // a background process of the command may keep the output open
		cmd.ExtraFiles = []*os.File{guardEnd}
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
		if err := cmd.Run(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
			return fmt.Errorf("the copy command failed; see its output above: %w", err)
		}
		return nil
	}
}
