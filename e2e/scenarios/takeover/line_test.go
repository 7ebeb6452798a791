package takeover

import (
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestLineOfTakeover checks that the new gateway logs a takeover, and a pause only for the client that has waited.
func TestLineOfTakeover(t *testing.T) {
	t.Parallel()
	d := world.NewDuo(t, false)
	d.Must(d.WaitActive(d.Ctx))
	d.WaitStates("s1 up, s2 up")
	idle, busy := d.Dial(lab.VIP4, world.EchoPort), d.Dial(lab.VIP4, world.EchoPort)
	d.Must(idle.Ask("say one", "one"), busy.Ask("say one", "one"))
	d.WaitReplicated(busy)

	d.Cause(rig.CutOff, d.Gateway.Host)
	began := time.Now()
	d.Must(busy.Ask("say two", "two"))
	waited := time.Since(began)
	d.FollowTakeover()
	stall := d.CloseAndCheckLine(busy, "takeover=true")
	t.Logf("the client has waited for %v", waited)
	labtest.Within(t, "the error of the logged stall", (stall - waited).Abs(), time.Second/2)
	if stall := d.CloseAndCheckLine(idle, "takeover=true"); stall != 0 {
		t.Errorf("the idle client has a stall of %v", stall)
	}
}
