package e2e

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
)

// TestUrgentData sends urgent data in both directions before, during and after a failover. The urgent byte must
// reach both servers and the client as urgent, and must not appear in the stream.
func TestUrgentData(t *testing.T) {
	t.Parallel()
	for _, keys := range []string{"stateful: false", stateful} {
		t.Run(keys, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, lab.Options{})
			w.serve(testServer(7000))
			w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7000", Extra: keys}}})
			c := w.dial(lab.VIP4, 7000)
			w.Must(w.echoUrgent(c, 'a'))
			primary, err := w.Gateway.Primary(w.Ctx, "svc")
			w.Must(err)
			// TCP keeps only one urgent byte, so the backup must have read the first one before the next arrives.
			w.Until("the backup's response", func() error {
				if log := w.servers[other(primary)].Log(); !strings.Contains(log, "say after") {
					return fmt.Errorf("its log is %q", log)
				}
				return nil
			})
			w.Must(w.servers[primary].Stop())
			w.Must(w.echoUrgent(c, 'b')) // the backup has answered before it becomes the primary
			w.Must(w.servers[primary].Kill())
			w.Must(w.echoUrgent(c, 'c'))
			w.Must(c.HangUp())
		})
	}
}

// echoUrgent sends an urgent byte that the server sends back, and checks the stream before and after it.
func (w *world) echoUrgent(c *rig.Conn, b byte) error {
	if err := errors.Join(c.Send("say before\nurgent"), lab.SendUrgent(c.TCPConn, b), wantLine(c, "before")); err != nil {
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
