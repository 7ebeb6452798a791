package rig

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig/content"
)

// Conn is a client's connection. It never reconnects.
type Conn struct {
	*net.TCPConn
	Reader *bufio.Reader
	tls    *tls.Conn // nil: plaintext
}

// Dial connects from a host.
func Dial(ctx context.Context, h *lab.Host, to netip.AddrPort) (*Conn, error) {
	c, err := h.Dial(ctx, "tcp", to.String())
	if err != nil {
		return nil, err
	}
	return &Conn{TCPConn: c.(*net.TCPConn), Reader: bufio.NewReaderSize(c, 64<<10)}, nil
}

// Send sends lines.
func (c *Conn) Send(format string, args ...any) error {
	_, err := fmt.Fprintf(c, format+"\n", args...)
	return err
}

// ReadLine reads a line of the response, without its end.
func (c *Conn) ReadLine() (string, error) {
	line, err := c.Reader.ReadString('\n')
	return strings.TrimRight(line, "\r\n"), err
}

// Ask sends lines and expects one line as the response.
func (c *Conn) Ask(lines, want string) error {
	if err := c.Send("%s", lines); err != nil {
		return err
	}
	got, err := c.ReadLine()
	if err == nil && got != want {
		err = fmt.Errorf("%w response to %q: %q instead of %q", content.ErrWrong, lines, got, want)
	}
	return err
}

// Get requests a page on this connection. Headers are lines "Name: value". The caller must read the whole
// body before the next request.
func (c *Conn) Get(path string, headers ...string) (*http.Response, error) {
	lines := append([]string{"GET " + path + " HTTP/1.1", "Host: web"}, headers...)
	if err := c.Send("%s\r\n\r", strings.Join(lines, "\r\n")); err != nil {
		return nil, fmt.Errorf("get %s: %w", path, err)
	}
	r, err := http.ReadResponse(c.Reader, nil)
	if err != nil {
		return nil, fmt.Errorf("get %s: %w", path, err)
	}
	return r, nil
}

// HangUp sends a FIN and waits for the server's FIN. Data that arrive meanwhile are a content.ErrWrong.
func (c *Conn) HangUp() error {
	if err := c.CloseWrite(); err != nil {
		return fmt.Errorf("close: %w", err)
	}
	n, err := io.Copy(io.Discard, c.Reader)
	switch {
	case err != nil:
		return fmt.Errorf("wait for the end: %w", err)
	case n > 0:
		return fmt.Errorf("%w data: %d bytes after the last response", content.ErrWrong, n)
	}
	return c.Close()
}

// Unacknowledged returns the number of bytes that the peer has not acknowledged, which the kernel knows even after a RST. It fails if
// the socket is closed.
func (c *Conn) Unacknowledged() (count int, err error) {
	socket, err := c.SyscallConn()
	if err != nil {
		return 0, err
	}
	controlErr := socket.Control(func(fd uintptr) { count, err = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ) })
	return count, errors.Join(controlErr, err)
}
