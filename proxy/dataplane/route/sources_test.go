package route

import (
	"fmt"
	"net/netip"
	"testing"

	"sttcp/configs"
)

func TestMoreSources(t *testing.T) {
	vip := &configs.VirtualIP{}
	for _, p := range []string{"10.1.0.104/31", "10.2.0.104/32", "192.0.2.1/32", "fd00::104/128"} {
		vip.SourceAddresses = append(vip.SourceAddresses, netip.MustParsePrefix(p))
	}
	servers := []struct{ address, subnet, want string }{
		{"10.1.0.11", "10.1.0.0/24", "[10.1.0.104 10.1.0.105]"},
		{"10.2.0.11", "10.2.0.0/24", "[10.2.0.104]"},
		{"10.3.0.11", "10.3.0.0/24", "[192.0.2.1]"},
		{"10.4.0.11", "behind a router", "[192.0.2.1]"},
		{"fd00::11", "fd00::/64", "[fd00::104]"},
	}
	table := &Table{routes: map[netip.Addr]route{}, networks: map[string][]netip.Prefix{}}
	for _, s := range servers {
		address := netip.MustParseAddr(s.address)
		subnet, _ := netip.ParsePrefix(s.subnet)
		table.routes[address] = route{network: subnet}
		table.add(vip, address, hostView{}, nil)
	}
	for _, s := range servers {
		if got := fmt.Sprint(table.MoreSources(vip, netip.MustParseAddr(s.address))); got != s.want {
			t.Errorf("server %s gets %s, want %s", s.address, got, s.want)
		}
	}
}
