package operator

import (
	"fmt"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// TestServersDieInTurn follows the death of both servers in `status --check`. Each gateway must log a death only once, although
// a reload and each decision of the active gateway replace its state machine.
func TestServersDieInTurn(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	w.Serve(world.TestServer(7))
	active, standby := w.StartPair(rig.Service{Name: "svc", Ports: "7", Extra: "legs: 1"})
	const firstDeath = "server=s1 from=up to=down"
	awaitLine := func(line string) {
		w.Until(line, func() error {
			if !strings.Contains(active.Log(), line) || !strings.Contains(standby.Log(), line) {
				return fmt.Errorf("a gateway has not logged %q", line)
			}
			return nil
		})
	}
	w.WantOutput(w.Command("status --check", true), "STTCP OK")

	w.Must(w.Lab.Host("s1").KillAll())
	awaitLine(firstDeath)
	w.WaitStates("s1 down, s2 up")
	w.WantOutput(w.Command("status --check", false), "STTCP WARNING", "s1 is down")

	w.Operate("reload")
	w.Must(w.Lab.Host("s2").KillAll())
	awaitLine("server=s2 from=up to=down")
	w.WaitFinding(status.NoHealthyServer, "svc")
	w.WantOutput(w.Command("status --check", false), "STTCP CRITICAL")
	for _, g := range []*rig.Gateway{active, standby} {
		if n := strings.Count(g.Log(), firstDeath); n != 1 {
			t.Errorf("a gateway has logged %d times that s1 is down", n)
		}
	}
}
