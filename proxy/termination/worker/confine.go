package worker

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"syscall"
	"unsafe"

	seccomp "github.com/elastic/go-seccomp-bpf"
	"golang.org/x/sys/unix"

	"sttcp/proxy/termination/control"
)

// maxOutput limits the size of the worker's standard error file, in bytes.
const maxOutput = 64 << 10

// confine sandboxes all threads of the process. It switches to user unless user is nil, drops all capabilities, disables core
// dumps, and allows only systemCalls.
func confine(user *control.User) error {
	if err := closeStrayFiles(); err != nil {
		return fmt.Errorf("close the worker's inherited files: %w", err)
	}
	if err := unix.Setrlimit(unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: maxOutput, Max: maxOutput}); err != nil {
		return fmt.Errorf("limit the worker's output: %w", err)
	}
	if user != nil {
		if err := become(*user); err != nil {
			return fmt.Errorf("change the worker's user to %d (it needs CAP_SETUID and CAP_SETGID): %w", user.UID, err)
		}
	}
	if err := dropCapabilities(); err != nil {
		return fmt.Errorf("drop the worker's capabilities: %w", err)
	}
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil { // after become, which resets it
		return fmt.Errorf("disable the worker's core dumps: %w", err)
	}
	runtime.LockOSThread() // no_new_privs reaches the other threads only with the filter
	defer runtime.UnlockOSThread()
	if err := seccomp.LoadFilter(seccomp.Filter{NoNewPrivs: true, Flag: seccomp.FilterFlagTSync, Policy: systemCalls()}); err != nil {
		return fmt.Errorf("limit the worker's system calls: %w", err)
	}
	return nil
}

// closeStrayFiles closes file descriptors that leaked from the daemon's own parent. It recognises them by the missing
// FD_CLOEXEC, which Go sets on all its files.
func closeStrayFiles() error {
	open, err := os.ReadDir("/proc/self/fd")
	for _, f := range open {
		fd, _ := strconv.Atoi(f.Name())
		if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err == nil && fd > unix.Stderr && flags&unix.FD_CLOEXEC == 0 {
			_ = unix.Close(fd)
		}
	}
	return err
}

// become changes the user of all threads.
func become(user control.User) error {
	if err := syscall.Setgroups(nil); err != nil {
		return err
	}
	if err := syscall.Setresgid(user.GID, user.GID, user.GID); err != nil {
		return err
	}
	return syscall.Setresuid(user.UID, user.UID, user.UID)
}

// dropCapabilities empties the capability sets of all threads. A change from root to another user has usually done so already.
func dropCapabilities() error {
	header := &unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	sets := new([2]unix.CapUserData)
	_, _, errno := syscall.AllThreadsSyscall(unix.SYS_CAPSET, uintptr(unsafe.Pointer(header)), uintptr(unsafe.Pointer(sets)), 0)
	if errno != 0 && errno != unix.ENOTSUP { // a build with cgo cannot reach all threads
		return errno
	}
	if err := unix.Capget(header, &sets[0]); err != nil {
		return err
	}
	if sets[0].Permitted|sets[1].Permitted != 0 {
		return errors.New("some remain; build the program with CGO_ENABLED=0")
	}
	return nil
}

// systemCalls returns the policy that allows what Go's runtime and TCP sockets need. All other calls fail with EPERM, so the
// worker cannot open a file or a Unix socket, use eBPF, start a program, or signal or trace another process.
func systemCalls() seccomp.Policy {
	first := func(operation seccomp.Operation, value int) seccomp.ArgumentConditions {
		return seccomp.ArgumentConditions{{Argument: 0, Operation: operation, Value: uint64(value)}}
	}
	second := func(value uint64) seccomp.ArgumentConditions {
		return seccomp.ArgumentConditions{{Argument: 1, Operation: seccomp.Equal, Value: value}}
	}
	const stream = unix.SOCK_STREAM | unix.SOCK_NONBLOCK | unix.SOCK_CLOEXEC
	allowed := seccomp.SyscallGroup{
		Action: seccomp.ActionAllow,
		Names: []string{
			"read", "write", "readv", "writev", "pread64", "pwrite64", "recvfrom", "sendto", "recvmsg", "sendmsg", "close",
			"accept4", "bind", "listen", "connect", "shutdown", "getsockname", "getpeername", "getsockopt", "setsockopt",
			"epoll_ctl", "epoll_pwait", "epoll_pwait2", "ppoll", "futex", "nanosleep", "clock_nanosleep", "restart_syscall",
			"clock_gettime", "gettimeofday", "getrandom", "getpid", "gettid", "sched_yield", "sched_getaffinity",
			"mmap", "munmap", "mprotect", "madvise", "brk", "rseq", "set_robust_list",
			"rt_sigaction", "rt_sigprocmask", "rt_sigreturn", "sigaltstack", "exit", "exit_group",
		},
		NamesWithCondtions: []seccomp.NameWithConditions{
			{Name: "socket", Conditions: append(first(seccomp.Equal, unix.AF_INET), second(stream)...)},
			{Name: "socket", Conditions: append(first(seccomp.Equal, unix.AF_INET6), second(stream)...)},
			{Name: "ioctl", Conditions: second(unix.SIOCOUTQ)},
			{Name: "ioctl", Conditions: second(unix.SIOCINQ)},
			{Name: "fcntl", Conditions: second(unix.F_OFD_SETLK)},
			{Name: "clone", Conditions: first(seccomp.BitsSet, unix.CLONE_THREAD)},
			{Name: "tgkill", Conditions: first(seccomp.Equal, os.Getpid())},
		},
	}
	// A filter cannot read the flags of clone3. After ENOSYS, the C library uses clone.
	unknown := seccomp.SyscallGroup{Action: seccomp.ActionErrno | seccomp.Action(unix.ENOSYS), Names: []string{"clone3"}}
	return seccomp.Policy{DefaultAction: seccomp.ActionErrno, Syscalls: []seccomp.SyscallGroup{unknown, allowed}}
}
