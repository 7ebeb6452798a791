package bpfmap

import (
	"errors"
	"os"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/ringbuf"
	"golang.org/x/sys/unix"
)

// Ring is a ring buffer for which a goroutine waits in Go's network poller. A ringbuf.Reader would wait in a system
// call. The runtime's monitor thread then wakes up about 50 times for each wait, which costs more than the events do.
type Ring struct {
	Reader *ringbuf.Reader // use it only while HasEvents is true
	file   *os.File
	poller syscall.RawConn

	isInterrupted atomic.Bool
}

// OpenRing opens a map of type ebpf.RingBuf for reading.
func OpenRing(m *ebpf.Map) (*Ring, error) {
	fd, err := unix.FcntlInt(uintptr(m.FD()), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.SetNonblock(fd, true); err != nil { // os.NewFile adds only such files to the poller
		return nil, errors.Join(err, unix.Close(fd))
	}
	r := &Ring{file: os.NewFile(uintptr(fd), "events")}
	if r.poller, err = r.file.SyscallConn(); err != nil {
		return nil, errors.Join(err, r.file.Close())
	}
	if r.Reader, err = ringbuf.NewReader(m); err != nil {
		return nil, errors.Join(err, r.file.Close())
	}
	r.Reader.SetDeadline(time.Now()) // its first read would otherwise wait for a wake-up
	return r, nil
}

// HasEvents reports whether a record is available.
func (r *Ring) HasEvents() bool { return r.Reader.AvailableBytes() > 0 }

// Wait returns at once if there are events. Otherwise it returns when the data plane wakes the daemon, or after a timeout.
func (r *Ring) Wait(timeout time.Duration) error {
	if err := r.file.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	err := r.poller.Read(func(uintptr) bool { return r.HasEvents() || r.isInterrupted.Load() })
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil
	}
	return err
}

// Interrupt ends the current wait and makes all later ones return at once.
func (r *Ring) Interrupt() {
	r.isInterrupted.Store(true)
	r.EndWait()
}

// EndWait ends the current wait, if there is one.
func (r *Ring) EndWait() {
	_ = r.file.SetReadDeadline(time.Now()) // it fails only if the ring is closed
}

// Close closes the Ring. The map stays open.
func (r *Ring) Close() { _, _ = r.Reader.Close(), r.file.Close() }

// Cut returns the C struct at the beginning of b, and the rest. It returns nil if b is too short.
func Cut[T any](b []byte) (*T, []byte) {
	var t T
	if size := int(unsafe.Sizeof(t)); len(b) >= size {
		return (*T)(unsafe.Pointer(unsafe.SliceData(b))), b[size:]
	}
	return nil, nil
}
