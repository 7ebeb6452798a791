package grayfailures

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// disk answers the nodes' calls of fsync in place of the kernel, see seccomp_unotify(2). So the machine's real disk has no
// influence on a row. strace can delay fsync too, but slows all other system calls so much that the nodes miss heartbeats.
type disk struct {
	isSlow atomic.Bool // each fsync takes a second
}

// withSlowDisks makes the disks of all nodes slow for as long as another disturbance takes. HAProxy needs no disk.
func withSlowDisks(disturb disturbance) disturbance {
	return func(s *side) error {
		s.disk.isSlow.Store(true)
		defer s.disk.isSlow.Store(false)
		return disturb(s)
	}
}

// attach calls launch on a thread of its own. The programs that launch starts use the disk until the context ends.
func (d *disk) attach(ctx context.Context, launch func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread()
		listener, err := interceptFsync()
		if err == nil {
			go d.serve(ctx, listener)
			err = launch()
		}
		result <- err
		// No other goroutine may get a thread with this filter. Nor may the thread end: see lab.Host.Start.
		select {}
	}()
	return <-result
}

// interceptFsync sends each fsync of the calling thread and its future children to a listener.
func interceptFsync() (listener uintptr, err error) {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // loads the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return 0, fmt.Errorf("intercept fsync: %w", errno)
	}
	return listener, nil
}

// notification is struct seccomp_notif. With nothing but its ID, it is also the struct seccomp_notif_resp for success.
type notification struct {
	id uint64
	_  [72]byte
}

func (d *disk) serve(ctx context.Context, listener uintptr) {
	ioctl := func(request uintptr, n *notification) unix.Errno {
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, request, uintptr(unsafe.Pointer(n)))
		return errno
	}
	var replies sync.WaitGroup
	defer unix.Close(int(listener))
	defer replies.Wait()
	for ctx.Err() == nil {
		const milliseconds = 1000
		if ready, _ := unix.Poll([]unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}, milliseconds); ready < 1 {
			continue
		}
		var call notification
		if ioctl(unix.SECCOMP_IOCTL_NOTIF_RECV, &call) != 0 {
			continue // a signal has interrupted the call
		}
		replies.Go(func() {
			if d.isSlow.Load() {
				time.Sleep(time.Second)
			}
			for ioctl(unix.SECCOMP_IOCTL_NOTIF_SEND, &notification{id: call.id}) == unix.EINTR {
				continue // any other error means that the caller has ended
			}
		})
	}
}
