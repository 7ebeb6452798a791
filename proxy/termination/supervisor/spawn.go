package supervisor

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"sttcp/proxy/termination/control"
	"sttcp/proxy/termination/locks"
)

// A worker has two files in Config.Dir, named after its process ID with these suffixes.
const (
	socketFile = ".sock"
	outputFile = ".err" // its standard error, which shows the cause of a crash
)

// locksFile is the name of the file in Config.Dir that all workers share; see package locks.
const locksFile = "locks"

// pendingPID replaces the process ID in the names of files whose worker has not started yet.
const pendingPID = 0

func (s *Supervisor) path(pid int, ending string) string {
	return filepath.Join(s.cfg.Dir, strconv.Itoa(pid)+ending)
}

func (s *Supervisor) removeFiles(pid int) {
	_ = os.Remove(s.path(pid, outputFile)) // the next daemon removes what remains
	_ = os.Remove(s.path(pid, socketFile))
	if !s.needsWorker() {
		s.removeDir()
	}
}

// removeDir removes Config.Dir, unless a worker still has files in it. The directory does not exist if there has never been a
// worker.
func (s *Supervisor) removeDir() {
	if !s.MayHaveWorkers() {
		_ = os.Remove(filepath.Join(s.cfg.Dir, locksFile))
		_ = os.Remove(s.cfg.Dir)
	}
}

// spawn starts a worker and watches it.
func (s *Supervisor) spawn(inherited []*os.File) (*process, error) {
	setup := s.cfg.Setup
	setup.Listeners = len(inherited) - (control.FirstListenerFD - control.TicketsFD)
	encoded, err := json.Marshal(setup)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(s.cfg.Dir, 0o700); err != nil {
		return nil, err
	}
	s.removeFiles(pendingPID)
	child, input, err := s.execute(inherited)
	if err != nil {
		return nil, err
	}
	if err := lowerPriority(child.Pid); err != nil {
		s.cfg.Log.Warn("the worker keeps the daemon's priority", "error", err)
	}
	// If a rename fails, the next daemon could not find this worker. The worker then is given an empty setup, which makes it exit.
	for _, ending := range []string{outputFile, socketFile} {
		err = errors.Join(err, os.Rename(s.path(pendingPID, ending), s.path(child.Pid, ending)))
	}
	if err != nil {
		encoded = nil
	}
	go func() {
		_, _ = input.Write(encoded) // it fails if the worker has exited, which watch reports
		_ = input.Close()
	}()
	p := s.follow(child, false)
	return p, err
}

// lowerPriority resets the negative nice value that a worker may have inherited from the daemon. Otherwise a flood of
// handshakes could delay health checks and lease renewals. Call it before the worker changes its user.
func lowerPriority(pid int) error {
	const normal = 20 // the system call returns 20 minus the nice value; see getpriority(2)
	priority, err := syscall.Getpriority(syscall.PRIO_PROCESS, pid)
	if err != nil || priority <= normal {
		return err
	}
	return syscall.Setpriority(syscall.PRIO_PGRP, pid, 0) // each thread has its own value, and the process group includes them all
}

// execute starts this program as a worker, with the files named after pendingPID. It returns the worker's standard input.
func (s *Supervisor) execute(inherited []*os.File) (*os.Process, *os.File, error) {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: s.path(pendingPID, socketFile), Net: "unix"})
	if err != nil {
		return nil, nil, err
	}
	l.SetUnlinkOnClose(false)
	defer l.Close()
	socket, err := l.File()
	if err != nil {
		return nil, nil, err
	}
	defer socket.Close()
	output, err := os.OpenFile(s.path(pendingPID, outputFile), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, nil, err
	}
	defer output.Close()
	lockFile, err := locks.OpenFile(filepath.Join(s.cfg.Dir, locksFile))
	if err != nil {
		return nil, nil, err
	}
	defer lockFile.Close()
	stdin, input, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	defer stdin.Close()
	cmd := exec.Command("/proc/self/exe", control.Command)
	cmd.Args[0] = "sttcp"
	cmd.Dir = "/"
	cmd.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool { return !strings.HasPrefix(variable, "GO") }) // for Go's runtime
	cmd.Stdin = stdin
	cmd.Stderr = output
	cmd.ExtraFiles = append([]*os.File{socket, lockFile}, inherited...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // it outlives this daemon and its terminal
	if err := cmd.Start(); err != nil {
		return nil, nil, errors.Join(err, input.Close())
	}
	return cmd.Process, input, nil
}

// MayHaveWorkers reports whether any worker may be running. It also finds the workers of previous daemons, even before Start.
func (s *Supervisor) MayHaveWorkers() bool {
	files, _ := os.ReadDir(s.cfg.Dir) // it does not exist if there has never been a worker
	return slices.ContainsFunc(files, func(file os.DirEntry) bool { return file.Name() != locksFile })
}

// adopt watches the workers left by previous daemons, and removes the files of those that have exited.
func (s *Supervisor) adopt() {
	files, _ := os.ReadDir(s.cfg.Dir) // it does not exist if there has never been a worker
	for _, file := range files {
		name, isSocket := strings.CutSuffix(file.Name(), socketFile)
		pid, err := strconv.Atoi(name)
		isWatched := slices.ContainsFunc(s.processes(), func(p *process) bool { return p.Pid == pid })
		if !isSocket || err != nil || isWatched {
			continue
		}
		if pid <= pendingPID {
			s.removeFiles(pid)
			continue
		}
		// Take the process handle before testing the socket. If the socket is still listening afterwards, the worker was alive all along,
		// so the handle cannot belong to another process that reused the PID.
		handle, _ := os.FindProcess(pid) // it never fails on Linux
		conn, err := net.Dial("unix", s.path(pid, socketFile))
		if err == nil {
			_ = conn.Close()
		} else if errors.Is(err, unix.ECONNREFUSED) || errors.Is(err, os.ErrNotExist) {
			_ = handle.Release()
			_, _ = unix.Wait4(pid, nil, unix.WNOHANG, nil) // after a reload it is a child of this daemon
			if output := s.output(pid); output != "" {
				s.cfg.Log.Error("a worker from a previous daemon has failed", "pid", pid, "error", output)
			}
			s.removeFiles(pid)
			continue
		}
		s.follow(handle, true)
	}
}

// output returns the beginning of what a worker has written to its standard error.
func (s *Supervisor) output(pid int) string {
	text, _ := os.ReadFile(s.path(pid, outputFile)) // best effort; the worker limits the file's size
	return strings.TrimSpace(string(text[:min(len(text), 2<<10)]))
}

// reap kills a worker if it is still running, and removes its files. It returns an error with the cause or the exit status, and the
// worker's stderr.
func (s *Supervisor) reap(p *process, cause error) error {
	if err := p.handle.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("process %d: %w; it cannot be killed (that needs CAP_KILL): %w", p.Pid, cause, err)
	}
	state, err := p.handle.Wait() // it fails if the worker is not a child of this daemon
	if err == nil && !errors.Is(cause, errSilent) {
		cause = errors.New(state.String())
	}
	if output := s.output(p.Pid); output != "" {
		cause = fmt.Errorf("%w: %s", cause, output)
	}
	s.removeFiles(p.Pid)
	return fmt.Errorf("process %d: %w", p.Pid, cause)
}
