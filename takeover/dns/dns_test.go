package dns

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"

	"golang.org/x/net/dns/dnsmessage"
)

// zone is what a name server says about every name: for each IP version an address, "none", "servfail" or "refused".
type zone struct{ ipv4, ipv6 string }

func (z zone) answer(m *dnsmessage.Message) {
	question := m.Questions[0]
	m.Response, m.Authoritative, m.Additionals = true, true, nil
	text := z.ipv4
	if question.Type == dnsmessage.TypeAAAA {
		text = z.ipv6
	}
	m.RCode = map[string]dnsmessage.RCode{"servfail": dnsmessage.RCodeServerFailure, "refused": dnsmessage.RCodeRefused}[text]
	header := dnsmessage.ResourceHeader{Name: question.Name, Class: dnsmessage.ClassINET}
	switch address, _ := netip.ParseAddr(text); {
	case address.Is4():
		m.Answers = []dnsmessage.Resource{{Header: header, Body: &dnsmessage.AResource{A: address.As4()}}}
	case address.Is6():
		m.Answers = []dnsmessage.Resource{{Header: header, Body: &dnsmessage.AAAAResource{AAAA: address.As16()}}}
	}
}

// startNameServer makes the resolver ask a name server on loopback, which answers from the returned zone.
func startNameServer(t *testing.T) *atomic.Pointer[zone] {
	socket, err := net.ListenPacket("udp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = socket.Close() })
	strictResolver.Dial = func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("udp4", socket.LocalAddr().String())
	}
	current := &atomic.Pointer[zone]{}
	go func() {
		buffer := make([]byte, 1500)
		for {
			n, from, err := socket.ReadFrom(buffer)
			var m dnsmessage.Message
			if err != nil || m.Unpack(buffer[:n]) != nil {
				return
			}
			current.Load().answer(&m)
			packed, _ := m.Pack() // the lookup would fail
			_, _ = socket.WriteTo(packed, from)
		}
	}()
	return current
}

func TestLookUp(t *testing.T) {
	const v4, v6, unknown = "192.0.2.1", "2001:db8::1", "an error"
	current := startNameServer(t)
	for name, test := range map[string]struct {
		zones []zone // one for each lookup
		want  string // of the last lookup
	}{
		"both versions":           {[]zone{{v4, v6}}, "[192.0.2.1 2001:db8::1]"},
		"only IPv6":               {[]zone{{"none", v6}}, "[2001:db8::1]"},
		"no address":              {[]zone{{"none", "none"}}, "[]"},
		"IPv4 fails":              {[]zone{{"servfail", v6}}, unknown},
		"IPv4 is refused":         {[]zone{{"refused", v6}}, unknown},
		"IPv6 begins to fail":     {[]zone{{v4, v6}, {v4, "servfail"}, {v4, "servfail"}}, unknown},
		"IPv6 has always failed":  {[]zone{{v4, "servfail"}}, "[192.0.2.1]"},
		"IPv6 fails without IPv4": {[]zone{{"none", "servfail"}}, unknown},
		"the name server is back": {[]zone{{v4, v6}, {"servfail", v6}, {v4, v6}}, "[192.0.2.1 2001:db8::1]"},
	} {
		host, got := &Host{Name: "web.example.org."}, ""
		for _, z := range test.zones {
			current.Store(&z)
			found, err := host.LookUp(t.Context())
			if got = fmt.Sprint(found); err != nil {
				got = unknown
			}
		}
		if got != test.want {
			t.Errorf("%s: got %s, want %s", name, got, test.want)
		}
	}
}
