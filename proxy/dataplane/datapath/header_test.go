package datapath

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/pires/go-proxyproto"
)

// greet starts servers that read the PROXY header, send its contents to the client, and then return what they receive.
func (l *lab) greet(t *testing.T) {
	t.Helper()
	l.startServers(t, func(c net.Conn) {
		r := bufio.NewReader(c)
		header, err := proxyproto.Read(r)
		if err != nil {
			fmt.Fprintln(c, err)
			return
		}
		fmt.Fprintf(c, "v%d %v %v\n", header.Version, unmapped(header.SourceAddr), unmapped(header.DestinationAddr))
		_, _ = io.Copy(c, r)
	})
}

func unmapped(a net.Addr) netip.AddrPort {
	at := a.(*net.TCPAddr).AddrPort()
	return netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
}

func TestProxyHeader(t *testing.T) {
	t.Parallel()
	for _, offloads := range []bool{true, false} {
		for version := 1; version <= 2; version++ {
			t.Run(fmt.Sprintf("v%d,offloads=%v", version, offloads), func(t *testing.T) {
				l := newLab(t, offloads)
				l.client.addr(t, "eth0", "10.1.0.205/24")
				l.open(t, func(s *Service) { s.ProxyHeader = version })
				l.greet(t)
				versions(t, func(t *testing.T, vip netip.AddrPort) {
					for range 3 {
						c := l.client.dial(t, vip)
						greeting := fmt.Sprintf("v%d %v %v", version, unmapped(c.LocalAddr()), vip)
						expectLine(t, c, greeting) // here the server sends data before the client does
						transfer(t, c, 1<<20)
						c = l.client.dial(t, vip)
						if _, err := fmt.Fprintln(c, "hello"); err != nil {
							t.Fatal(err)
						}
						expectLine(t, c, fmt.Sprintf("v%d %v %v", version, unmapped(c.LocalAddr()), vip))
						expectLine(t, c, "hello")
					}
				})
			})
		}
	}
}

// The first packet with the PROXY header is lost on the way to each server. The data plane must send the header again.
func TestProxyHeaderLost(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	l.open(t, func(s *Service) { s.ProxyHeader = 1 })
	l.greet(t)
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		for _, speaks := range []bool{true, false} {
			for _, h := range l.server {
				h.run(t, `nft 'table inet loss { chain in { type filter hook input priority 0; tcp flags psh / syn,psh limit rate 1/day burst 1 packets drop; }; }'`)
			}
			began := time.Now()
			c := l.client.dial(t, vip)
			if speaks {
				if _, err := fmt.Fprintln(c, "hello"); err != nil {
					t.Fatal(err)
				}
			}
			expectLine(t, c, fmt.Sprintf("v1 %v %v", unmapped(c.LocalAddr()), vip))
			t.Log(speaks, time.Since(began))
			if speaks {
				expectLine(t, c, "hello")
			}
			for _, h := range l.server {
				h.run(t, "nft delete table inet loss")
			}
		}
	})
}
