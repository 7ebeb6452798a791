package datapath

import (
	"errors"
	"io"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"sttcp/proxy/types/conn"
)

// recheckAll makes the data plane decide again about all connections.
func recheckAll(t *testing.T, d *Datapath) {
	t.Helper()
	err := d.Queries.Connections(func(c conn.Conn) bool {
		return d.Commands.SendCommand(c.ID, conn.Command{Kind: conn.CommandRecheck}) == nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// waits sends a line and checks that the client gets no response.
func waits(t *testing.T, c net.Conn, line string) {
	t.Helper()
	if _, err := c.Write([]byte(line + "\n")); err != nil {
		t.Fatal(err)
	}
	if err := c.SetReadDeadline(time.Now().Add(300 * time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	if n, err := c.Read(make([]byte, 100)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("got %d bytes and %v, want none", n, err)
	}
}

// If a server of a stateful service is lost, clients wait until the daemon takes the server out. They also
// wait during a freeze, and while no server is active.
func TestStateful(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.Stateful = true })
	l.echo(t)
	r := l.events(t, d)
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		id := uint16(0)
		if vip.Addr().Is6() {
			id = 1
		}
		if err := errors.Join(d.Servers.SetServer(0, conn.ServerUp), d.Services.SetActive(id, 0)); err != nil {
			t.Fatal(err)
		}
		c := l.client.dial(t, vip)
		echo(t, c, "both servers")

		d.RuntimeSettings.SetFrozen(id, true)
		waits(t, c, "frozen")
		d.RuntimeSettings.SetFrozen(id, false)
		recheckAll(t, d)
		expectLine(t, c, "frozen")

		silent := d.Services.SetActive(id, NoServer)
		waits(t, c, "nobody speaks")
		heard := d.Services.SetActive(id, 0)
		recheckAll(t, d)
		expectLine(t, c, "nobody speaks")

		l.server[0].unplug(t)
		down := d.Servers.SetServer(0, conn.ServerDown)
		waits(t, c, "the first server is lost")
		if lost := <-r.lost; lost.Server != 0 || lost.Why != conn.LostSilent {
			t.Errorf("%+v was reported, want that server 0 is silent", lost)
		}
		out := errors.Join(d.Servers.SetServer(0, conn.ServerOut), d.Services.SetActive(id, 1))
		recheckAll(t, d)
		expectLine(t, c, "the first server is lost")
		echo(t, c, "the second one alone")
		l.server[0].replug(t)
		if err := errors.Join(silent, heard, down, out); err != nil {
			t.Fatal(err)
		}
	})
}

// The connections of a removed service continue. A new service with its number has no active server at first.
func TestRemovedService(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.Stateful = true })
	l.echo(t)
	if err := errors.Join(d.Servers.SetServer(0, conn.ServerUp), d.Services.SetActive(0, 0)); err != nil {
		t.Fatal(err)
	}
	c := l.client.dial(t, netip.AddrPortFrom(vip4, port))
	echo(t, c, "configured")
	services := slices.Collect(maps.Values(d.Services.byID))
	if err := d.Services.SetServices(nil); err != nil {
		t.Fatal(err)
	}
	echo(t, c, "removed")
	if err := d.Services.SetServices(services); err != nil {
		t.Fatal(err)
	}
	if active := d.RuntimeSettings.Active(0); active != NoServer {
		t.Errorf("server %d is active for a new service", active)
	}
}

// A client answers the greeting of the faster server. The gate keeps this response from reaching the slower server
// before that one has sent its own greeting.
func TestReplyComesEarly(t *testing.T) {
	t.Parallel()
	t.Run("stateful", func(t *testing.T) { replyEarly(t, true, "hello") })
	t.Run("stateless", func(t *testing.T) { replyEarly(t, false, "HTTP/1.1 101 Switching Protocols") })
}

func replyEarly(t *testing.T, stateful bool, greeting string) {
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.Stateful, s.HoldLimit = stateful, time.Second })
	early := make(chan error, 1)
	for i, h := range l.server {
		ln := h.listen(t, netip.AddrPortFrom(netip.IPv6Unspecified(), port), nil)
		go func() {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			defer c.Close()
			if i == 1 {
				_ = c.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
				_, err := c.Read(make([]byte, 100))
				early <- err
				_ = c.SetReadDeadline(time.Time{})
			}
			_, _ = c.Write([]byte(greeting + "\n"))
			_, _ = io.Copy(c, c)
		}()
	}
	if err := errors.Join(d.Servers.SetServer(0, conn.ServerUp), d.Services.SetActive(0, 0)); err != nil {
		t.Fatal(err)
	}
	c := l.client.dial(t, netip.AddrPortFrom(vip4, port))
	expectLine(t, c, greeting)
	echo(t, c, "reply")
	if err := <-early; !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("the slower server's first read ended with %v, want no data yet", err)
	}
	if err := errors.Join(d.Servers.SetServer(0, conn.ServerOut), d.Services.SetActive(0, 1)); err != nil {
		t.Fatal(err)
	}
	recheckAll(t, d)
	echo(t, c, "the slower server alone")
}

// statefulClient connects a client to a stateful echo service. The first server is the active one.
func statefulClient(t *testing.T) (*lab, *Datapath, *net.TCPConn) {
	t.Helper()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.Stateful = true })
	l.echo(t)
	if err := errors.Join(d.Servers.SetServer(0, conn.ServerUp), d.Services.SetActive(0, 0)); err != nil {
		t.Fatal(err)
	}
	d.RuntimeSettings.SetGate(0, true) // the tests let one server respond alone
	return l, d, l.client.dial(t, netip.AddrPortFrom(vip4, port))
}

// A backup that has missed a request still gets it when the backup becomes active, although the client already
// has the response.
func TestRequestMissed(t *testing.T) {
	l, d, c := statefulClient(t)
	l.server[1].unplug(t)
	echo(t, c, "request")
	l.server[1].replug(t)
	if err := errors.Join(d.Servers.SetServer(0, conn.ServerOut), d.Services.SetActive(0, 1)); err != nil {
		t.Fatal(err)
	}
	recheckAll(t, d)
	echo(t, c, "the other server alone")
}

// Missed ignores a connection if another gateway has been active since it ended, because the server may have
// received the data through that gateway.
func TestMissedBeforeTakeover(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.Stateful = true })
	e := &d.table.entries[7]
	e.Stateful, e.Server, e.Conn.Phase = 1, [2]uint16{0, 1}, conn.PhaseClosed
	e.Conn.Client.SndNxt, e.Conn.Leg[0].RcvNxt, e.Conn.Leg[1].RcvNxt = 100, 100, 50
	e.Conn.Leg[0].State, e.Conn.Leg[1].State = conn.LegDropped, conn.LegDropped
	d.table.bitmaps.touch(7)
	if a, _ := d.Servers.Missed(0); a != 0 {
		t.Fatalf("server 0 has missed %d connections, want 0", a)
	}
	if b, _ := d.Servers.Missed(1); b != 1 {
		t.Fatalf("server 1 has missed %d connections, want 1", b)
	}
	if err := errors.Join(d.Roles.SetStandby(0, true), d.Roles.SetStandby(0, false)); err != nil {
		t.Fatal(err)
	}
	if n, _ := d.Servers.Missed(1); n != 0 {
		t.Errorf("missed after a takeover: %d connections, want 0", n)
	}
}

// A connection closes just before its server is taken out, so it has not settled then. It must not count after the
// server's return.
func TestMissedBeforeReturn(t *testing.T) {
	t.Parallel()
	d := newLab(t, true).open(t, func(s *Service) { s.Stateful = true })
	now := monotonic()
	e := &d.table.entries[7]
	e.Stateful, e.Server, e.Conn.Phase, e.SeenAt = 1, [2]uint16{0, 1}, conn.PhaseClosed, now
	e.Conn.Client.SndNxt, e.Conn.Leg[0].RcvNxt, e.Conn.Leg[1].RcvNxt = 100, 100, 50
	e.Conn.Leg[0].State, e.Conn.Leg[1].State = conn.LegDropped, conn.LegDropped
	d.table.bitmaps.touch(7)
	if missed, settling := d.Servers.Missed(1); missed+settling != 1 {
		t.Fatalf("%d missed and %d settling connections, want one", missed, settling)
	}
	if err := d.Servers.SetServer(1, conn.ServerOut); err != nil {
		t.Fatal(err)
	}
	d.Servers.ClearMissed(1)
	if err := d.Servers.SetServer(1, conn.ServerUp); err != nil {
		t.Fatal(err)
	}
	if missed, settling := d.Servers.Missed(1); missed+settling != 0 {
		t.Errorf("after the return: %d missed and %d settling connections, want none", missed, settling)
	}
}

// A client resets its connection when only one server has its last request. Missed must then count this
// connection for the other server.
func TestMissedAtTheEnd(t *testing.T) {
	l, d, c := statefulClient(t)
	echo(t, c, "both servers")
	l.server[1].unplug(t)
	echo(t, c, "one server")
	if err := errors.Join(c.SetLinger(0), c.Close()); err != nil { // closes with a RST
		t.Fatal(err)
	}
	seen := 0
	for deadline := time.Now().Add(timeout); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		missed, settling := d.Servers.Missed(1)
		if missed > 0 {
			break
		}
		seen += settling
		if seen > 0 && settling == 0 {
			t.Fatal("the server counts as one that has caught up")
		}
	}
	if seen == 0 {
		t.Error("the server was not at work on the connection")
	}
	if missed, _ := d.Servers.Missed(1); missed != 1 {
		t.Errorf("the server has missed %d connections, want 1", missed)
	}
}
