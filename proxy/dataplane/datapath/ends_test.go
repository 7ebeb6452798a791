package datapath

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/types/conn"
)

// The data plane reports each closed connection to the daemon exactly once, with the reason.
func TestEnds(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	r := l.events(t, d)
	vip := netip.AddrPortFrom(vip4, port)
	if _, err := l.client.connect(vip); err == nil {
		t.Fatal("connected although nothing listens on the servers")
	}
	if e := <-r.ended; e.End != conn.EndRefused || e.Client.Addr() != netip.MustParseAddr("10.1.0.2") {
		t.Errorf("%+v was reported, want a refusal", e)
	}
	l.echo(t)
	ends := map[string]struct {
		want conn.EndReason
		do   func(*net.TCPConn)
	}{
		"the client closes": {conn.EndClientClosed, func(c *net.TCPConn) { c.Close() }},
		"the client resets": {conn.EndClientReset, func(c *net.TCPConn) { _ = c.SetLinger(0); c.Close() }},
		"an operator kills": {conn.EndKilled, func(c *net.TCPConn) {
			_ = d.Queries.Connections(func(x conn.Conn) bool {
				return d.Commands.SendCommand(x.ID, conn.Command{Kind: conn.CommandKill}) == nil
			})
		}},
	}
	for name, x := range ends {
		t.Run(name, func(t *testing.T) {
			c := l.client.dial(t, vip)
			echo(t, c, "hello")
			x.do(c)
			e := <-r.ended
			if e.End != x.want || e.Client.String() != c.LocalAddr().String() || e.Destination != vip || e.FromClient != 6 || e.ToClient != 6 || len(e.Legs) != 2 {
				t.Errorf("%+v was reported, want end %d of a connection from %s", e, x.want, c.LocalAddr())
			}
		})
	}
	select {
	case e := <-r.ended:
		t.Errorf("%+v was reported as well", e)
	case <-time.After(100 * time.Millisecond):
	}
}

// If a server was lost before the connection ended, the report contains the change of the primary and how long
// the client waited.
func TestEndAfterChange(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	r := l.events(t, d)
	for _, h := range l.server {
		ln := h.listen(t, netip.AddrPortFrom(netip.IPv6Unspecified(), port), nil)
		go func() {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			_, _ = io.CopyN(c, c, 12) // length of the two lines that the client sends
			c.Close()
		}()
	}
	c := l.client.dial(t, netip.AddrPortFrom(vip4, port))
	echo(t, c, "first")
	l.server[0].unplug(t)
	began := time.Now()
	echo(t, c, "after")
	waited := time.Since(began)
	_, _ = io.Copy(io.Discard, c)
	c.Close()
	e := <-r.ended
	if e.End != conn.EndServerClosed || e.Changes != 1 || len(e.Legs) != 2 || e.Legs[0].Lost != conn.LostSilent || e.Legs[1].Lost != 0 {
		t.Errorf("%+v was reported, want a close by the server after a change", e)
	}
	if id, exists := e.StallServer.ID(); !exists || id != e.Legs[0].Server {
		t.Errorf("the stall is blamed on server %d, want the lost one", id)
	}
	if e.Stall == 0 {
		t.Errorf("no stall was reported, but the client has waited for %v", waited)
	}
	labtest.Within(t, "error of the reported stall", (e.Stall - waited).Abs(), time.Second/2)
}

// docs/MONITORING.md must explain each reason for which the data plane drops packets.
func TestDropsAreExplained(t *testing.T) {
	text, err := os.ReadFile("../../../docs/MONITORING.md")
	if err != nil {
		t.Fatal(err)
	}
	for drop := conn.DropNone + 1; drop < conn.Drops; drop++ {
		if reason := conn.DropReasonNames[drop]; reason == "" || !strings.Contains(string(text), "`"+reason+"`") {
			t.Errorf("docs/MONITORING.md does not explain %s", reason)
		}
	}
}

// If the table is full, new connections replace those whose handshake is not complete, so a SYN flood does not
// end open connections.
func TestFlood(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	l.echo(t)
	l.client.addr(t, "eth0", "10.1.0.66/24")
	l.client.run(t, `nft 'table inet f { chain in { type filter hook input priority 0; ip daddr 10.1.0.66 drop; }; }'`)
	vip := netip.AddrPortFrom(vip4, port)
	flooder := net.Dialer{Timeout: 10 * time.Millisecond, LocalAddr: &net.TCPAddr{IP: net.IPv4(10, 1, 0, 66)}}
	for range 2 * len(d.table.entries) {
		l.client.do(t, func() error {
			if c, err := flooder.Dial("tcp", vip.String()); err == nil {
				return fmt.Errorf("%v is connected", c.LocalAddr())
			}
			return nil
		})
	}
	open := 0
	for range 3 {
		echo(t, l.client.dial(t, vip), "hello")
	}
	err := d.Queries.Connections(func(c conn.Conn) bool {
		if c.State != conn.StateOpening {
			open++
		}
		return true
	})
	if err != nil || open != 3 {
		t.Errorf("%d connections are open (%v), want 3", open, err)
	}
}
