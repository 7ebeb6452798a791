package datapath

import (
	"slices"
	"testing"

	"sttcp/proxy/dataplane/datapath/netdev"
)

// harmfulOffloads returns each harmful offload of a host as "interface feature".
func (h *host) harmfulOffloads(t *testing.T) (names []string) {
	t.Helper()
	h.do(t, func() error {
		all, err := netdev.HarmfulOffloads()
		for _, o := range all {
			names = append(names, o.Interface+" "+o.Feature)
		}
		return err
	})
	return names
}

// A bond stands for the card, because no other virtual device has a switch for LRO.
func TestLROIsSwitchedOff(t *testing.T) {
	t.Parallel()
	outside := newHost(t)
	if err := outside.IP("link add trial type bond\nlink del trial"); err != nil {
		t.Skip("this kernel has no bonds; see make test-kernels")
	}
	l := newLab(t, true)
	d := l.open(t, nil)
	for name, c := range map[string]struct {
		owner *host
		stack string
	}{
		"alone":                  {l.gateway, "true"},
		"in a bond":              {l.gateway, "ip link add top type bond; ethtool -K top lro on; ip link set card master top"},
		"below a macvlan":        {l.gateway, "ip link add link card name top type macvlan"},
		"macvlan in a container": {outside, "ip link add link card name top netns " + l.gateway.Namespace + " type macvlan"},
	} {
		t.Run(name, func(t *testing.T) {
			c.owner.run(t, "ip link add card type bond; ethtool -K card lro on\n"+c.stack)
			defer c.owner.run(t, "ip link del top; ip link del card")
			if before := c.owner.harmfulOffloads(t); !slices.Contains(before, "card rx-lro") {
				t.Fatalf("harmful at first: %q, want the card's LRO", before)
			}
			d.Network.DisableOffloads()
			if after := c.owner.harmfulOffloads(t); after != nil {
				t.Errorf("still on: %q", after)
			}
		})
	}
}
