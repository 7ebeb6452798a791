package ordinarydays

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"math"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/proxy/support/wait"
)

// usualPatience is the time without progress after which a connection hangs, unless the oracle allows a pause that is nearly as long.
const usualPatience = 25 * time.Second

// longestMove is the multiple of its patience after which a client also gives up a transfer that crawls. That counts as a hang.
const longestMove = 2

// A client misbehaves by giving its socket a mark, to which these rules of its host apply.
const (
	markNone, markChoked, markVanished = 0, 1, 2

	markRules = "add table ip marks; add chain ip marks out { type filter hook postrouting priority 0; }; " +
		"add rule ip marks out meta mark 1 tcp window set 0; add rule ip marks out meta mark 2 drop"
)

// client is the client's side of one connection.
type client struct {
	*dialogue
	inHost   func(func() error) error // see lab.Host.Do
	to       netip.AddrPort
	site     *rig.Site // nil: no TLS
	clock    clock
	patience time.Duration

	conn                *rig.Conn
	requests, responses io.Reader
	saw                 view
	longestWait         time.Duration // in the present move
	deadline            time.Time     // of the present move
}

// run makes the moves until one of them meets the end of the connection.
func (c client) run(ctx context.Context) view {
	c.requests, c.responses = c.streams()
	for _, m := range c.moves {
		began := c.clock()
		c.longestWait, c.deadline = 0, time.Now().Add(longestMove*c.patience)
		c.saw.end = endOf(c.make(ctx, m))
		c.saw.timings = append(c.saw.timings, timing{span{began, c.clock()}, c.longestWait})
		if c.saw.end != stillOpen {
			break
		}
	}
	if c.saw.end == byFIN {
		_ = c.close()
	} else if c.conn != nil {
		_ = c.abort() // fails if the script has closed the socket
	}
	return c.saw
}

func (c *client) make(ctx context.Context, m move) error {
	switch m.verb {
	case connect:
		return c.connect(ctx)
	case send:
		return c.send(m.n)
	case read:
		return c.read(m.n, page)
	case sip:
		return c.read(m.n, 1)
	case pause:
		return sleep(ctx, m.n)
	case choke:
		return c.mark(markChoked)
	case vanish:
		return errors.Join(c.mark(markVanished), sleep(ctx, m.n), c.mark(markNone))
	case halfClose:
		_ = c.timed(c.conn.CloseWrite) // fails if the connection has ended, and then read tells how
		return c.read(math.MaxInt, page)
	case await:
		return c.read(math.MaxInt, page)
	case reset:
		return c.abort()
	}
	if c.site != nil && m.unread == 0 {
		_ = c.timed(c.conn.CloseWrite) // close_notify; the server may have closed first
	}
	return c.close()
}

func (c *client) connect(ctx context.Context) error {
	dialer := net.Dialer{Timeout: c.patience, KeepAlive: -1}
	if size := c.first(buffer).n; size > 0 {
		dialer.Control = func(_, _ string, socket syscall.RawConn) error { return setOption(socket, unix.SO_RCVBUF, size) }
	}
	began := c.clock()
	err := c.inHost(func() error {
		conn, err := dialer.DialTCP(ctx, "tcp", netip.AddrPort{}, c.to)
		if err == nil {
			c.conn = &rig.Conn{TCPConn: conn, Reader: bufio.NewReader(conn)}
			c.saw.address = conn.LocalAddr().String()
		}
		return err
	})
	c.longestWait = c.clock() - began
	if err != nil || c.site == nil {
		return err
	}
	return c.timed(func() error { return c.conn.Encrypt(*c.site) })
}

func (c *client) send(n int) (err error) {
	piece := make([]byte, min(n, window))
	for ; n > 0 && err == nil; n -= len(piece) {
		err = c.timed(func() error {
			size, _ := io.ReadFull(c.requests, piece[:min(n, len(piece))]) // a move sends only prepared bytes
			_, err := c.conn.Write(piece[:size])
			return err
		})
	}
	return err
}

// read reads and checks n bytes.
func (c *client) read(n, atOnce int) (err error) {
	got, want := make([]byte, atOnce), make([]byte, atOnce)
	for n > 0 && err == nil {
		err = c.timed(func() error {
			size, err := c.conn.Read(got[:min(n, atOnce)])
			known, _ := io.ReadFull(c.responses, want[:size])
			if !bytes.Equal(got[:size], want[:known]) {
				return content.ErrWrong
			}
			n -= size
			c.saw.bytes += size
			return err
		})
	}
	if n == 0 {
		return nil // TLS can report the end together with the last bytes, and reports it again
	}
	return err
}

// timed measures how long one call of the socket keeps the client waiting.
func (c *client) timed(call func() error) error {
	began := c.clock()
	err := errors.Join(c.conn.SetDeadline(time.Now().Add(min(c.patience, time.Until(c.deadline)))), call())
	c.longestWait = max(c.longestWait, c.clock()-began)
	return err
}

func (c *client) abort() error { return errors.Join(c.conn.SetLinger(0), c.close()) }

// close notes whether bytes are unacknowledged, and closes the socket.
func (c *client) close() error {
	if left, err := c.conn.Unacknowledged(); err == nil { // fails if the script has closed the socket
		c.saw.hasUnacknowledged = left > 0
	}
	return c.conn.Close()
}

func (c *client) mark(mark int) error {
	socket, err := c.conn.SyscallConn()
	if err != nil {
		return err
	}
	return setOption(socket, unix.SO_MARK, mark)
}

// pester is the program of the stranger. It runs one script on many connections, and resets the open connections at SIGTERM.
func pester(text string) error {
	const atOnce, interval = 20, 20 * time.Millisecond
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM)
	defer stop()
	s, err := parseScript(text)
	if err != nil {
		return err
	}
	here := func(call func() error) error { return call() }
	stranger := client{
		dialogue: newDialogue(s, inHTTP), inHost: here, to: netip.AddrPortFrom(lab.VIP4, neighbourPort),
		clock: newClock(), patience: usualPatience,
	}
	var connections sync.WaitGroup
	for opened := 0; opened < strangerConnections && wait.Sleep(ctx, interval); opened += atOnce {
		for range atOnce {
			connections.Go(func() { stranger.run(ctx) })
		}
	}
	connections.Wait()
	<-ctx.Done()
	return nil
}

func setOption(socket syscall.RawConn, option, value int) error {
	var refusal error
	err := socket.Control(func(fd uintptr) { refusal = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, option, value) })
	return errors.Join(err, refusal)
}

func sleep(ctx context.Context, ms int) error {
	wait.Sleep(ctx, millis(ms))
	return ctx.Err()
}

func endOf(err error) end {
	switch {
	case err == nil:
		return stillOpen
	case errors.Is(err, content.ErrWrong):
		return wrongByte
	case errors.Is(err, io.EOF):
		return byFIN
	case errors.Is(err, unix.ECONNRESET), errors.Is(err, unix.EPIPE):
		return byRST
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		return hanging
	}
	return end(err.Error())
}
