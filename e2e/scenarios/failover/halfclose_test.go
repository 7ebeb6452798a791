package failover

import (
	"fmt"
	"io"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestPrimaryClosesAlone lets only the primary close an idle connection, while both ports stay open. A working backup continues the
// session, however long the client is silent. A hung backup cannot, so the client gets the FIN.
func TestPrimaryClosesAlone(t *testing.T) {
	t.Parallel()
	const idleTimeout, lagLimit = time.Second, 2 * time.Second
	open := func(t *testing.T) (w *world.World, c *rig.Conn, backup *lab.Host) {
		w = world.New(t, lab.Options{})
		w.Serve(world.TestServer(sharedPort))
		w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "9000", Extra: fmt.Sprintf("legs: 2\nlag: {limit: %v}", lagLimit)}}})
		c = w.Dial(lab.VIP4, sharedPort)
		w.Must(c.Ask("say hello", "hello"))
		primary := w.PrimaryHost().Name
		w.Must(c.Ask(fmt.Sprintf("@%s idle %v\nsay hello", primary, idleTimeout), "hello"))
		return w, c, w.Lab.Host(map[string]string{"s1": "s2", "s2": "s1"}[primary])
	}
	t.Run("working backup", func(t *testing.T) {
		t.Parallel()
		w, c, _ := open(t)
		time.Sleep(idleTimeout + 3*lagLimit) // the client is silent for longer than a hung backup would stay
		w.Must(c.Ask("say again", "again"))
	})
	t.Run("hung backup", func(t *testing.T) {
		t.Parallel()
		w, c, backup := open(t)
		w.Cause(rig.Paused, backup)
		if rest, err := io.ReadAll(c); err != nil || len(rest) > 0 {
			t.Errorf("the client gets %q and %v, want only the FIN", rest, err)
		}
	})
}

// TestHungPrimaryOwesFIN lets a client close its side and await only the FIN, as print clients do. The primary's program hangs, but
// passes its health checks.
func TestHungPrimaryOwesFIN(t *testing.T) {
	t.Parallel()
	for name, keys := range map[string]string{"stateless": "legs: 2", "stateful": world.Stateful} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{})
			w.Serve(world.TestServer(sharedPort))
			w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "9000", Extra: keys + "\nlag: {limit: 2s}"}}})
			c := w.Dial(lab.VIP4, sharedPort)
			w.Must(c.Ask("say hello", "hello"))
			w.Must(c.Send("@%s end hang", w.PrimaryHost().Name))
			w.Must(c.CloseWrite())
			if rest, err := io.ReadAll(c); err != nil || len(rest) > 0 {
				t.Errorf("the client gets %q and %v, want only the FIN", rest, err)
			}
		})
	}
}
