package membership

import (
	"net/netip"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
)

// TestFindAddress gives a host several addresses, of which the kernel prefers a temporary one.
func TestFindAddress(t *testing.T) {
	h := labtest.EmptyHost(t)
	_, err := h.Run(t.Context(), "sh", "-ec", `ip link add lan type veth peer name far
		sysctl -qw net.ipv6.conf.lan.accept_dad=0 net.ipv6.conf.lan.use_tempaddr=2
		ip link set far up; ip link set lan up; ip link set lo up
		ip addr add fd00:9::2/64 dev lan nodad mngtmpaddr
		for n in 2 3 100; do ip addr add 10.9.0.$n/24 dev lan; done
		until ip addr show dev lan temporary -tentative | grep -q inet6; do sleep 0.05; done`)
	labtest.Must(t, err)
	cfg := newConfig(t, "g2", secret)
	cfg.Cluster.Gossip = netip.MustParseAddrPort("0.0.0.0:7946")
	cfg.VirtualIPs = []configs.VirtualIP{{Addresses: []configs.VIPAddress{{Address: netip.MustParseAddr("10.9.0.100")}}}}
	labtest.Must(t, h.Do(func() error {
		for _, c := range []struct {
			seeds []string
			want  string
		}{
			{[]string{"[fd00:9::1]:7946"}, "fd00:9::2"},
			{[]string{"127.0.1.1:7946", "192.0.2.1:7946", "10.9.0.1:7946"}, "10.9.0.2"},
			{[]string{"10.9.0.1:7946", "[fd00:9::2]:7946"}, "10.9.0.2"},
			{[]string{"10.9.0.1:7946", "10.9.0.100:7946"}, "10.9.0.2"},
			{[]string{"10.9.0.1:7946", "10.9.0.3:7946"}, "10.9.0.3"},
		} {
			if got, err := findAddress(cfg, c.seeds); err != nil || got.String() != c.want {
				t.Errorf("%v: %v, %v; want %s", c.seeds, got, err, c.want)
			}
		}
		return nil
	}))
}
