package takeover

import (
	"testing"

	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
	"sttcp/e2e/world"
)

// TestTakeoverBehindFirewalls checks that a download and an idle connection survive their gateway, although firewalls in front of
// the client and the servers drop all segments outside the window.
func TestTakeoverBehindFirewalls(t *testing.T) {
	t.Parallel()
	w := world.NewDuo(t, false)
	for _, name := range []string{world.ClientHost, "s1", "s2"} {
		w.Must(w.Lab.Host(name).SetPath(lab.Path{TracksWindows: true}))
	}
	active, _ := w.Roles()
	w.WaitStates("s1 up, s2 up")
	idle := w.Dial(lab.VIP4, world.EchoPort)
	w.Must(idle.Ask("say one", "one"))
	download := rig.Talk(w.Dial(lab.VIP4, world.EchoPort), world.Downloads)
	w.WaitReplicated(download.Conn)
	w.Must(download.Reach(w.Ctx, world.StreamSize/5))

	w.Cause(rig.CutOff, active.Host)
	w.End(download)
	w.Must(idle.Ask("say two", "two"))
}
