package datapath

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/types/conn"
)

func withResume(s *Service) {
	s.Legs = 1
	s.HasSession, s.MovesOnFailure, s.Resumes = true, true, true
}

// Each response is cut off in the middle once. The other server continues it, although its head is longer.
func TestResume(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, withResume)
	body := bytes.Repeat([]byte("0123456789abcde"), 100_000)
	var requests atomic.Int32
	l.startServers(t, func(c net.Conn) {
		if _, err := http.ReadRequest(bufio.NewReader(c)); err != nil {
			return
		}
		isRepeated := requests.Add(1)%2 == 0
		fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nX-Repeated: %v\r\nContent-Length: %d\r\n\r\n", isRepeated, len(body))
		if isRepeated {
			_, _ = c.Write(body)
			_, _ = io.Copy(io.Discard, c)
		} else {
			_, _ = c.Write(body[:len(body)/2])
		}
	})
	set, _ := l.startJoiner(t, d, 1, httpSession)
	set(0, conn.ServerUp)
	set(1, conn.ServerUp)
	if err := d.Heartbeater.Heartbeat(false); err != nil {
		t.Fatal(err)
	}
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		c := l.client.dial(t, vip)
		_ = c.SetDeadline(time.Now().Add(timeout))
		fmt.Fprint(c, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		response, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(response.Body); err != nil || !bytes.Equal(got, body) {
			t.Errorf("the client has got %d of %d bytes: %v", len(got), len(body), err)
		}
	})
}

// tapCounter adds up the bytes of responses that the daemon gets, and passes the sum on at the end of each connection. It ignores
// retransmissions, such as a tail loss probe, which the daemon also gets after the end of a body.
type tapCounter struct {
	joinHandler
	copied int
	next   uint32 // the number after the last tap, if copied is not 0
	ends   chan int
}

func (c *tapCounter) Tap(t *conn.Tap) {
	isRepeated := c.copied > 0 && int32(t.Seq-c.next) < 0
	if t.Kind == conn.TapResponse && !isRepeated {
		c.copied += len(t.Data)
		c.next = t.Seq + uint32(len(t.Data)) + t.Skipped
	}
}

func (c *tapCounter) Ended(conn.FinalState) {
	c.ends <- c.copied
	c.copied = 0
}

// The daemon gets no body whose length the head announces. If the head also announces the end of the connection, the
// server's FIN passes. This daemon would never release it.
func TestOutline(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, withResume)
	responses := make(chan string, 1)
	l.startServers(t, func(c net.Conn) {
		if _, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
			_, _ = io.WriteString(c, <-responses)
		}
	})
	counter := &tapCounter{ends: make(chan int, 1)}
	l.handle(t, d, counter)
	const length = 40_000
	body := strings.Repeat("x", length)
	for _, each := range []struct {
		name, head, rest string
		isSkipped, ends  bool
	}{
		{"keep-alive", "HTTP/1.1 200 OK\r\nServer: a\r\nContent-Length: 40000\r\nConnection: keep-alive\r\n\r\n", body, true, false},
		{"close", "HTTP/1.1 404 No\r\nconnection: Close\r\ncontent-length: 40000\r\n\r\n", body, true, true},
		{"HTTP/1.0", "HTTP/1.0 200 OK\r\nContent-Length: 40000\r\n\r\n", body, true, true},
		{"cut short", "HTTP/1.0 200 OK\r\nContent-Length: 40001\r\n\r\n", body, true, false},
		{"no length", "HTTP/1.0 200 OK\r\nX-Content-Length: 40000\r\n\r\n", body, true, true},
		{"no length, unannounced", "HTTP/1.1 200 OK\r\n\r\n", body, false, false},
		{"no length, long", "HTTP/1.0 200 OK\r\n\r\n", strings.Repeat("x", 1<<20), true, false},
		{"chunks, cut short", "HTTP/1.1 200 OK\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n", "1\r\na", false, false},
		{"HEAD in a pipeline", "HTTP/1.1 200 OK\r\nContent-Length: 40000\r\n\r\n", "HTTP/1.1 204 OK\r\n\r\n", false, false},
	} {
		t.Run(each.name, func(t *testing.T) {
			if err := d.Heartbeater.Heartbeat(false); err != nil {
				t.Fatal(err)
			}
			c := l.client.dial(t, netip.AddrPortFrom(vip4, port))
			_ = c.SetDeadline(time.Now().Add(timeout))
			responses <- each.head + each.rest
			fmt.Fprint(c, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
			if _, err := io.ReadFull(c, make([]byte, len(each.head+each.rest))); err != nil {
				t.Fatal(err)
			}
			if isParked := awaitFIN(t, d); isParked == each.ends {
				t.Errorf("the server's FIN parks the connection: %v", isParked)
			}
			_ = c.SetLinger(0)
			_ = c.Close()
			want := len(each.head)
			if !each.isSkipped {
				want += len(each.rest)
			}
			if copied := <-counter.ends; copied != want {
				t.Errorf("the daemon gets %d bytes, want %d", copied, want)
			}
		})
	}
}

// awaitFIN waits until the server of the only connection has closed it, and reports whether it is parked then.
func awaitFIN(t *testing.T, d *Datapath) (isParked bool) {
	t.Helper()
	labtest.WaitFor(t, func() (isDecided bool) {
		_ = d.Queries.Connections(func(c conn.Conn) bool {
			st, _ := d.Queries.Progress(c.ID)
			isParked = st.Phase == conn.PhaseParked
			isDecided = isParked || st.IsClosing
			return true
		})
		return isDecided
	})
	return isParked
}

// tapsByPort adds up the bytes of each connection's requests that the daemon gets.
type tapsByPort struct {
	joinHandler
	copied map[conn.ID]int
	ends   chan [2]int // the client's port, and the sum
}

func (p *tapsByPort) Tap(t *conn.Tap) {
	if t.Kind == conn.TapRequest {
		p.copied[t.ID] += len(t.Data)
	}
}

func (p *tapsByPort) Ended(e conn.FinalState) { p.ends <- [2]int{int(e.Client.Port()), p.copied[e.ID]} }

// While no daemon reads the ring buffer, one connection sends more than fits. A modest connection after it misses no tap (H11).
func TestRingIsShared(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, withResume)
	l.startServers(t, func(c net.Conn) { _, _ = io.Copy(io.Discard, c) })
	upload := func(size int) (from int) {
		c := l.client.dial(t, netip.AddrPortFrom(vip4, port))
		_ = c.SetDeadline(time.Now().Add(timeout))
		_, err := c.Write(make([]byte, size))
		labtest.Must(t, err, c.CloseWrite())
		_, err = io.Copy(io.Discard, c)
		labtest.Must(t, err)
		return c.LocalAddr().(*net.TCPAddr).Port
	}
	const modestSize = 200_000
	upload(32 << 20)
	modest := upload(modestSize)
	taps := &tapsByPort{copied: map[conn.ID]int{}, ends: make(chan [2]int, 2)}
	l.handle(t, d, taps)
	for range 2 {
		if end := <-taps.ends; end[0] == modest && end[1] < modestSize {
			t.Errorf("the daemon gets %d of the modest connection's %d bytes", end[1], modestSize)
		}
	}
}

// While the daemon is behind, one client network's connections end more often than the ring buffer can report. Another client network
// loses no event.
func TestFloodOfEndsLeavesRoomInRing(t *testing.T) {
	l := newLab(t, true)
	d := l.open(t, withResume)
	l.startServers(t, func(c net.Conn) { _, _ = io.Copy(io.Discard, c) })
	endsLostAfter := func(connections int, vip netip.Addr, size int) uint64 {
		for range connections {
			c := l.client.dial(t, netip.AddrPortFrom(vip, port))
			_ = c.SetDeadline(time.Now().Add(timeout))
			_, err := c.Write(make([]byte, size))
			labtest.Must(t, err, c.CloseWrite())
			_, err = io.Copy(io.Discard, c)
			labtest.Must(t, err, c.Close())
		}
		counters, err := d.CounterReader.Counters()
		labtest.Must(t, err)
		return counters.EndsLost
	}
	var lost uint64
	for began := time.Now(); lost == 0; {
		if time.Since(began) > time.Minute {
			t.Fatal("the flood has lost no end")
		}
		lost = endsLostAfter(100, vip4, 8<<10)
	}
	const others = 100 // the flood's last ends may still be counted meanwhile
	if more := endsLostAfter(others, vip6, 1) - lost; more > others/2 {
		t.Errorf("the other client network has lost %d of %d ends", more, others)
	}
}
