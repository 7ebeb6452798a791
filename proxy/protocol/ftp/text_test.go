package ftp

import (
	"net/netip"
	"testing"
)

func TestNamedPort(t *testing.T) {
	for _, c := range []struct {
		reply string
		port  uint16
	}{
		{"227 Entering Passive Mode (10,9,0,11,117,48).\r\n", 30000},
		{"227 Entering Passive Mode (10,9,0,11,0,21)\r\n", 21},
		{"227 Entering Passive Mode. 10,9,0,11,255,255\r\n", 65535},
		{"227 =10,9,0,11,4,1\r\n", 1025},
		{"227 Entering Passive Mode (10,9,0,11,256,1).\r\n", 0},
		{"227 Entering Passive Mode (10,9,0,11,1).\r\n", 0},
		{"227 Logout.\r\n", 0},
		{"229 Entering Extended Passive Mode (|||30000|)\r\n", 30000},
		{"229 Entering Extended Passive Mode (!!!30000!)\r\n", 30000},
		{"229 Entering Extended Passive Mode (|||65536|)\r\n", 0},
		{"229 Entering Extended Passive Mode (|!|30000|)\r\n", 0},
		{"229 Entering Extended Passive Mode (||30000|)\r\n", 0},
		{"500 Unknown command (|||30000|) 10,9,0,11,117,48\r\n", 0},
		{"", 0},
	} {
		if got := namedPort([]byte(c.reply)); got != c.port {
			t.Errorf("namedPort(%q) = %d, want %d", c.reply, got, c.port)
		}
	}
}

func TestTexts(t *testing.T) {
	v4, v6 := netip.MustParseAddrPort("10.9.0.100:30002"), netip.MustParseAddrPort("[fd00::100]:30002")
	for _, c := range []struct{ got, want string }{
		{string(passiveReply([]byte("227 x"), v4, 0)), "227 Entering Passive Mode (10,9,0,100,117,50)."},
		{string(passiveReply([]byte("229 x"), v4, 0)), "229 Entering Extended Passive Mode (|||30002|)"},
		{string(passiveReply([]byte("229 x"), v6, 0)), "229 Entering Extended Passive Mode (|||30002|)"},
		{string(passiveReply([]byte("227 x"), v6, 0)), "425 PASV works with IPv4 only: use EPSV."},
		{string(activeRefused(0)), "500 Active mode does not work here: use passive mode (PASV or EPSV)."},
	} {
		for len(c.want) < usualLength-2 {
			c.want += " "
		}
		if c.want += "\r\n"; c.got != c.want {
			t.Errorf("got %q, want %q", c.got, c.want)
		}
	}
	if got := string(unknown([]byte("port 10,9,0,10,1,2\r\n"))); got != "NONE 10,9,0,10,1,2\r\n" {
		t.Errorf("command became %q", got)
	}
}

// FuzzReply rewrites random replies that name a port. The result must have the right length, and name the port
// of the virtual IP.
func FuzzReply(f *testing.F) {
	f.Add([]byte("227 Entering Passive Mode (10,9,0,11,117,48).\r\n"), uint16(30000))
	f.Add([]byte("229 Entering Extended Passive Mode (|||30000|)\r\n"), uint16(30999))
	f.Add([]byte("227 Logout.\r\n"), uint16(1))
	f.Fuzz(func(t *testing.T, reply []byte, port uint16) {
		if namedPort(reply) == 0 {
			return
		}
		to := netip.AddrPortFrom(netip.MustParseAddr("10.9.0.100"), port)
		text := passiveReply(reply, to, len(reply))
		if len(text) != max(len(reply), usualLength) {
			t.Errorf("%d bytes, want at least %d", len(text), len(reply))
		}
		if got := namedPort(text); got != port || string(text[:3]) != string(reply[:3]) {
			t.Errorf("the client reads port %d in %q, want %d", got, text, port)
		}
	})
}
