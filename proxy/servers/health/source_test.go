package health

import (
	"net"
	"net/netip"
	"testing"

	"sttcp/e2e/harness/lab/labtest"
)

// A check comes from the path's address, and never from a port of a leg, even if the kernel would choose only such ports.
func TestSource(t *testing.T) {
	h := labtest.EmptyHost(t)
	if err := h.Sysctl("net.ipv4.ip_local_port_range=2048 4096"); err != nil {
		t.Fatal(err)
	}
	at := netip.MustParseAddr
	for _, c := range []struct{ from, server, want netip.Addr }{
		{at("127.0.0.5"), at("127.0.0.1"), at("127.0.0.5")},
		{netip.Addr{}, at("127.0.0.1"), at("127.0.0.1")},
		{netip.Addr{}, at("::1"), at("::1")},
	} {
		err := h.Do(func() error {
			listener, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(c.server, 0)))
			if err != nil {
				return err
			}
			defer listener.Close()
			dialer := Path{From: c.from}.Dialer()
			conn, err := dialer.Dial("tcp", listener.Addr().String())
			if err != nil {
				return err
			}
			if got := conn.LocalAddr().(*net.TCPAddr).AddrPort(); got.Addr() != c.want || !SourcePorts.Contains(got.Port()) {
				t.Errorf("a check comes from %v, want %v and a port in %v", got, c.want, SourcePorts)
			}
			return conn.Close()
		})
		if err != nil {
			t.Error(err)
		}
	}
}
