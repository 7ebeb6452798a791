package e2e

import (
	"errors"
	"syscall"
	"testing"

	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
)

// TestHandoverCarriesProof moves the virtual IP while the backup owes a response that the client already has from the
// primary. Then the primary is killed. Only a client whose responses were equal may continue with the backup.
func TestHandoverCarriesProof(t *testing.T) {
	t.Parallel()
	for _, move := range []rig.Fault{rig.Switchover, rig.ShutDown} {
		t.Run(move.Name, func(t *testing.T) {
			t.Parallel()
			d := newDuo(t, false)
			d.Must(d.WaitActive(d.Ctx))
			d.waitStates("s1 up, s2 up")
			equal, differing := d.dial(lab.VIP4, echoPort), d.dial(lab.VIP4, echoPort)
			d.Must(errors.Join(equal.Ask("say hello", "hello"), differing.Ask("say hello", "hello")))
			d.Must(d.servers["s2"].Stop())
			d.Must(equal.Ask("say one", "one"))
			d.Must(differing.Ask("@s1 say one\n@s2 say two", "one"))

			d.cause(move, d.Gateway.Host)
			d.followTakeover()
			d.Must(errors.Join(equal.Ask("say more", "more"), differing.Ask("say more", "more")))
			// A program that dies with an unread request resets its connection. A FIN would count as an orderly end if the
			// program took long to close its listening socket.
			d.Must(errors.Join(d.servers["s1"].Stop(), differing.Send("say last")))
			d.Must(errors.Join(d.servers["s2"].Cont(), d.servers["s1"].Kill()))

			d.Must(equal.Ask("say last", "last"))
			if err := wantLine(differing, "last"); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("the client of different responses got no reset, but: %v", err)
			}
			d.Must(equal.Close())
			d.Until("the end", func() error { return d.logged("connection ended", "client="+equal.LocalAddr().String()) })
			if d.logged("digests=restarted") == nil {
				t.Error("the log says that digests began anew")
			}
		})
	}
}
