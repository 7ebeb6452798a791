package listen

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab/labtest"
)

// virtual has an address of each IP version. The test's host also has the addresses own.
var (
	virtual = []netip.Addr{netip.MustParseAddr("127.0.0.100"), netip.MustParseAddr("fd09::100")}
	own     = []netip.Addr{netip.MustParseAddr("127.0.0.1"), netip.MustParseAddr("::1")}
)

func enterHost(t *testing.T) {
	h := labtest.EmptyHost(t)
	labtest.Must(t, h.IP("link set lo up"), h.IP("address add fd09::100/128 dev lo nodad"), h.Enter())
}

func dial(t *testing.T, network string, from net.Addr, to netip.Addr) net.Conn {
	t.Helper()
	c, err := (&net.Dialer{LocalAddr: from}).Dial(network, netip.AddrPortFrom(to, 7946).String())
	labtest.Must(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func TestVirtualIPsAreNotServed(t *testing.T) {
	enterHost(t)
	l, err := TCP("0.0.0.0:7946", virtual)
	labtest.Must(t, err)
	defer l.Close()
	s, err := UDP("0.0.0.0:7946", virtual)
	labtest.Must(t, err)
	defer s.Close()
	for _, to := range slices.Concat(virtual, own) {
		dial(t, "tcp", nil, to)
		_, err := io.WriteString(dial(t, "udp", nil, to), to.String())
		labtest.Must(t, err)
	}
	for _, want := range own {
		c, err := l.Accept()
		labtest.Must(t, err)
		buffer := make([]byte, 100)
		n, _, err := s.ReadFrom(buffer)
		labtest.Must(t, err, c.Close())
		if ipOf(c.LocalAddr()) != want || string(buffer[:n]) != want.String() {
			t.Errorf("a connection to %v and a datagram to %s, want %v", c.LocalAddr(), buffer[:n], want)
		}
	}
}

// TestFloodDisplacesOnlyItself checks that a flood spares an older stranger of another address, and a trusted caller of its own.
func TestFloodDisplacesOnlyItself(t *testing.T) {
	enterHost(t)
	l, err := TCP("0.0.0.0:7946", nil)
	labtest.Must(t, err)
	defer l.Close()
	connect := func(from byte) net.Conn {
		dial(t, "tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, from)}, own[0])
		c, err := l.Accept()
		labtest.Must(t, err)
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	isClosed := func(c net.Conn) bool { _, err := c.Write([]byte{0}); return errors.Is(err, net.ErrClosed) }
	other, trusted := connect(2), connect(66)
	l.Trust(trusted)
	var flood []net.Conn
	for range 2 * maxStrangers {
		flood = append(flood, connect(66))
	}
	if open := len(slices.DeleteFunc(flood, isClosed)); open != maxStrangers-1 || isClosed(other) || isClosed(trusted) {
		t.Errorf("the flood has %d connections; closed: other %t, trusted %t", open, isClosed(other), isClosed(trusted))
	}
}

// TestKeptPort checks that between two daemons a port refuses connections, and cannot be taken.
func TestKeptPort(t *testing.T) {
	enterHost(t)
	l, err := TCP("0.0.0.0:7946", nil)
	labtest.Must(t, err)
	Keep()
	defer Release()
	labtest.Must(t, l.Close())
	if _, err := net.Dial("tcp", "127.0.0.1:7946"); err == nil {
		t.Error("the port accepts a connection")
	}
	if _, err := net.Listen("tcp", "127.0.0.1:7946"); err == nil {
		t.Error("another program can take the port")
	}
	for _, address := range []string{"0.0.0.0:7946", "127.0.0.1:7946"} { // the same address, and then an edited address
		l, err = TCP(address, nil)
		labtest.Must(t, err)
		dial(t, "tcp", nil, own[0])
		labtest.Must(t, l.Close())
	}
}

func TestTakenPortNamesRemedy(t *testing.T) {
	other, err := net.Listen("tcp", "127.0.0.1:0")
	labtest.Must(t, err)
	defer other.Close()
	if _, err := TCP(other.Addr().String(), nil); err == nil || !strings.Contains(err.Error(), "choose a port below 1024") {
		t.Error(err)
	}
}
