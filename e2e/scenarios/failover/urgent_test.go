package failover

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestUrgentData sends urgent data in both directions before, during and after a failover. The urgent byte must
// reach both servers and the client as urgent, and must not appear in the stream.
func TestUrgentData(t *testing.T) {
	t.Parallel()
	for _, keys := range []string{"stateful: false", world.Stateful} {
		t.Run(keys, func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{})
			w.Serve(world.TestServer(7000))
			w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7000", Extra: keys}}})
			c := w.Dial(lab.VIP4, 7000)
			w.Must(echoUrgent(w, c, 'a'))
			primary, err := w.Gateway.Primary(w.Ctx, "svc")
			w.Must(err)
			// TCP keeps only one urgent byte, so the backup must have read the first one before the next arrives.
			w.Until("the backup's response", func() error {
				if log := w.Servers[rig.OtherServer(primary)].Log(); !strings.Contains(log, "say after") {
					return fmt.Errorf("its log is %q", log)
				}
				return nil
			})
			w.Must(w.Servers[primary].Stop())
			w.Must(echoUrgent(w, c, 'b')) // the backup has answered before it becomes the primary
			w.Must(w.Servers[primary].Kill())
			w.Must(echoUrgent(w, c, 'c'))
			w.Must(c.HangUp())
		})
	}
}

// echoUrgent sends an urgent byte that the server sends back, and checks the stream before and after it.
func echoUrgent(w *world.World, c *rig.Conn, b byte) error {
	if err := errors.Join(c.Send("say before\nurgent"), lab.SendUrgent(c.TCPConn, b), world.WantLine(c, "before")); err != nil {
		return err
	}
	got, err := lab.ReceiveUrgent(w.Ctx, c.TCPConn)
	if err != nil {
		return err
	}
	if got != b {
		return fmt.Errorf("the urgent byte is %q, want %q", got, b)
	}
	return c.Ask("say after", "after")
}
