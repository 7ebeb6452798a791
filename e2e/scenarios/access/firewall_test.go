package access

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// TestHostFirewall checks that a drop by the host is an outage only for a service that admits nobody, and only until it admits a client.
func TestHostFirewall(t *testing.T) {
	t.Parallel()
	w, friend, other := newWorld(t)
	w.MustStart(rig.Config{Services: []rig.Service{echo("listed", 7), echo("blocked", 8), echo("idle", 9)}})
	nft(w, fmt.Sprintf("table inet fw { chain in { type filter hook input priority 0; tcp dport 7 ip saddr != %v drop; tcp dport 8 drop; }; }",
		friend.Addr4()))
	// await knocks at the ports, while the listed client is served, until the findings about the host's firewall are as wanted.
	await := func(want string, ports ...int) {
		t.Helper()
		w.Until("the findings "+want, func() error {
			w.Must(ask(w, friend, at(lab.VIP4, 7), ""))
			for _, port := range ports {
				_, _ = dial(w, other, at(lab.VIP4, port), 50*time.Millisecond) // the firewall may drop it
			}
			now, err := w.Gateway.Admin.Status(w.Ctx)
			w.Must(err)
			var got []string
			for _, f := range now.Findings {
				if f.Kind == status.Refused && f.Service != "blocked" {
					t.Fatalf("finding %+v", f)
				}
				if f.Kind == status.Refused || f.Kind == status.Filtered {
					got = append(got, string(f.Kind))
				}
			}
			if strings.Join(got, " ") != want {
				return fmt.Errorf("the findings are %q", got)
			}
			return nil
		})
	}
	await("filtered", 7)
	await("refused", 7, 8)
	w.WantOutput(w.Command("status --check", false), "CRITICAL", "service blocked")
	nft(w, "flush chain inet fw in")
	w.Echoes(w.Dial(world.VIP(false), 8))
	await("filtered")
}
