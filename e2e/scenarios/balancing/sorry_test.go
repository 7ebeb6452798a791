package balancing

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// waitFindings waits until the findings about services have exactly these kinds.
func waitFindings(w *world.World, want ...status.FindingKind) {
	w.Helper()
	w.Must(w.Gateway.Until(w.Ctx, fmt.Sprint("the findings ", want), func(st admin.Status) error {
		var got []status.FindingKind
		for _, f := range st.Findings {
			if slices.Contains([]status.FindingKind{status.Unprotected, status.NoHealthyServer, status.Outage, status.OptionsDiffer}, f.Kind) {
				got = append(got, f.Kind)
			}
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("they are %v", st.Findings)
		}
		return nil
	}))
}

// TestUncheckedServer gives s2 a status page that fails. Nobody may ask that page, but a closed port still counts.
func TestUncheckedServer(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	servePage(w, "s1", always)
	unasked := servePage(w, "s2", never)
	service := pagedService("interval: 100ms", "legs: 1")
	service.ServerKeys = map[string]string{"s2": "check: false"}
	w.MustStart(rig.Config{Services: []rig.Service{service}})
	wantServedBy(w, "with a failing status page", "s1 s2")
	waitFindings(w)
	w.Must(w.Lab.Host("s2").KillAll()) // the page belongs to the test, so health.port stays open
	w.WaitStates("s1 up, s2 down")
	if n := unasked.checks.Load(); n > 0 {
		t.Errorf("s2 got %d requests", n)
	}
}

// TestSorryServer runs a maintenance page on the gateway's loopback. It serves last, and the status never relies on it.
func TestSorryServer(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(world.EchoPort))
	w.ServeOn("g1", world.TestServer(world.EchoPort))
	service := rig.Service{Name: "echo", Ports: fmt.Sprint(world.EchoPort), Extra: "legs: 1\n" + `health: {send: "name\n", expect: host=s}`}
	service.Servers = []string{"g1", "s1", "s2"}
	service.ServerKeys = map[string]string{"g1": "backup: true, check: false"}
	service.ServerAddresses = map[string]netip.Addr{"g1": netip.MustParseAddr("127.0.0.1")}
	w.MustStart(rig.Config{Services: []rig.Service{service}})
	wantServedBy(w, "at first", "s1 s2")
	waitFindings(w)

	w.Must(w.Lab.Host("s1").KillAll())
	w.WaitStates("g1 up, s1 down, s2 up")
	waitFindings(w, status.Unprotected)

	w.Must(w.Lab.Host("s2").KillAll())
	w.WaitStates("g1 up, s1 down, s2 down")
	w.Must(w.Dial(lab.VIP4, world.EchoPort).Ask("@g1 say sorry", "sorry"))
	w.WaitFinding(status.NoHealthyServer, "sends new clients to its spare g1")

	w.ServeOn("s1", world.TestServer(world.EchoPort))
	w.WaitStates("g1 up, s1 up, s2 down")
	wantServedBy(w, "after the repair", "s1")
	waitFindings(w, status.Unprotected)

	service.Servers = []string{"g1", "s1"}
	w.Reload(rig.Config{Services: []rig.Service{service}})
	w.WaitFinding(status.Unprotected, "it has one server, apart from a spare")
}
