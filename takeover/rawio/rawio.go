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
	return transfer(unix.SYS_RECVFROM, fd, data)
}

// Send writes to a socket, and never blocks.
func Send(fd uintptr, data []byte) (int, syscall.Errno) { return transfer(unix.SYS_SENDTO, fd, data) }

func transfer(trap, fd uintptr, data []byte) (int, syscall.Errno) {
	const flags = unix.MSG_DONTWAIT | unix.MSG_NOSIGNAL
	n, _, errno := unix.RawSyscall6(trap, fd, uintptr(unsafe.Pointer(unsafe.SliceData(data))), uintptr(len(data)), flags, 0, 0)
	if errno != 0 {
		return 0, errno
	}
	return int(n), 0
}

// buffer holds what a Conn has read ahead.
type buffer [128 << 10]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }}

// Conn is a TCP connection that uses Receive and Send. It reads ahead, because the SSH library would make two calls for
// each packet. It has no buffer while it waits. Only one goroutine at a time may read it.
type Conn struct {
	net.Conn
	raw    syscall.RawConn
	buffer *buffer // nil if unread is empty
	unread []byte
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

func (c *Conn) Write(p []byte) (sent int, err error) {
	var errno syscall.Errno
	err = c.raw.Write(func(fd uintptr) (isDone bool) {
		for errno = 0; errno == 0 && sent < len(p); {
			var n int
			n, errno = Send(fd, p[sent:])
			sent += n
		}
		return errno != unix.EAGAIN
	})
	if err == nil && errno != 0 {
		err = os.NewSyscallError("write", errno)
	}
	return sent, err
}
