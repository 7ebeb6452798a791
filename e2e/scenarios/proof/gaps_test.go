package proof

import (
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/world"
)

// TestReorderingIsNoLoss lets a distant client download from servers whose cables reorder. The gateway must lose no packets, and
// its digest or proof must still allow a failover. Only `make test-timing` judges the count of retransmissions, because the
// cables are relays that stand still on a busy machine.
func TestReorderingIsNoLoss(t *testing.T) {
	t.Parallel()
	for name, keys := range map[string]string{"one leg": "protocol: http", "two legs": "lag: {hold: 1m, limit: 1m}"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{NoOffloads: true})
			for _, server := range []string{"s1", "s2"} {
				h := w.Lab.Host(server)
				// With this buffer, a flight has too few segments for nine gaps, and a killed server leaves bytes unsent.
				w.Must(h.SetPath(lab.Path{Reordering: 5, ReorderedBy: time.Millisecond}), h.Sysctl("net.ipv4.tcp_wmem=4096 16384 32768"))
			}
			client := w.Lab.Host(world.ClientHost)
			w.Must(client.SetPath(lab.Path{Delay: 10 * time.Millisecond}), client.Sysctl("net.ipv4.tcp_rmem=4096 65536 65536"))
			file := content.Content{Seed: 1, Size: 2 << 20}
			serveUnevenly(w, "", file.Reader())
			w.MustStart(rig.Config{Services: []rig.Service{{Name: "web", Ports: "80", Extra: keys}}})
			c := w.Dial(lab.VIP4, 80)
			w.Must(download(c, 0, file, milestone{3 << 19, func() {
				primary, err := w.Gateway.Primary(w.Ctx, "web")
				w.Must(err)
				// The D-SACKs of the last flight are still under way, and the gate holds a probe for bytes that the backup owes.
				const tolerance = 15
				h := w.Lab.Host(primary)
				lost := tcpCounter(w, h, "TcpRetransSegs") - tcpCounter(w, h, "TcpExtTCPDSACKRecvSegs")
				t.Logf("%d retransmissions have got no D-SACK", lost)
				if labtest.Timing() && lost > tolerance {
					t.Errorf("want at most %d", tolerance)
				}
				w.Cause(rig.Killed, h)
			}}))
		})
	}
}
