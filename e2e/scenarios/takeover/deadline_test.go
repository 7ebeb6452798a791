package takeover

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestRecoveryTimesOut lets the servers' firewalls forget a connection while the gateway dies. The servers still pass their checks,
// so the client, which sends nothing, must get a reset.
func TestRecoveryTimesOut(t *testing.T) {
	t.Parallel()
	service := rig.Service{Name: "echo", Ports: fmt.Sprint(world.EchoPort)}
	w := world.NewDuoFor(t, world.UsualTiming(), world.TestServer(world.EchoPort), service, "g1", "g2")
	active, standby := w.Roles()
	c := w.Dial(lab.VIP4, world.EchoPort)
	w.Must(c.Ask("say one", "one"))
	w.WaitReplicated(c)
	for _, server := range []string{"s1", "s2"} {
		_, err := w.Lab.Host(server).DropArriving(fmt.Sprintf("ip saddr %v tcp flags == ack", lab.VIP4))
		w.Must(err)
	}

	w.Cause(rig.CutOff, active.Host)
	if _, err := c.ReadLine(); !errors.Is(err, syscall.ECONNRESET) {
		t.Fatalf("the client reads %v, want a reset", err)
	}
	w.Gateway = standby
	labtest.WaitFor(t, func() bool { return w.Logged("end=recovery_timeout") == nil })
}
