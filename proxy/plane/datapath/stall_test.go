package datapath

import (
	"bytes"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"sttcp/proxy/types/conn"
)

// fill writes small segments until the connection accepts no more data, and returns the number of bytes.
func fill(t *testing.T, c *net.TCPConn) (n int) {
	t.Helper()
	for {
		if err := c.SetWriteDeadline(time.Now().Add(time.Second)); err != nil {
			t.Fatal(err)
		}
		more, err := c.Write(bytes.Repeat([]byte("x"), 100))
		n += more
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return n
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// If a client sends data but does not read the responses, its servers stop reading as well. The data plane must not
// report them as lost.
func TestClientDoesNotRead(t *testing.T) {
	t.Parallel()
	l := newLab(t, false)
	d := l.open(t, func(s *Service) { s.Stateful, s.LagLimit = true, time.Second })
	d.Switches.SetGate(0, true) // no daemon releases the bytes that the servers split differently
	r := l.events(t, d)
	l.echo(t)
	l.server[1].run(t, "sysctl -qw net.ipv4.tcp_rmem='4096 131072 131072'")
	if err := errors.Join(d.Servers.SetServer(0, conn.ServerUp), d.Services.SetActive(0, 0)); err != nil {
		t.Fatal(err)
	}
	c := l.client.dial(t, netip.AddrPortFrom(vip4, port))
	sent := fill(t, c)
	time.Sleep(3 * time.Second)
	select {
	case lost := <-r.lost:
		t.Errorf("%+v was reported, want nothing", lost)
	default:
	}
	if err := errors.Join(c.CloseWrite(), c.SetReadDeadline(time.Now().Add(patience))); err != nil {
		t.Fatal(err)
	}
	if n, err := io.Copy(io.Discard, c); n != int64(sent) || err != nil {
		t.Errorf("the client got %d bytes (%v), want %d", n, err, sent)
	}
}
