package parity

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
)

// scriptClients are the clients of TestControl. Each kind has two clients and its own service, so
// that HAProxy sends one client to each server.
var scriptClients = []struct {
	name   string
	use    func(u *user, c *rig.Conn) error
	chance bool // its result depends on the server that it gets; it runs only with STTCP_FULL=1
}{
	{"short", (*user).ask, false},
	{"keepalive", (*user).converse, false},
	{"idle", (*user).idle, false},
	{"differing", (*user).differ, true},
	{"download", (*user).download, false},
	{"upload", (*user).upload, false},
	{"to-the-end", (*user).readToEnd, false},
	{"silent", (*user).silent, false},
	{"pipelined", (*user).pipeline, false},
	{"half-closed", (*user).closeHalf, false},
	{"typed", (*user).typeSlowly, false},
	{"impatient", (*user).giveUp, false},
	{"privileged", nil, false},
}

// scripted returns the services and clients of scriptClients.
func scripted() (services []service, clients []kind) {
	var ports []int
	for i, k := range scriptClients {
		if k.chance && !labtest.Full() {
			continue
		}
		port := 7001 + i
		ports = append(ports, port)
		services = append(services, service{name: k.name, port: port, start: func(context.Context, *fixture, string) error { return nil }})
		session := overTCP(port, k.use)
		if k.name == "privileged" {
			session = privileged(port)
		}
		clients = append(clients, kind{name: k.name, session: session, differs: k.chance})
	}
	services[0].start = func(ctx context.Context, p *fixture, host string) error { // one test server listens on all ports
		s, err := rig.StartTestServer(ctx, p.Lab.Host(host), ports...)
		p.scripted = append(p.scripted, s)
		return err
	}
	return services, clients
}

// executedTwice returns the requests that a server has received more than once.
func (fi *fixture) executedTwice() (twice []string) {
	for _, s := range fi.scripted {
		lines := strings.Split(s.Log(), "\n")
		slices.Sort(lines)
		for i, line := range lines[1:] {
			if id, ok := strings.CutPrefix(line, "say "); ok && line == lines[i] {
				twice = append(twice, id)
			}
		}
	}
	return twice
}

// ask sends one request and checks the response.
func (u *user) ask(c *rig.Conn) error {
	id := u.newID()
	if err := c.Ask("say "+id, id); err != nil {
		return err
	}
	u.Add(1)
	return nil
}

// converse sends requests on one connection.
func (u *user) converse(c *rig.Conn) error {
	for time.Now().Before(u.end) {
		if err := u.ask(c); err != nil {
			return err
		}
		u.Think(50 * time.Millisecond)
	}
	return nil
}

// pipeline sends several requests before it reads their responses.
func (u *user) pipeline(c *rig.Conn) error {
	for time.Now().Before(u.end) {
		first := u.asked + 1
		var requests []string
		for range 5 {
			requests = append(requests, "say "+u.newID())
		}
		if err := c.Send("%s", strings.Join(requests, "\n")); err != nil {
			return err
		}
		for i := first; i <= u.asked; i++ {
			got, err := c.ReadLine()
			if err != nil {
				return err
			}
			if want := fmt.Sprintf("%s-%d", u.name, i); got != want {
				return fmt.Errorf("%w: %q instead of %q", errWrong, got, want)
			}
		}
		u.Add(1)
		u.Think(50 * time.Millisecond)
	}
	return nil
}

// closeHalf ends its side of the connection after the request, as `nc -N` does, and reads until the server
// ends the other side.
func (u *user) closeHalf(c *rig.Conn) error {
	id := u.newID()
	if err := errors.Join(c.Send("say %s", id), c.CloseWrite()); err != nil {
		return err
	}
	got, err := io.ReadAll(c.Reader)
	if err != nil {
		return err
	}
	if string(got) != id+"\n" {
		return fmt.Errorf("response before the end: %q instead of %q", got, id)
	}
	u.Add(1)
	return nil
}

// typeSlowly sends each byte in a segment of its own, as telnet does.
func (u *user) typeSlowly(c *rig.Conn) error {
	for time.Now().Before(u.end) {
		id := u.newID()
		for _, b := range []byte("say " + id + "\n") {
			if _, err := c.Write([]byte{b}); err != nil {
				return err
			}
			u.Think(2 * time.Millisecond)
		}
		got, err := c.ReadLine()
		if err != nil {
			return err
		}
		if got != id {
			return fmt.Errorf("%w: %q instead of %q", errWrong, got, id)
		}
		u.Add(1)
	}
	return nil
}

// giveUp waits at most five seconds for a response. Then it tries again on a new connection.
func (u *user) giveUp(c *rig.Conn) error {
	for time.Now().Before(u.end) {
		if err := c.SetDeadline(time.Now().Add(5 * time.Second)); err != nil {
			return err
		}
		if err := u.ask(c); err != nil {
			return err
		}
		u.Think(50 * time.Millisecond)
	}
	return nil
}

// differ simulates an SSH session: only one server has the right keys, so the other one closes its connection
// when it gets the client's data.
func (u *user) differ(c *rig.Conn) error {
	var greetings []string
	for _, host := range u.place.servers {
		greetings = append(greetings, fmt.Sprintf("@%s say SSH-%[1]s", host))
	}
	banner, err := answer(c, strings.Join(greetings, "\n"))
	if err != nil {
		return err
	}
	for _, host := range u.place.servers {
		if banner != "SSH-"+host {
			if err := c.Send("@%s end fin", host); err != nil {
				return err
			}
		}
	}
	return u.converse(c)
}

// idle sends a request, and another one at the end. In between the client's kernel sends keep-alives.
func (u *user) idle(c *rig.Conn) error {
	if err := u.ask(c); err != nil {
		return err
	}
	if err := c.SetReadDeadline(u.end); err != nil {
		return err
	}
	_, err := c.Reader.Peek(1)
	u.Wake()
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("idle connection: %w", err)
	}
	return errors.Join(c.SetReadDeadline(u.end.Add(grace)), u.ask(c))
}

// silent does the same as idle, without keep-alives.
func (u *user) silent(c *rig.Conn) error {
	return errors.Join(c.SetKeepAlive(false), u.idle(c))
}

// privileged sends requests from a port below 1024, which some old services require.
func privileged(port int) func(context.Context, *user) error {
	return func(ctx context.Context, u *user) error {
		d := net.Dialer{LocalAddr: &net.TCPAddr{Port: 512 + u.random.IntN(512)}}
		var c net.Conn
		err := u.place.Lab.Host("client").Do(func() (err error) {
			c, err = d.DialContext(ctx, "tcp", netip.AddrPortFrom(u.place.host(u.way, u.victim), uint16(port)).String())
			return err
		})
		if errors.Is(err, unix.EADDRINUSE) {
			return nil // the next session has another port
		}
		if err != nil {
			return err
		}
		defer func() { _ = c.Close() }()
		conn := &rig.Conn{TCPConn: c.(*net.TCPConn), Reader: bufio.NewReader(c)}
		err = errors.Join(conn.SetDeadline(u.end.Add(grace)), conn.SetKeepAliveConfig(keepAlive))
		for err == nil && time.Now().Before(u.end) {
			// HAProxy connects from other ports.
			if err = conn.Ask("privileged", fmt.Sprint(u.way != viaHAProxy)); err == nil {
				u.Add(1)
				u.Think(50 * time.Millisecond)
			}
		}
		return err
	}
}

// chunk is the size of one read or write of a stream.
const chunk = 16 << 10

// size returns the size of a stream that lasts until the client's end at the given rate.
func (u *user) size(rate int64) int64 {
	return int64(max(time.Second, time.Until(u.end)).Seconds() * float64(rate))
}

// download reads a stream slowly, so that the servers' buffers are full.
func (u *user) download(c *rig.Conn) error {
	const rate = 1 << 20
	want := content.Content{Seed: 1, Size: u.size(rate)}
	if err := c.Send("send %d 0s %d", want.Size, want.Seed); err != nil {
		return err
	}
	return u.read(c.Reader, want, rate)
}

// readToEnd reads a response that ends with the connection, as in HTTP/1.0 or FTP.
func (u *user) readToEnd(c *rig.Conn) error {
	want := content.Content{Seed: 3, Size: 1 << 20}
	if err := c.Send("send %d 0s %d\nend fin", want.Size, want.Seed); err != nil {
		return err
	}
	check := want.Checker()
	if _, err := io.Copy(check, c.Reader); err != nil {
		return err
	}
	if check.Bytes < want.Size {
		return fmt.Errorf("early end: after %d of %d bytes", check.Bytes, want.Size)
	}
	u.Add(1)
	u.Think(200 * time.Millisecond)
	return nil
}

// read reads a stream at a rate and checks it.
func (u *user) read(r io.Reader, want content.Content, rate int64) error {
	check := want.Checker()
	return paced(want.Size, rate, func(n int64) error {
		if _, err := io.CopyN(check, r, n); err != nil {
			return err
		}
		u.Add(1)
		return nil
	})
}

// upload writes a stream in parts. Progress counts when the server confirms a part, because buffers can hold
// much data.
func (u *user) upload(c *rig.Conn) error {
	const rate = 1 << 20
	part := content.Content{Seed: 2, Size: chunk}
	size := u.size(rate) / part.Size * part.Size
	written := make(chan error, 1)
	go func() { // ends with the connection
		written <- paced(size, rate, func(n int64) error {
			_, err := io.Copy(c, io.MultiReader(strings.NewReader(fmt.Sprintf("recv %d\n", n)), part.Reader()))
			return err
		})
	}()
	for want := part.SHA256(); size > 0; size -= part.Size {
		response, err := c.ReadLine()
		if err != nil {
			return err
		}
		if response != want {
			return fmt.Errorf("%w bytes at the server", errWrong)
		}
		u.Add(1)
	}
	return <-written
}

// paced transfers bytes at a rate, and faster after a stall.
func paced(size, rate int64, move func(n int64) error) error {
	start := time.Now()
	for done := int64(0); done < size; {
		n := min(chunk, size-done)
		if err := move(n); err != nil {
			return fmt.Errorf("after %d of %d bytes: %w", done, size, err)
		}
		done += n
		time.Sleep(time.Duration(done)*time.Second/time.Duration(rate) - time.Since(start))
	}
	return nil
}
