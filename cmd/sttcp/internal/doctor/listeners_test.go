package doctor

import (
	"net/netip"
	"testing"

	"sttcp/configs"
)

func TestTakenBy(t *testing.T) {
	for _, c := range []struct {
		isHost           bool
		listen, listener string
		want             bool
	}{
		{false, "", "10.9.0.100:80", true},
		{false, "", "[fd09::100]:80", true},
		{false, "", "10.9.0.100:81", false},
		{false, "", "10.9.0.1:80", false},
		{false, "", "0.0.0.0:80", false},
		{false, "10.7.0.5", "10.7.0.5:80", true},
		{true, "", "0.0.0.0:80", true},
		{true, "", "127.0.0.1:80", false},
		{true, "10.9.0.100", "[::]:80", true},
		{true, "10.9.0.100", "[fd09::100]:80", false},
		{true, "fd09::100", "0.0.0.0:80", false},
		{true, "10.9.0.11", "0.0.0.0:80", false}, // a server's address is routed
		{true, "10.7.0.5", "0.0.0.0:80", true},   // the host may get this address later
		{true, "0.0.0.0", "0.0.0.0:80", true},
		{true, "::", "0.0.0.0:80", false},
	} {
		cfg := example(t)
		v, s := &cfg.VirtualIPs[0], service(cfg)
		v.IsHost = c.isHost
		s.Listen, _ = netip.ParseAddr(c.listen)
		s.Ports = []configs.PortRange{{First: 79, Last: 80}}
		if got := len(takenBy(v, s, []netip.AddrPort{netip.MustParseAddrPort(c.listener)})) > 0; got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
