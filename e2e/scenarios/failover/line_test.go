package failover

import (
	"fmt"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestLineOfLostServer checks that the log tells a killed primary from a hung backup.
func TestLineOfLostServer(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		fault func(*world.World) error
		parts []string
	}{
		"killed primary": {func(w *world.World) error { return w.Servers["s1"].Kill() }, []string{"server=s2 backup=-", "changes=1", "lost=s1:"}},
		"hung backup":    {func(w *world.World) error { return w.Servers["s2"].Stop() }, []string{"server=s1 backup=-", "changes=0", "lost=s2:lags"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{})
			w.Serve(world.TestServer(7000))
			w.MustStart(rig.Config{Services: []rig.Service{{Name: "app", Ports: "7000", Extra: "lag: {limit: 3s}"}}})
			c := w.Dial(lab.VIP4, 7000)
			w.Must(c.Ask("say one", "one"))
			w.Must(tc.fault(w))
			w.Until("the loss of protection", func() error {
				w.Must(c.Ask("say two", "two"))
				listed, err := w.Connection(c)
				if err == nil && listed.Protected {
					err = fmt.Errorf("the connection is %+v", listed)
				}
				return err
			})
			w.CloseAndCheckLine(c, tc.parts...)
		})
	}
}
