package access

import (
	"fmt"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestRate uses up one client's connections. Its open connections and other clients must be unaffected, and a reload must not forget it.
func TestRate(t *testing.T) {
	for _, setting := range world.Settings([]string{"ipv4", "ipv6"}) {
		t.Run(setting.String(), func(t *testing.T) {
			t.Parallel()
			w, friend, other := newWorld(t)
			service, to := echo("svc", 7, "maxrate_per_client: 3/h"), at(world.VIP(setting.IPv6()), 7)
			service.IPv6 = setting.IPv6()
			w.MustStart(rig.Config{Services: []rig.Service{service}})
			var open *rig.Conn
			for range 3 {
				open = w.Dial(to.Addr(), 7)
				w.Echoes(open)
			}
			wantReset(w, "the fourth connection", ask(w, friend, to, ""))
			w.Must(ask(w, other, to, ""))
			waitRefused(w, "svc", "rate_limited", 1)
			w.Operate("reload")
			wantReset(w, "a connection after the reload", ask(w, friend, to, ""))
			waitRefused(w, "svc", "rate_limited", 1) // the counters start with the daemon
			w.Echoes(open)
		})
	}
}

// TestTakeoverIsFree moves as many connections as the rate permits. The new gateway must not count them.
func TestTakeoverIsFree(t *testing.T) {
	t.Parallel()
	w := world.NewDuoFor(t, world.UsualTiming(), world.TestServer(7), echo("svc", 7, "maxrate_per_client: 1/h"), "g1", "g2")
	w.FindActive()
	open := w.Dial(lab.VIP4, 7)
	w.Echoes(open)
	w.WaitReplicated(open)
	_, err := w.Gateway.Host.PowerOff()
	w.Must(err)
	w.FollowTakeover()
	w.Echoes(open)
	w.Echoes(w.Dial(lab.VIP4, 7))
	wantReset(w, "the second new connection", ask(w, w.Lab.Host(world.ClientHost), at(lab.VIP4, 7), ""))
}

// TestExempt checks a rate and a limit of connections where the data plane accepts the client, and where the worker does.
func TestExempt(t *testing.T) {
	t.Parallel()
	w, friend, other := newWorld(t)
	site := w.NewSite("site")
	keys := fmt.Sprintf("maxrate_per_client: 2/h\nmaxconn_per_client: 2\nexempt: [%[1]v]\ndeny: [%[1]v]", friend.Addr4())
	w.MustStart(rig.Config{Services: []rig.Service{
		echo("plain", 7, keys), echo("tls", 443, keys, site.Termination()), echo("private", 8, keys, fmt.Sprintf("allow: [%v]", other.Addr4())),
	}})
	hold := func(from *lab.Host, port int) error {
		c, err := dial(w, from, at(lab.VIP4, port), world.Patience)
		if err == nil && port == 443 {
			err = c.Encrypt(site)
		}
		if err != nil {
			return err
		}
		return c.Ask("say hello", "hello")
	}
	for service, port := range map[string]int{"plain": 7, "tls": 443} {
		w.Must(hold(friend, port), hold(friend, port), hold(friend, port), hold(other, port), hold(other, port))
		wantReset(w, "the third connection to "+service, hold(other, port))
		waitRefused(w, service, "rate_limited", 1)
	}
	wantReset(w, "an exempt client that allow omits", hold(friend, 8))
}
