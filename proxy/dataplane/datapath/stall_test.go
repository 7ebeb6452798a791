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

	netlab "sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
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
	d.RuntimeSettings.SetGate(0, true) // no daemon releases the bytes that the servers split differently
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
	if err := errors.Join(c.CloseWrite(), c.SetReadDeadline(time.Now().Add(timeout))); err != nil {
		t.Fatal(err)
	}
	if n, err := io.Copy(io.Discard, c); n != int64(sent) || err != nil {
		t.Errorf("the client got %d bytes (%v), want %d", n, err, sent)
	}
}

// While the client pauses, the backup runs out of memory and drops a flight of the upload. The backup reads again only after it has
// sent its response, so the backup must learn that the client's window has reopened. See may_ignore_window().
func TestServerWithoutMemoryLearnsOfWindow(t *testing.T) {
	t.Parallel()
	const response, upload = 256 << 10, 32 << 10
	l := newLab(t, false)
	d := l.open(t, func(s *Service) { s.Stateful, s.LagLimit = true, time.Minute })
	d.RuntimeSettings.SetGate(0, true)
	labtest.Must(t, d.Servers.SetServer(0, conn.ServerUp), d.Services.SetActive(0, 0))
	labtest.Must(t, l.client.SetPath(netlab.Path{Delay: 10 * time.Millisecond}), l.client.Sysctl("net.ipv4.tcp_rmem=4096 65536 65536"))
	backups := make(chan *net.TCPConn, 1)
	l.startServers(t, func(c net.Conn) {
		server := c.(*net.TCPConn)
		if server.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap() == l.server[1].Addr4() {
			backups <- server
		}
		_ = server.SetWriteBuffer(16 << 10) // the client notices each error
		_, _ = server.Write(make([]byte, response))
		_, _ = io.CopyN(server, server, upload)
	})
	c := l.client.dial(t, netip.AddrPortFrom(vip4, port))
	backup := <-backups
	labtest.WaitFor(t, func() bool { return tcpInfo(t, backup).Snd_wnd == 0 })

	labtest.Must(t, backup.SetReadBuffer(1))
	_, err := c.Write(make([]byte, upload))
	labtest.Must(t, err)
	labtest.WaitFor(t, func() bool { return tcpInfo(t, c).Total_retrans > 0 })

	labtest.Must(t, c.SetReadDeadline(time.Now().Add(timeout)))
	if n, err := io.CopyN(io.Discard, c, response+upload); err != nil {
		t.Errorf("the client got %d of %d bytes: %v", n, response+upload, err)
	}
}
