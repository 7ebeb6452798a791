package reload

import (
	"net/netip"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestFailedRollbackKeepsClients lets both the next daemon and the rollback fail. The host must be left as after a crash.
func TestFailedRollbackKeepsClients(t *testing.T) {
	t.Parallel()
	for name, voters := range map[string][]string{"alone": nil, "in a cluster": {"g1"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{})
			w.Serve(world.TestServer(7))
			w.MustStart(rig.Config{Voters: voters, Services: []rig.Service{{Name: "svc", Ports: "7"}}})
			open := w.Dial(lab.VIP4, 7)
			w.Echoes(open)

			obstacle := w.Gateway.Host.File("run/admin.sock") // the start opens it when it has already taken the addresses over
			w.Must(os.Remove(obstacle), os.MkdirAll(obstacle+"/full", 0o700))
			w.Must(w.Gateway.Signal(unix.SIGHUP))
			if w.Gateway.Wait(w.Ctx) == nil {
				t.Fatal("the daemon has ended without an error")
			}
			w.Echoes(open)
			w.Echoes(w.Dial(lab.VIP4, 7))
			w.Refused("admin.sock", "run") // as systemd tries again
			w.Echoes(open)
			w.Echoes(w.Dial(lab.VIP4, 7))

			w.Must(os.RemoveAll(obstacle))
			w.RestartGateway("s1 up, s2 up")
			w.Echoes(open)
		})
	}
}

// TestServerWithoutSourceAddress reloads with an IPv6 server on a host without IPv6. That server is merely down until the host
// gets an address.
func TestServerWithoutSourceAddress(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	g1 := w.Lab.Host("g1")
	w.Must(g1.Sysctl("net.ipv6.conf.all.disable_ipv6=1"))
	service := rig.Service{Name: "svc", Ports: "7", Extra: "legs: 1"}
	w.MustStart(rig.Config{AtHost: true, Services: []rig.Service{service}})
	service.ServerAddresses = map[string]netip.Addr{"s2": w.Lab.Host("s2").Addr6()}
	w.Reload(rig.Config{AtHost: true, Services: []rig.Service{service}})
	w.WaitStates("s1 up, s2 down")
	w.Echoes(w.Dial(g1.Addr4(), 7))

	w.Must(g1.Sysctl("net.ipv6.conf.all.disable_ipv6=0"), g1.IP("address replace %v/64 dev eth0", g1.Addr6()))
	w.WaitStates("s1 up, s2 up")
	w.Operate("server", "maint", "s1", "--yes")
	w.Echoes(w.Dial(g1.Addr4(), 7))
}
