// Package testsrv is a server for tests. It does what its client asks for, line by line:
//
//	say WORD                  answers WORD
//	count WORD                answers the number and the CRC-32 of all WORDs so far, of all connections
//	name                      answers "served by host=NAME today"
//	privileged                answers whether the client's port is below 1024
//	echo                      sends back everything that follows
//	send BYTES DURATION SEED  sends that content, evenly spread over the duration
//	invert OFFSET             inverts, from now on, the byte at this offset of each content that it sends
//	urgent                    waits for a byte of urgent data, and sends it back as urgent data
//	recv BYTES                reads that many, answers their SHA-256
//	wait DURATION             neither reads nor writes for so long
//	idle DURATION             closes, from now on, if no line comes for so long
//	rate BYTES                sends and receives, from now on, no more per second
//	silent                    reads on and never answers again
//	end fin|rst|hang          closes, resets, or does nothing any more
//	cut fin|rst|hang OFFSET   like end, after OFFSET bytes of the next content
//
// Only the server called NAME executes a line that begins with "@NAME ". Two servers that get the same bytes
// answer with the same bytes, except to `name`. Each line is printed to standard error as well.
package testsrv

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig/content"
)

// server is the state that all connections share.
type server struct {
	name string

	mu    sync.Mutex
	count int
	sum   uint32
}

// Run starts the server on some ports. It returns only after an error.
func Run(name string, ports ...string) error {
	s, failed := &server{name: name}, make(chan error)
	for _, port := range ports {
		go func() { failed <- s.listen(port) }()
	}
	return <-failed
}

func (s *server) listen(port string) error {
	ln, err := net.Listen("tcp", ":"+port)
	if err != nil {
		return err
	}
	for {
		c, err := ln.Accept()
		if err != nil {
			return err
		}
		go func() {
			defer func() { _ = c.Close() }()
			conn := &conn{TCPConn: c.(*net.TCPConn), r: bufio.NewReader(c), server: s}
			if err := conn.serve(); err != nil && !errors.Is(err, errEnd) {
				fmt.Fprintf(os.Stderr, "%v: %v\n", c.RemoteAddr(), err)
			}
		}()
	}
}

// conn is a connection with the settings of its lines.
type conn struct {
	*net.TCPConn
	r      *bufio.Reader
	server *server

	rate     float64       // bytes per second, 0: no limit
	idle     time.Duration // close the connection after this time without a line; 0: never
	cut      string        // how to end the next content early; empty: send all of it
	cutAt    int64
	inverted []int64 // offsets in each content
}

// errEnd closes a connection as its client has requested.
var errEnd = errors.New("ended as asked")

func (c *conn) serve() error {
	for {
		var deadline time.Time
		if c.idle > 0 {
			deadline = time.Now().Add(c.idle)
		}
		if err := c.SetReadDeadline(deadline); err != nil {
			return err
		}
		line, err := c.r.ReadString('\n')
		if errors.Is(err, io.EOF) || errors.Is(err, os.ErrDeadlineExceeded) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := c.SetReadDeadline(time.Time{}); err != nil {
			return err
		}
		fmt.Fprint(os.Stderr, line)
		if name, rest, _ := strings.Cut(line, " "); strings.HasPrefix(name, "@") {
			if name != "@"+c.server.name {
				continue
			}
			line = rest
		}
		command, arg, _ := strings.Cut(strings.TrimSpace(line), " ")
		if err := c.do(command, arg); err != nil {
			return err
		}
	}
}

func (c *conn) do(command, arg string) (err error) {
	switch command {
	case "say":
		_, err = fmt.Fprintln(c, arg)
	case "count":
		c.server.mu.Lock()
		defer c.server.mu.Unlock()
		c.server.count++
		c.server.sum = crc32.Update(c.server.sum, crc32.IEEETable, []byte(arg))
		_, err = fmt.Fprintln(c, c.server.count, c.server.sum)
	case "name":
		_, err = fmt.Fprintf(c, "served by host=%s today\n", c.server.name)
	case "privileged":
		_, err = fmt.Fprintln(c, c.RemoteAddr().(*net.TCPAddr).Port < 1024)
	case "echo":
		_, err = io.Copy(c, c.r)
		err = errors.Join(errEnd, err)
	case "send":
		err = c.send(arg)
	case "invert":
		var offset int64
		_, err = fmt.Sscan(arg, &offset)
		c.inverted = append(c.inverted, offset)
	case "urgent":
		err = c.echoUrgent()
	case "recv":
		err = c.receive(arg)
	case "wait":
		var d time.Duration
		d, err = time.ParseDuration(arg)
		time.Sleep(d)
	case "idle":
		c.idle, err = time.ParseDuration(arg)
	case "rate": // a small buffer, so that the kernel does not receive faster either
		_, err = fmt.Sscan(arg, &c.rate)
		err = errors.Join(err, c.SetReadBuffer(16<<10))
	case "silent":
		_, err = io.Copy(io.Discard, c.r)
		err = errors.Join(errEnd, err)
	case "end":
		err = c.end(arg)
	case "cut":
		_, err = fmt.Sscan(arg, &c.cut, &c.cutAt)
	default:
		err = fmt.Errorf("unknown command %q", command)
	}
	return err
}

// echoUrgent sends a byte of urgent data back.
func (c *conn) echoUrgent() error {
	b, err := lab.ReceiveUrgent(context.Background(), c.TCPConn)
	if err != nil {
		return err
	}
	return lab.SendUrgent(c.TCPConn, b)
}

// receive reads data and answers with their hash.
func (c *conn) receive(arg string) error {
	var size int64
	if _, err := fmt.Sscan(arg, &size); err != nil {
		return err
	}
	sum := content.Hash(func(w io.Writer) {
		start := time.Now()
		for done := int64(0); done < size; {
			if c.rate > 0 {
				time.Sleep(time.Duration(float64(done)/c.rate*float64(time.Second)) - time.Since(start))
			}
			n, err := io.CopyN(w, c.r, min(4<<10, size-done))
			done += n
			if err != nil {
				return // the client gets a wrong hash, or the connection has ended
			}
		}
	})
	_, err := fmt.Fprintln(c, sum)
	return err
}

// send sends the content evenly, with a part every 5 ms.
func (c *conn) send(arg string) error {
	var what content.Content
	var text string
	if _, err := fmt.Sscan(arg, &what.Size, &text, &what.Seed); err != nil {
		return err
	}
	over, err := time.ParseDuration(text)
	if err != nil {
		return err
	}
	if c.rate > 0 {
		over = max(over, time.Duration(float64(what.Size)/c.rate*float64(time.Second)))
	}
	last := what.Size
	if c.cut != "" {
		last = min(last, c.cutAt)
	}
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	start, stream := time.Now(), content.Invert(what.Reader(), c.inverted)
	for sent := int64(0); sent < last; {
		due := last
		if passed := time.Since(start); passed < over {
			due = min(last, int64(float64(what.Size)*passed.Seconds()/over.Seconds()))
		}
		n, err := io.CopyN(c, stream, due-sent)
		sent += n
		if err != nil {
			return err
		}
		if sent < last {
			<-tick.C
		}
	}
	if c.cut != "" {
		return c.end(c.cut)
	}
	return nil
}

// end ends the connection by a FIN or RST, or hangs.
func (c *conn) end(how string) error {
	raw, err := c.SyscallConn()
	if err != nil || how == "fin" {
		return errors.Join(errEnd, err)
	}
	// A RST discards the data in the send queue, so wait until that is empty. With "hang", wait for ever.
	for left := 1; err == nil && (left > 0 || how == "hang"); time.Sleep(time.Millisecond) {
		err = raw.Control(func(fd uintptr) { left, _ = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ) })
	}
	return errors.Join(errEnd, c.SetLinger(0))
}
