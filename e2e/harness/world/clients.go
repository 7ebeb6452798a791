package world

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
)

// Dial connects the client. The connection is closed when the test ends.
func (w *World) Dial(to netip.Addr, port int) *rig.Conn {
	w.Helper()
	c, err := rig.Dial(w.Ctx, w.Lab.Host(ClientHost), netip.AddrPortFrom(to, uint16(port)))
	w.Must(err)
	w.Cleanup(func() {
		labtest.KeepIfFailed(w, w.Lab)
		_ = c.Close()
	})
	w.Must(c.SetDeadline(time.Now().Add(Patience)))
	return c
}

// Dialog is a test client for one protocol, together with its server. The client checks every response. The responses depend
// on the session's whole state, such as the login, so the client notices if the gateway adds a server without restoring that
// state.
type Dialog interface {
	// Serve starts the server's program on a host.
	Serve(context.Context, *lab.Host) (*lab.Process, error)
	// Login begins the session, and Logout ends it.
	Login(c *rig.Conn) error
	Logout(c *rig.Conn) error
	// Ask sends request number n, which counts from 1, and checks the response.
	Ask(c *rig.Conn, n int) error
}

// Converse begins a dialog that goes on until its end is requested. The client pauses after each response.
func (w *World) Converse(c *rig.Conn, d Dialog, pause time.Duration) *rig.Client {
	w.Helper()
	talk := rig.Talk(c, func(c *rig.Conn, p *rig.Progress) error {
		if err := d.Login(c); err != nil {
			return fmt.Errorf("log in: %w", err)
		}
		for n, ending := 1, p.Ending(2); !ending.Over(); n++ {
			if err := errors.Join(c.SetDeadline(time.Now().Add(Patience)), d.Ask(c, n)); err != nil {
				return fmt.Errorf("request %d: %w", n, err)
			}
			p.Add(1)
			p.Think(pause)
		}
		return d.Logout(c)
	})
	w.GoesOn(talk)
	return talk
}

// GoesOn waits until the client has completed a request that began after this call, which shows that the connection still
// works.
func (w *World) GoesOn(talk *rig.Client) {
	w.Helper()
	w.Must(talk.Reach(w.Ctx, talk.Value()+2))
}

// LocalAddress returns the client's own address.
func LocalAddress(c *rig.Conn) netip.Addr { return c.LocalAddr().(*net.TCPAddr).AddrPort().Addr() }

// CommonPrefix returns the number of equal bytes at the beginning.
func CommonPrefix(a, b []byte) (n int) {
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return n
}

// UsualPause is the time between a response and the next request.
const UsualPause = 20 * time.Millisecond

// ForAll calls do with the numbers from 0 to n-1, some at a time. It ends the test after an error.
func (w *World) ForAll(n int, do func(i int) error) {
	w.Helper()
	const workers = 8
	var running sync.WaitGroup
	for first := range workers {
		running.Go(func() {
			for i := first; i < n && !w.Failed(); i += workers {
				if err := do(i); err != nil {
					w.Errorf("client %d: %v", i, err)
				}
			}
		})
	}
	if running.Wait(); w.Failed() {
		w.FailNow()
	}
}

// End lets clients end, which must all have succeeded. It returns the longest time that a client has made no progress.
func (w *World) End(clients ...*rig.Client) (longest time.Duration) {
	w.Helper()
	for _, c := range clients {
		c.MayEnd()
	}
	for i, c := range clients {
		if err := c.End(w.Ctx); err != nil {
			w.Fatalf("client %d: %v; the gateway: %s", i, err, w.Gateway.Log())
		}
		longest = max(longest, c.Stall(time.Time{}))
	}
	return longest
}

// Echoes sends a line and checks the echo.
func (w *World) Echoes(c *rig.Conn) {
	w.Helper()
	if err := c.Ask("say hello", "hello"); err != nil {
		w.Fatalf("%v; the gateway: %s", err, w.Gateway.Log())
	}
}

const (
	StreamSize = 6 << 20  // bytes
	grain      = 64 << 10 // unit of progress in bytes
)

// StreamTime is how long a paced stream takes.
var StreamTime = 2500 * time.Millisecond * Slow

// pacedDownload receives a stream that is sent at a constant rate.
func pacedDownload(c *rig.Conn, p *rig.Progress) error {
	want := content.Content{Size: StreamSize}
	if err := c.Send("send %d %v %d", want.Size, StreamTime, want.Seed); err != nil {
		return err
	}
	return ReadChecked(c.Reader, p, want)
}

// Downloads receives and checks one paced stream after another, until the client is told to end.
func Downloads(c *rig.Conn, p *rig.Progress) error {
	for ending := p.Ending(0); !ending.Over(); {
		if err := pacedDownload(c, p); err != nil {
			return err
		}
	}
	return nil
}

// ReadChecked reads a stream and checks each byte.
func ReadChecked(r io.Reader, p *rig.Progress, want content.Content) error {
	for check := want.Checker(); check.Bytes < want.Size; {
		n, err := io.CopyN(check, r, min(grain, want.Size-check.Bytes))
		p.Add(n)
		if err != nil {
			return fmt.Errorf("download: after %d bytes: %w", check.Bytes, err)
		}
	}
	return nil
}

// WantLine reads a line and checks it.
func WantLine(c *rig.Conn, want string) error {
	got, err := c.ReadLine()
	if err == nil && got != want {
		err = fmt.Errorf("the server answers %q, want %q", got, want)
	}
	return err
}

// EchoPort is the usual port of the test server.
const EchoPort = 9000

// EchoConn is a connection to the test server on which each request is unique.
type EchoConn struct {
	*rig.Conn
	Number int
	// ServersLag delays the two servers in turn, so that one of them owes a response at any moment.
	ServersLag bool

	asked int
}

// Echo sends a line and checks the response.
func (c *EchoConn) Echo() error {
	c.asked++
	word := fmt.Sprintf("question-%d-of-client-%d", c.asked, c.Number)
	request := "say " + word
	if c.ServersLag {
		request = fmt.Sprintf("@s%d wait 300ms\n%s", 1+(c.asked+c.Number)%2, request)
	}
	return errors.Join(c.SetDeadline(time.Now().Add(Patience/2)), c.Ask(request, word))
}

// DialEchoes opens connections to EchoPort, one after the other, and checks a response on each.
func (w *World) DialEchoes(to netip.Addr, n int) (all []*EchoConn) {
	w.Helper()
	for i := range n {
		c := &EchoConn{Conn: w.Dial(to, EchoPort), Number: i}
		w.Must(c.Echo())
		all = append(all, c)
	}
	return all
}

// TalkDuring calls event while each connection has about five requests a second. It returns the longest wait for a response.
func (w *World) TalkDuring(conns []*EchoConn, event func()) time.Duration {
	w.Helper()
	var clients []*rig.Client
	for _, c := range conns {
		think := 200 * time.Millisecond
		if c.ServersLag {
			think = 0 // the servers set the pace
		}
		clients = append(clients, rig.Repeat(think, c.Echo))
	}
	return w.During(event, clients...)
}

// During waits until every client has made progress, calls event, and then ends the clients. It returns their longest pause,
// see End.
func (w *World) During(event func(), clients ...*rig.Client) (longest time.Duration) {
	w.Helper()
	for _, c := range clients {
		w.Must(c.Reach(w.Ctx, 1))
	}
	event()
	return w.End(clients...)
}

// NewSite makes a certificate, or renews the one with this label.
func (w *World) NewSite(label string) rig.Site {
	w.Helper()
	site, err := rig.NewSite(w.Lab, label)
	w.Must(err)
	return site
}

// DialTLS connects the client to a service with a site's certificate.
func (w *World) DialTLS(site rig.Site, to netip.Addr, port int) *rig.Conn {
	w.Helper()
	c := w.Dial(to, port)
	w.Must(c.Encrypt(site))
	return c
}
