package lab

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Process is a program that runs in a host. It leads a process group, to which its children belong.
type Process struct {
	Host *Host
	PID  int

	log  string
	done chan struct{} // closed when the process has ended
	err  error         // result of cmd.Wait; set before done is closed
}

// Start starts a program in the host. Its output is appended to the host's log file with this name.
// The program is killed when the lab is closed, or when this process ends.
func (h *Host) Start(name string, cmd *exec.Cmd) (*Process, error) {
	p := &Process{Host: h, log: h.File(name + ".log"), done: make(chan struct{})}
	log, err := os.OpenFile(p.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd.Stdout = log
	cmd.Stderr = log
	// The kernel sends Pdeathsig when the thread that started the program ends. Threads on which Do
	// has run do not end before this process.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: unix.SIGKILL}
	if err := h.Do(cmd.Start); err != nil {
		return nil, fmt.Errorf("start %s in %s: %w", name, h.Name, err)
	}
	p.PID = cmd.Process.Pid
	go func() {
		p.err = cmd.Wait()
		close(p.done)
	}()
	return p, nil
}

// Log returns the output of the program, and of earlier programs with the same log file.
func (p *Process) Log() string {
	text, err := os.ReadFile(p.log)
	if err != nil {
		return err.Error()
	}
	return string(text)
}

// Running reports whether the process has not ended. A stopped process is running.
func (p *Process) Running() bool {
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// Wait waits for the end of the process and returns its error.
func (p *Process) Wait(ctx context.Context) error {
	select {
	case <-p.done:
		return p.err
	case <-ctx.Done():
		return fmt.Errorf("wait for the end of process %d in %s: %w", p.PID, p.Host.Name, ctx.Err())
	}
}

// Signal sends a signal to the process, without its children.
func (p *Process) Signal(sig unix.Signal) error {
	if !p.Running() {
		return nil
	}
	return unix.Kill(p.PID, sig)
}

// Stop stops the process and its children, as if they hung. The host's kernel still acknowledges data.
// Stop returns when the process executes nothing any more.
func (p *Process) Stop() error {
	if err := unix.Kill(-p.PID, unix.SIGSTOP); err != nil {
		return err
	}
	return waitStopped(p.PID)
}

// waitStopped waits until a process that has got SIGSTOP has stopped or ended. The signal goes to one thread. The others run on
// until that one gets a processor and stops them all. A thread that waits in the kernel (D) stops before it goes on.
func waitStopped(pid int) error {
	return Until(context.Background(), "the process to stop", func() error {
		if states := strings.Trim(threadStates(pid), "DZX"); states != "" && !strings.Contains(states, "T") {
			return fmt.Errorf("its threads have the states %q", states)
		}
		return nil
	})
}

// threads returns the directories of a process's threads in /proc.
func threads(pid int) []string {
	dirs, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid)) // the pattern is correct
	return dirs
}

// threadStates returns one letter for each thread of a process, see proc_pid_stat(5).
func threadStates(pid int) (states string) {
	for _, dir := range threads(pid) {
		stat, _ := os.ReadFile(dir + "/stat") // the thread may have ended
		afterName := string(stat[bytes.LastIndexByte(stat, ')')+1:])
		if fields := strings.Fields(afterName); len(fields) > 0 {
			states += fields[0]
		}
	}
	return states
}

// ProcessorTime returns how long the host's running programs have used a processor.
func (h *Host) ProcessorTime() (total time.Duration, err error) {
	pids, err := h.Processes()
	for _, pid := range pids {
		const schedulerClock = 2 // CPUCLOCK_SCHED; clock_getcpuclockid(3) composes the same number
		var used unix.Timespec
		_ = unix.ClockGettime(int32(^pid<<3|schedulerClock), &used) // the process may have ended
		total += time.Duration(used.Nano())
	}
	return total, err
}

// Cont continues what Stop has stopped.
func (p *Process) Cont() error { return unix.Kill(-p.PID, unix.SIGCONT) }

// Kill kills the process and its children, and returns when none of them is left.
func (p *Process) Kill() error {
	err := p.Host.kill(func(pid int) bool {
		group, err := unix.Getpgid(pid)
		return err == nil && group == p.PID
	})
	if err == nil {
		<-p.done
	}
	return err
}

// SignalAll sends a signal to all programs of the host.
func (h *Host) SignalAll(sig unix.Signal) error {
	pids, err := h.Processes()
	for _, pid := range pids {
		_ = unix.Kill(pid, sig) // may have ended
	}
	return err
}

// Pause stops all programs of the host, until repair is called. The host's kernel still acknowledges data.
func (h *Host) Pause() (repair func() error, err error) {
	pids, err := h.Processes()
	for _, pid := range pids {
		_ = unix.Kill(pid, unix.SIGSTOP) // may have ended
	}
	for _, pid := range pids {
		err = errors.Join(err, waitStopped(pid))
	}
	return func() error { return h.SignalAll(unix.SIGCONT) }, err
}

// KillAll kills all programs of the host, and returns when none is left.
func (h *Host) KillAll() error { return h.kill(func(int) bool { return true }) }

// kill stops the processes before it kills them, so that none can react to the end of another one.
func (h *Host) kill(match func(pid int) bool) error {
	sig, killed := unix.SIGSTOP, map[int]bool{}
	return Until(context.Background(), "the end of the processes", func() error {
		pids, err := h.Processes()
		if errors.Is(err, os.ErrNotExist) {
			return nil // another test has removed the same dead lab
		}
		for _, pid := range pids {
			if match(pid) {
				prioritize(pid)
				signalWithGroup(pid, sig)
				killed[pid] = true
			}
		}
		// A process leaves the list with its first thread. Its sockets and locks remain until its last thread has ended.
		maps.DeleteFunc(killed, func(pid int, _ bool) bool { return strings.Trim(threadStates(pid), "ZX") == "" })
		sig = unix.SIGKILL
		if len(killed) > 0 {
			return fmt.Errorf("%d are left", len(killed))
		}
		return err
	})
}

// signalWithGroup signals a process, and in the same step the group that it leads. If the leader ended first, the kernel
// would continue the stopped members (POSIX, _Exit: orphaned process groups), and these could still answer a request.
func signalWithGroup(pid int, sig unix.Signal) {
	if group, err := unix.Getpgid(pid); err == nil && group == pid {
		pid = -pid
	}
	_ = unix.Kill(pid, sig) // may have ended
}

// prioritize gives a process the highest priority before it is killed, so that other hosts' programs do not delay its exit.
// On a real server, a killed program's listening socket closes right after its connections. After a longer gap, the gateway
// would mistake the crash for an intended close.
func prioritize(pid int) { Renice(pid, -20) }

// Renice sets the nice value of all threads of a process. The programs that the process starts later inherit the value.
func Renice(pid, nice int) {
	for _, dir := range threads(pid) {
		if thread, err := strconv.Atoi(filepath.Base(dir)); err == nil {
			_ = unix.Setpriority(unix.PRIO_PROCESS, thread, nice) // the thread may have ended
		}
	}
}

// Processes lists the host's processes. It skips this process, because Do moves its threads between hosts.
func (h *Host) Processes() (pids []int, err error) {
	own, err := os.Stat(namespaceDir + h.Namespace)
	if err != nil {
		return nil, fmt.Errorf("list processes of %s: %w", h.Namespace, err)
	}
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, fmt.Errorf("list processes of %s: %w", h.Namespace, err)
	}
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}
		its, err := os.Stat("/proc/" + entry.Name() + "/ns/net") // fails if the process has ended
		if err == nil && os.SameFile(own, its) {
			pids = append(pids, pid)
		}
	}
	return pids, nil
}

// WaitListen waits until a program listens on a TCP port of the host. It makes no connection.
func (h *Host) WaitListen(ctx context.Context, port int) error {
	return Until(ctx, fmt.Sprintf("port %d of %s to be open", port, h.Name), func() error {
		out, err := h.Run(ctx, "ss", "-Hltn", fmt.Sprintf("sport = :%d", port))
		if err == nil && out == "" {
			err = fmt.Errorf("no socket listens")
		}
		return err
	})
}
