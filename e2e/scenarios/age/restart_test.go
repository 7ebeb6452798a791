package age

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestOldConnectionShowsRestart lets a stateful primary lose power, and return without its data before it counts as down. Only
// an old connection can show the restart. If the gateway took that connection for a new one, a confirmed write would be lost.
func TestOldConnectionShowsRestart(t *testing.T) {
	t.Parallel()
	for _, days := range labtest.Size([]int{25}, ages, ages) {
		t.Run(fmt.Sprint(days, " days"), func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{})
			w.Serve(rig.StartRedis)
			// With the default `keepalive`, the gateway probes the idle connection only because it suspects a restart.
			const keys = world.Stateful + "\nhealth: {watch: false, interval: 1s, timeout: 1s, fall: 30}"
			w.MustStart(rig.Config{NodeKeys: smallTable, Services: []rig.Service{{Name: "store", Ports: "6379", Extra: keys}}})
			old := w.DialRedis()
			w.Must(old.SetKeepAlive(false))
			w.SetKey(old, "early")
			for range 2 {
				w.Must(w.Age(w.Ctx, time.Duration(days)*rig.Day/2))
				w.SetKey(old, "order")
			}

			primary := w.Lab.Host("s1")
			powerOn := w.Cause(rig.PoweredOff, primary)
			waitFailedCheck(w, netip.AddrPortFrom(primary.Addr4(), world.RedisPort))
			powerOn()
			w.WaitStates("s1 stale, s2 up")
			w.Must(world.AskRedis(w.DialRedis(), "1", "EXISTS", "order"))
			w.Must(world.AskRedis(old, "1", "EXISTS", "order"))
		})
	}
}

// waitFailedCheck waits until a health check of an unreachable server has failed, which the beginning of the next check shows.
func waitFailedCheck(w *world.World, server netip.AddrPort) {
	w.Helper()
	wire := labtest.Capture(w, w.Gateway.Host)
	w.Until("two health checks", func() error {
		checks := map[netip.AddrPort]bool{}
		for _, s := range w.Segments(wire) {
			if s.SYN && s.Dst == server {
				checks[s.Src] = true
			}
		}
		if len(checks) < 2 {
			return fmt.Errorf("%d have begun", len(checks))
		}
		return nil
	})
}
