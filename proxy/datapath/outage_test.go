package datapath

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"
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

// A lost SYN-ACK costs a second. An endpoint that takes this for its round-trip time waits three seconds before
// each retransmission, and so delays the change of servers.
func TestLostSynAck(t *testing.T) {
	l := newLab(t, true)
	l.open(t, nil)
	ends := make(chan net.Conn, 3)
	l.startServers(t, func(c net.Conn) {
		ends <- c
		_, _ = io.Copy(io.Discard, c)
	})
	l.client.run(t, "nft 'table inet f { chain in { type filter hook input priority 0; tcp flags syn,ack / syn,ack numgen inc mod 1000 0 drop; }; }'")
	ends <- l.client.dial(t, netip.AddrPortFrom(vip4, port))
	for range cap(ends) {
		c := <-ends
		if rtt := time.Duration(tcpInfo(t, c).Rtt) * time.Microsecond; rtt >= 900*time.Millisecond {
			t.Errorf("%v has measured a round-trip time of %v", c.LocalAddr(), rtt)
		}
	}
}
