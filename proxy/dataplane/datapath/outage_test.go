package datapath

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	netlab "sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/types/conn"
)

// tcpInfo returns the kernel's state of a connection.
func tcpInfo(t *testing.T, c net.Conn) (info *unix.TCPInfo) {
	t.Helper()
	raw, err := c.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	failed := raw.Control(func(fd uintptr) { info, err = unix.GetsockoptTCPInfo(int(fd), unix.SOL_TCP, unix.TCP_INFO) })
	if err := errors.Join(err, failed); err != nil {
		t.Fatal(err)
	}
	return info
}

// dropSynAcks makes the client drop the next n SYN-ACKs.
func (l *lab) dropSynAcks(t *testing.T, n int) {
	t.Helper()
	l.client.run(t, fmt.Sprintf("nft 'table inet f { chain in { type filter hook input priority 0; tcp flags syn,ack / syn,ack numgen inc mod 1000 < %d drop; }; }'", n))
}

// A lost SYN-ACK costs a second. An endpoint that takes this for its round-trip time waits three seconds before
// each retransmission, and so delays the change of servers.
func TestLostSynAck(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	l.open(t, nil)
	// The delays fix the order: the client's repeated SYN, the repeated SYN-ACKs of both servers, the client's ACK. If a
	// server's timer came first, the client would measure a second also without the gateway.
	for _, h := range append(l.server, l.client) {
		labtest.Must(t, h.SetPath(netlab.Path{Delay: 100 * time.Millisecond}))
	}
	ends := make(chan net.Conn, 3)
	l.startServers(t, func(c net.Conn) {
		ends <- c
		_, _ = io.Copy(io.Discard, c)
	})
	l.dropSynAcks(t, 1)
	ends <- l.client.dial(t, netip.AddrPortFrom(vip4, port))
	for range cap(ends) {
		c := <-ends
		rtt := time.Duration(tcpInfo(t, c).Rtt) * time.Microsecond
		labtest.Within(t, fmt.Sprint("round-trip time at ", c.LocalAddr()), rtt, 900*time.Millisecond)
	}
}

// cutOff disconnects both servers, and runs Maintain until the test ends.
func (l *lab) cutOff(t *testing.T, d *Datapath) {
	t.Helper()
	for i := range l.server {
		l.server[i].unplug(t)
		if err := d.Servers.SetServer(uint16(i), conn.ServerDown); err != nil {
			t.Fatal(err)
		}
	}
	maintain(t, d)
}

// While no server is reachable, an idle client keeps its connection, a client with a request stops doubling its
// retransmission timeout, and a new client gets an error. Both old clients continue afterwards.
func TestOutage(t *testing.T) {
	t.Parallel()
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		t.Parallel()
		l := newLab(t, false)
		d := l.open(t, nil)
		l.echo(t)
		idle, busy := l.client.dial(t, vip), l.client.dial(t, vip)
		echo(t, idle, "before")
		echo(t, busy, "before")
		l.cutOff(t, d)
		_, err := io.WriteString(busy, "meanwhile\n")
		if err = errors.Join(err, idle.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 2})); err != nil {
			t.Fatal(err)
		}
		l.gateway.run(t, "ip neigh flush dev eth1") // otherwise the kernel needs up to a minute to notice
		if _, err := l.client.connect(vip); !errors.Is(err, syscall.EHOSTUNREACH) && !errors.Is(err, syscall.ENETUNREACH) {
			t.Errorf("a new client got %v, want unreachable", err)
		}
		labtest.WaitFor(t, func() bool { info := tcpInfo(t, busy); return info.Backoff < info.Retransmits })
		l.server[0].replug(t)
		l.server[1].replug(t)
		expectLine(t, busy, "meanwhile")
		echo(t, idle, "afterwards")
	})
}

// Health checks can be wrong, and a short outage can end. A new client must wait while the servers' next hops are known.
func TestNewClientWaits(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.open(t, nil)
	l.echo(t)
	vip := netip.AddrPortFrom(vip4, port)
	echo(t, l.client.dial(t, vip), "before")
	l.cutOff(t, d)
	connected := make(chan error, 1)
	go func() {
		_, err := l.client.connect(vip)
		connected <- err
	}()
	labtest.WaitFor(t, func() (waits bool) {
		err := d.Queries.Connections(func(c conn.Conn) bool {
			waits = c.State == conn.StateOpening && c.Age > unreachableAfter+2*unreachableEvery
			return !waits
		})
		return err == nil && waits
	})
	l.server[0].replug(t)
	l.server[1].replug(t)
	if err := <-connected; err != nil {
		t.Error(err)
	}
}

// A server may forget a handshake, for example when its network fails. It then answers the client's next SYN with
// another sequence number.
func TestForgottenHandshake(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	l.open(t, nil)
	for _, h := range l.server {
		h.run(t, "sysctl -qw net.ipv4.tcp_synack_retries=0")
	}
	l.echo(t)
	l.dropSynAcks(t, 3)
	echo(t, l.client.dial(t, netip.AddrPortFrom(vip4, port)), "hello")
}
