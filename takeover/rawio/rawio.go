// Package rawio makes system calls on sockets without notifying Go's scheduler. The kernel carries a packet through the data
// plane to both servers within the call. That takes so long that the scheduler would hand the processor to another thread each
// time, and its monitor thread would never sleep.
package rawio

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Receive reads from a socket, and never blocks.
func Receive(fd uintptr, data []byte) (int, syscall.Errno) {
	return transfer(unix.SYS_RECVFROM, fd, data, 0)
}

// Send writes to a socket, and never blocks.
func Send(fd uintptr, data []byte) (int, syscall.Errno) {
	return transfer(unix.SYS_SENDTO, fd, data, 0)
}

// SendLast is like Send, but the data waits for the CloseWrite that must follow, and shares a packet with the FIN.
func SendLast(fd uintptr, data []byte) (int, syscall.Errno) {
	return transfer(unix.SYS_SENDTO, fd, data, unix.MSG_MORE)
}

// CloseWrite sends a FIN, and never blocks.
func CloseWrite(fd uintptr) syscall.Errno {
	_, _, errno := unix.RawSyscall(unix.SYS_SHUTDOWN, fd, unix.SHUT_WR, 0)
	return errno
}

func transfer(trap, fd uintptr, data []byte, flags uintptr) (int, syscall.Errno) {
	flags |= unix.MSG_DONTWAIT | unix.MSG_NOSIGNAL
	n, _, errno := unix.RawSyscall6(trap, fd, uintptr(unsafe.Pointer(unsafe.SliceData(data))), uintptr(len(data)), flags, 0, 0)
	if errno != 0 {
		return 0, errno
	}
	return int(n), 0
}

// Sizes in bytes.
const (
	bufferSize = 128 << 10
	largeWrite = 4 << 10 // the SSH library writes this much of a long packet first, and then the rest
)

// buffer holds what a Conn has read ahead, or has yet to send.
type buffer [bufferSize]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }}

// Conn is a TCP connection that uses Receive and Send. It reads ahead and combines large writes, because the SSH library
// would make two calls for each packet. It has no buffer while it is idle. Only one goroutine at a time may read it.
type Conn struct {
	net.Conn
	raw    syscall.RawConn
	buffer *buffer // nil if unread is empty
	unread []byte

	writing    sync.Mutex // guards the fields below, and keeps the bytes in order
	queue      *buffer    // nil if queued is 0
	queued     int
	isFlushDue bool
	writeErr   error
}

// NewConn returns the Conn of a socket.
func NewConn(tcp *net.TCPConn) *Conn {
	raw, _ := tcp.SyscallConn() // fails only for a connection that package net did not create
	return &Conn{Conn: tcp, raw: raw}
}

func (c *Conn) Read(p []byte) (int, error) {
	if len(c.unread) == 0 {
		if err := c.fill(); err != nil {
			return 0, err
		}
	}
	n := copy(p, c.unread)
	c.keep(c.unread[n:])
	return n, nil
}

// fill waits until unread has some bytes.
func (c *Conn) fill() error {
	var errno syscall.Errno
	err := c.raw.Read(func(fd uintptr) (isDone bool) {
		var n int
		c.buffer = buffers.Get().(*buffer)
		n, errno = Receive(fd, c.buffer[:])
		c.keep(c.buffer[:n])
		return errno != unix.EAGAIN
	})
	switch {
	case err != nil:
		return err
	case errno != 0:
		return os.NewSyscallError("read", errno)
	case len(c.unread) == 0:
		return io.EOF
	}
	return nil
}

// keep sets the unread bytes, and frees the buffer if there are none.
func (c *Conn) keep(unread []byte) {
	c.unread = unread
	if len(unread) == 0 {
		buffers.Put(c.buffer)
		c.buffer, c.unread = nil, nil
	}
}

// Write sends p. If p is large, Write may only queue it, and a later call then reports any error. The queue is sent as soon as the
// caller pauses. A small write is never queued, and returns when the kernel has all earlier data too. So a protocol that ends with a
// short message can close the socket right after that message.
func (c *Conn) Write(p []byte) (int, error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	if c.queued+len(p) > bufferSize {
		c.flush()
	}
	isLarge := len(p) >= largeWrite
	switch {
	case len(p) > bufferSize, !isLarge && c.queued == 0:
		c.send(p)
	case isLarge:
		c.enqueue(p)
		c.flushSoon()
	default:
		c.enqueue(p)
		c.flush()
	}
	if c.writeErr != nil {
		return 0, c.writeErr
	}
	return len(p), nil
}

func (c *Conn) enqueue(p []byte) {
	if c.queue == nil {
		c.queue = buffers.Get().(*buffer)
	}
	c.queued += copy(c.queue[c.queued:], p)
}

// flushSoon flushes in a new goroutine, which usually runs when the writer has nothing more to write.
func (c *Conn) flushSoon() {
	if c.isFlushDue {
		return
	}
	c.isFlushDue = true
	go func() {
		c.writing.Lock()
		defer c.writing.Unlock()
		c.isFlushDue = false
		c.flush()
	}()
}

func (c *Conn) flush() {
	if c.queue == nil {
		return
	}
	c.send(c.queue[:c.queued])
	buffers.Put(c.queue)
	c.queue, c.queued = nil, 0
}

// send waits until the kernel has all of p, or sets writeErr. It sends nothing after an error, so that the stream has no gap.
func (c *Conn) send(p []byte) {
	if c.writeErr != nil {
		return
	}
	var errno syscall.Errno
	c.writeErr = c.raw.Write(func(fd uintptr) (isDone bool) {
		for errno = 0; errno == 0 && len(p) > 0; {
			var n int
			n, errno = Send(fd, p)
			p = p[n:]
		}
		return errno != unix.EAGAIN
	})
	if c.writeErr == nil && errno != 0 {
		c.writeErr = os.NewSyscallError("write", errno)
	}
}
