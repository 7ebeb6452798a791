package routing

import (
	"strings"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// TestServerLacksRouteBack puts a cluster's virtual IP into a network to which a server has no route. The status and doctor must
// name that route, and the service must work once the server has it.
func TestServerLacksRouteBack(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	w.Serve(world.TestServer(7))
	for _, name := range []string{"g1", "g2"} {
		w.Must(w.Lab.Host(name).IP("link add front up type veth peer name unused\nlink set unused up"))
	}
	vip := lab.IPv4(5, 100)
	w.Must(w.Lab.Host("s1").IP("route add unreachable %v", vip))
	w.Must(w.Launch(rig.Config{
		Voters: []string{"g1", "g2"}, VIP: vip, Interface: "front",
		Services: []rig.Service{{Name: "svc", Ports: "7", Servers: []string{"s1"}, Extra: "legs: 1"}},
	}))
	w.Must(w.WaitActive(w.Ctx))
	w.WaitFinding(status.RouteLate, "svc/s1 to "+vip.String()+" do not reach this gateway: give the server a route to that address")
	w.WantOutput(w.Command("doctor", false), "FAIL server s1", "but not to "+vip.String(), "a free address on eth0")
	report, _ := w.Standby().Command(w.Ctx, "doctor") // other checks may fail
	w.WantOutput(report, "warn server s1", "needs a route to "+vip.String(), "a free address on eth0")

	w.Must(w.Lab.Host("s1").IP("route replace %v via %v", vip, w.Gateway.Host.Addr4()))
	w.WaitStates("s1 up")
	report, _ = w.Gateway.Command(w.Ctx, "doctor")
	w.WantOutput(report, "ok   server s1", "has a route to "+vip.String())
	if strings.Contains(report, "a free address") {
		t.Errorf("doctor still asks for the route:\n%s", report)
	}
}
