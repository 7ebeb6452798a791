package takeover

import (
	"fmt"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestServersReturnInTurn ends an outage of both servers so that s1 is up several checks before s2. That must not cost s2 its legs.
func TestServersReturnInTurn(t *testing.T) {
	t.Parallel()
	for _, isStateful := range []bool{false, true} {
		t.Run(fmt.Sprint("stateful ", isStateful), func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{})
			w.Serve(world.TestServer(world.EchoPort))
			keys := fmt.Sprintf("stateful: %t\nhealth: {rise: 20, timeout: 1s}", isStateful)
			w.MustStart(rig.Config{Services: []rig.Service{{Name: "echo", Ports: fmt.Sprint(world.EchoPort), Extra: keys}}})
			conns := w.DialEchoes(lab.VIP4, 3)
			repairFirst, repairSecond := w.Cause(rig.CutOff, w.Lab.Host("s1")), w.Cause(rig.CutOff, w.Lab.Host("s2"))
			w.WaitStates("s1 down, s2 down")
			repairFirst()
			time.Sleep(1500 * time.Millisecond) // the rest of the outage of s2
			repairSecond()
			w.TalkDuring(conns, func() { w.WaitStates("s1 up, s2 up") })
			wantBothLegs(w, conns)
		})
	}
}

// TestRepliesGoElsewhere loses the checks from the virtual IP to one server, as when a former gateway returns with that address.
func TestRepliesGoElsewhere(t *testing.T) {
	t.Parallel()
	service := rig.Service{Name: "echo", Ports: fmt.Sprint(world.EchoPort), Extra: "lag: {limit: 1m}"}
	w := world.NewDuoFor(t, world.UsualTiming(), world.TestServer(world.EchoPort), service, "g1", "g2")
	w.FindActive()
	conns := w.DialEchoes(lab.VIP4, 3)
	repair, err := w.Lab.Host("s2").DropArriving(fmt.Sprintf("ip saddr %v tcp flags syn", lab.VIP4))
	w.Must(err)
	w.WaitStates("s1 up, s2 down")
	w.TalkDuring(conns, func() {
		w.Must(repair())
		w.WaitStates("s1 up, s2 up")
	})
	wantBothLegs(w, conns)
}

func wantBothLegs(w *world.World, conns []*world.EchoConn) {
	w.Helper()
	for _, c := range conns {
		w.Must(w.HasLegs(c.Conn, "s1", "s2"))
	}
}
