package node

import (
	"net/netip"
	"testing"

	"sttcp/configs"
)

// Further shards divide the slots anew, and other gateways must know all that are in use.
func TestReloadKeepsSharesOfUnreplicated(t *testing.T) {
	running := record{VirtualIPs: map[string][]netip.Addr{"front": nil, "front@10.6.1.1": nil}}
	for _, c := range []struct {
		sources   string
		fixed     []string
		isRefused bool
	}{
		{"10.6.1.0/31", []string{hasUnreplicated}, false},
		{"10.6.1.0/30", nil, false},
		{"10.6.1.0/30", []string{hasUnreplicated}, true},
	} {
		cfg := &configs.Config{VirtualIPs: []configs.VirtualIP{{
			Spread: true, Addresses: make([]configs.VIPAddress, 1), SourceAddresses: []netip.Prefix{netip.MustParsePrefix(c.sources)},
		}}}
		if err := checkShares(cfg, running, c.fixed); (err != nil) != c.isRefused {
			t.Errorf("%s with %v: %v", c.sources, c.fixed, err)
		}
	}
}
