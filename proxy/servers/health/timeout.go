package health

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/takeover/handshake"
	"sttcp/takeover/rawio"
)

// This file keeps a daemon that is starved of CPU time from blaming a server. A check's timeout works like a chess clock. It runs from
// each packet that the daemon sends until the server's reply, which the kernel receives and timestamps even while the daemon is stopped.
// An expired deadline only ends a wait: the socket is then examined once more, and its content decides.

// timedConn is the connection of a check. Its timeout counts only the time for which the server keeps the check waiting. It is not
// safe for concurrent use.
type timedConn struct {
	net.Conn
	raw     syscall.RawConn
	ctx     context.Context
	timeout time.Duration

	began  time.Time // when the SYN was sent, plus the time that the daemon has taken for its own turns
	sentAt time.Time // of the SYN or the last write
	unread []byte    // what was waiting when the deadline expired
	isOver bool      // the deadline has expired since the last write
}

func newTimedConn(ctx context.Context, conn *net.TCPConn, synSentAt time.Time, timeout time.Duration) *timedConn {
	raw, _ := conn.SyscallConn() // it fails only for a connection that package net did not create
	return &timedConn{Conn: conn, raw: raw, ctx: ctx, timeout: timeout, began: synSentAt, sentAt: synSentAt}
}

// Write sends p, and gives the server back the time that has passed since its last reply.
func (c *timedConn) Write(p []byte) (n int, err error) {
	if len(p) == 0 {
		return 0, nil
	}
	ownTurnBegan := lastData(c.Conn.(*net.TCPConn))
	if ownTurnBegan.Before(c.sentAt) {
		ownTurnBegan = c.sentAt
	}
	n, err = c.withoutWaiting("write", rawio.Send, p)
	c.sentAt = time.Now()
	c.began = c.began.Add(c.sentAt.Sub(ownTurnBegan))
	c.isOver = false
	if n == len(p) || err != nil && !errors.Is(err, unix.EAGAIN) {
		return n, err
	}
	defer handshake.LimitWait(c.ctx, c.Conn, c.began.Add(c.timeout))()
	rest, err := c.Conn.Write(p[n:])
	return n + rest, err
}

// Read returns the server's bytes, including those that are waiting when the deadline expires. It takes these only once, so that a
// server which trickles bytes cannot keep a slow daemon reading.
func (c *timedConn) Read(p []byte) (int, error) {
	if len(c.unread) > 0 {
		n := copy(p, c.unread)
		c.unread = c.unread[n:]
		return n, nil
	}
	if c.isOver {
		return 0, c.failure("read", os.ErrDeadlineExceeded)
	}
	defer handshake.LimitWait(c.ctx, c.Conn, c.began.Add(c.timeout))()
	if n, err := c.Conn.Read(p); !errors.Is(err, os.ErrDeadlineExceeded) {
		return n, err
	}
	waiting := make([]byte, c.bytesWaiting()+1) // an empty buffer would not show whether the server has closed
	n, err := c.withoutWaiting("read", rawio.Receive, waiting)
	switch {
	case err == nil && n == 0:
		return 0, io.EOF
	case err != nil && !errors.Is(err, unix.EAGAIN):
		return 0, err
	}
	c.unread, c.isOver = waiting[:n], true
	return c.Read(p)
}

func (c *timedConn) bytesWaiting() (n int) {
	_ = c.raw.Control(func(fd uintptr) { n, _ = unix.IoctlGetInt(int(fd), unix.SIOCINQ) }) // the next read reports any error
	return n
}

// withoutWaiting reads or writes regardless of the deadline.
func (c *timedConn) withoutWaiting(op string, transfer func(uintptr, []byte) (int, syscall.Errno), p []byte) (n int, err error) {
	var errno syscall.Errno
	err = c.raw.Control(func(fd uintptr) { n, errno = transfer(fd, p) })
	if errno != 0 {
		return 0, c.failure(op, os.NewSyscallError(op, errno))
	}
	return n, err
}

func (c *timedConn) failure(op string, cause error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: cause}
}

// interruptedError is the error of a check whose context ended first.
type interruptedError struct {
	error
	waited time.Duration // the part of the timeout that the server had used
}

func (e interruptedError) Unwrap() error { return e.error }

// noteInterruption turns a check's error into an interruptedError if ctx has ended. The check's timeout has run since began.
func noteInterruption(ctx context.Context, err error, began time.Time) error {
	if err == nil || ctx.Err() == nil {
		return err
	}
	return interruptedError{err, time.Since(began)}
}
