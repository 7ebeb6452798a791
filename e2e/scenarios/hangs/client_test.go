package hangs

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// result is how a client's request ends.
type result string

const (
	served result = "served" // the client receives the right answer
	misled result = "misled" // the client receives the broken backup's answer
	closed result = "closed" // the client receives a FIN and no answer
	reset  result = "reset"
	waits  result = "waits" // nothing happens within patience
)

// patience is how long a client waits for a response. It is shorter than 16 times usualLimit, so a cell fails if the gateway
// finds a stopped program only at that deadline.
var patience = 45 * time.Second * world.Slow

// client is a connection to a cell's service.
type client struct {
	labtest.T
	conn   *rig.Conn
	sentAt time.Time // of the last request
}

// send sends a request with a script for each server: see execute.
func (c *client) send(atPrimary, atBackup string) { c.upload(atPrimary, atBackup, 0) }

// upload sends a request that is followed by input. It does not wait until the servers have taken the input.
func (c *client) upload(atPrimary, atBackup string, size int) {
	c.sentAt = time.Now()
	c.conn.SetDeadline(c.sentAt.Add(patience))
	request := fmt.Appendf(nil, "%s | %s\n", atPrimary, atBackup)
	go c.conn.Write(append(request, make([]byte, size)...))
}

// ask sends a request, and returns how it ends.
func (c *client) ask(atPrimary, atBackup string) result {
	c.send(atPrimary, atBackup)
	return c.await()
}

// prepare sends a request that must be served.
func (c *client) prepare(atPrimary, atBackup string) {
	c.Helper()
	if got := c.ask(atPrimary, atBackup); got != served {
		c.Fatalf("the client of the preparing request %q is %s", atPrimary, got)
	}
}

// await reads a response without a download.
func (c *client) await() result { return c.download(0) }

// download reads a response whose answer comes after so many zero bytes.
func (c *client) download(size int) result {
	line, err := c.conn.ReadLine()
	answer := strings.TrimLeft(line, "\x00")
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return waits
	case errors.Is(err, unix.ECONNRESET), err != nil && c.isTornDown():
		return reset
	case errors.Is(err, io.EOF) && line == "":
		return closed
	case err != nil || len(line)-len(answer) != size:
		return result(fmt.Sprintf("cut off after %d bytes (%v)", len(line), err))
	case answer == rightAnswer:
		return served
	case answer == wrongAnswer:
		return misled
	}
	return result(fmt.Sprintf("sent %.40q", answer))
}

// isTornDown reports whether the connection was reset. The kernel reports ECONNRESET only once, so a read can return EOF if a
// concurrent write has taken that error.
func (c *client) isTornDown() (is bool) {
	c.control(func(fd int) error {
		_, err := unix.Getpeername(fd)
		is = errors.Is(err, unix.ENOTCONN)
		return nil
	})
	return is
}

// losePackets drops all packets that arrive for this connection for a time.
func (c *client) losePackets(lasts time.Duration) {
	dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	c.control(func(fd int) error {
		return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll)
	})
	time.Sleep(lasts)
	c.control(func(fd int) error { return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0) })
}

func (c *client) control(use func(fd int) error) {
	socket, err := c.conn.SyscallConn()
	c.Must(err)
	controlErr := socket.Control(func(fd uintptr) { err = use(int(fd)) })
	c.Must(controlErr, err)
}
