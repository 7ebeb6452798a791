package e2e

import (
	"errors"
	"slices"
	"syscall"
	"testing"

	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
)

// TestHandoverCarriesProof moves the virtual IP while the backup owes an answer that the client already has from the
// primary. Then the primary is killed. Only a client whose answers were equal may continue with the backup.
func TestHandoverCarriesProof(t *testing.T) {
	t.Parallel()
	for name, move := range map[string]func(*duo) (func() error, error){"switchover": (*duo).switchover, "stopped": (*duo).shutdown} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := newDuo(t, false)
			var err error
			d.gw, err = rig.Active(d.ctx, d.gateways)
			d.no(err)
			d.waitStates("s1 up, s2 up")
			equal, differing := d.dial(lab.VIP4, echoPort), d.dial(lab.VIP4, echoPort)
			d.no(errors.Join(equal.Ask("say hello", "hello"), differing.Ask("say hello", "hello")))
			d.no(d.servers["s2"].Stop())
			d.no(equal.Ask("say one", "one"))
			d.no(differing.Ask("@s1 say one\n@s2 say two", "one"))

			_, err = move(d)
			d.no(err)
			d.gw = d.gateways[1-slices.Index(d.gateways, d.gw)]
			d.no(d.gw.Until(d.ctx, "a takeover", isActive(d.gw.Host.Name)))
			d.no(errors.Join(equal.Ask("say more", "more"), differing.Ask("say more", "more")))
			// A program that dies with an unread request resets its connection. A FIN would count as an orderly end if the
			// program took long to close its listening socket.
			d.no(errors.Join(d.servers["s1"].Stop(), differing.Send("say last")))
			d.no(errors.Join(d.servers["s2"].Cont(), d.servers["s1"].Kill()))

			d.no(equal.Ask("say last", "last"))
			if err := wantLine(differing, "last"); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("the client of different answers got no reset, but: %v", err)
			}
			d.no(equal.Close())
			d.until("the end", func() error { return d.logged("connection ended", "client="+equal.LocalAddr().String()) })
			if d.logged("digests=restarted") == nil {
				t.Error("the log says that digests began anew")
			}
		})
	}
}
