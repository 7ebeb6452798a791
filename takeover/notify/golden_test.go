package notify

import (
	"net/netip"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/golden"
)

// With another fingerprint, an upgrade would run the command again.
func TestGoldenFingerprint(t *testing.T) {
	v := &configs.VirtualIP{Addresses: []configs.VIPAddress{{Address: netip.MustParseAddr("192.0.2.1"), Interface: "eth0"}}}
	n := &Notifier{cfg: configs.Notify{Command: []string{"/bin/true"}}, vip: "front", variables: variables(configs.Node{Name: "g1"}, v)}
	golden.Bytes(t, "active", n.fingerprint(Active))
}
