package notify

import (
	"bytes"
	"log/slog"
	"net/netip"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/fixtures"
	"sttcp/e2e/harness/lab/labtest"
)

// With another fingerprint, an upgrade would run a command again that has already succeeded.
func TestStoredFingerprint(t *testing.T) {
	open := func(t *testing.T, dir string) *Notifier {
		n, err := Open(configs.Node{Name: "g1", RunDir: dir}, &configs.VirtualIP{
			Name:            "front",
			Addresses:       []configs.VIPAddress{{Address: netip.MustParseAddr("10.9.0.100"), Interface: "eth0"}},
			SourceAddresses: []netip.Prefix{netip.MustParsePrefix("10.9.0.104/30")},
			Notify:          &configs.Notify{Command: []string{"/etc/sttcp/move", "now"}},
		}, slog.Default())
		labtest.Must(t, err)
		t.Cleanup(func() { labtest.Must(t, n.Close()) })
		return n
	}
	write := func(t *testing.T, dir string) {
		n := open(t, dir)
		n.store(n.fingerprint(Active))
	}
	fixtures.Each(t, write, func(t *testing.T, dir string) {
		if n := open(t, dir); !bytes.Equal(n.last.Content(), n.fingerprint(Active)) {
			t.Errorf("the stored fingerprint is %x, want %x", n.last.Content(), n.fingerprint(Active))
		}
	})
}
