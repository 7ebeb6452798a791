package balancing

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"testing"

	"golang.org/x/crypto/ssh"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// waitPrimaries waits until each server of a service is the primary of so many connections.
func waitPrimaries(w *world.World, service string, want map[string]int) {
	w.Helper()
	w.Must(w.Gateway.Until(w.Ctx, "the primaries of "+service, func(st admin.Status) error {
		got := map[string]int{}
		for _, server := range st.Servers {
			if server.Service == service && server.Primaries > 0 {
				got[server.Name] = server.Primaries
			}
		}
		if !maps.Equal(got, want) {
			return fmt.Errorf("they are %v, want %v", got, want)
		}
		return nil
	}))
}

// TestBalanceKeys gives each key of the file to a service of its own. The tests of proxy/dataplane/datapath have the details.
func TestBalanceKeys(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7000))
	keys, err := rig.NewSSHKeys(t.TempDir())
	w.Must(err)
	for _, name := range []string{"s1", "s2"} {
		_, err := rig.StartSSHD(w.Ctx, w.Lab.Host(name), keys, "")
		w.Must(err)
	}
	site := w.NewSite("site")
	const weights, leastconn, backup, unused, fullServers, fullService, fullClient = 7001, 7002, 7003, 7004, 7005, 7006, 7007
	service := func(port int, extra, s1, s2 string) rig.Service {
		return rig.Service{
			Name: fmt.Sprint("p", port), Ports: fmt.Sprint(port), Servers: []string{"s1:7000", "s2:7000"}, Extra: extra,
			ServerKeys: map[string]string{"s1": s1, "s2": s2},
		}
	}
	w.MustStart(rig.Config{Services: []rig.Service{
		service(weights, "balance: roundrobin", "weight: 3", ""),
		service(leastconn, "legs: 1\nbalance: leastconn", "", ""),
		service(backup, "", "backup: true", ""),
		service(unused, "", "weight: 0", ""),
		service(fullServers, "legs: 1", "maxconn: 1", "maxconn: 2"),
		service(fullService, "maxconn: 3", "", ""),
		service(fullClient, "maxconn_per_client: 3\n"+site.Termination(), "", ""),
		{
			Name: "ssh", Ports: "22", ServerKeys: map[string]string{"s1": "maxconn: 1"},
			Extra: fmt.Sprintf("legs: 1\nssh: {host_keys: [%s], login_key: %s}", keys.Host.File, keys.Login.File),
		},
	}})
	connect := func(port int) (*rig.Conn, error) {
		c, err := rig.Dial(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, uint16(port)))
		if err != nil {
			return nil, err
		}
		t.Cleanup(func() { _ = c.Close() })
		if port == fullClient {
			if err := c.Encrypt(site); err != nil {
				return nil, err
			}
		}
		return c, c.Ask("say hello", "hello")
	}
	open := func(port, n int) (all []*rig.Conn) {
		for range n {
			c, err := connect(port)
			w.Must(err)
			all = append(all, c)
		}
		return all
	}

	open(weights, 8)
	waitPrimaries(w, "p7001", map[string]int{"s1": 6, "s2": 2})

	alternating := open(leastconn, 4)
	w.Must(errors.Join(alternating[0].Close(), alternating[2].Close()))
	waitPrimaries(w, "p7002", map[string]int{"s1": 2})
	open(leastconn, 2)
	waitPrimaries(w, "p7002", map[string]int{"s1": 2, "s2": 2})

	open(backup, 2)
	open(unused, 2)
	waitPrimaries(w, "p7003", map[string]int{"s2": 2})
	waitPrimaries(w, "p7004", map[string]int{"s2": 2})
	if withBackup, without := w.Service("p7003"), w.Service("p7004"); !withBackup.Protected || without.Protected {
		t.Errorf("protected with a backup server: %v; with one of weight 0: %v", withBackup.Protected, without.Protected)
	}

	for range 3 {
		c := w.Dial(lab.VIP4, 22)
		_, _, _, err := ssh.NewClientConn(c, "gateway:22", keys.ClientConfig())
		w.Must(err)
	}
	waitPrimaries(w, "ssh", map[string]int{"s1": 1, "s2": 2})

	limits := map[int]string{fullServers: "their servers", fullService: "their service", fullClient: "their client"}
	var leaving []*rig.Conn
	for port := range limits {
		leaving = append(leaving, open(port, 3)[0])
	}
	w.Must(w.Gateway.Crash()) // the counts outlive the daemon
	w.Must(w.Gateway.Restart())
	served := make(chan error, len(limits))
	for port := range limits {
		go func() {
			_, err := connect(port)
			served <- err
		}()
	}
	for _, words := range limits {
		w.WaitFinding(status.MaxConn, words)
	}
	if len(served) > 0 {
		t.Fatalf("a client beyond a limit has not waited: %v", <-served)
	}
	for _, c := range leaving {
		w.Must(c.Close())
	}
	for range limits {
		w.Must(<-served)
	}
}

// A client that does not close after its servers have, for example because it has vanished, must not keep others out.
func TestClosedServersAreFree(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	one := map[string]string{"s1": "maxconn: 1", "s2": "maxconn: 1"}
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7", Extra: "maxconn: 1\nmaxconn_per_client: 1", ServerKeys: one}}})
	w.Must(w.Dial(lab.VIP4, 7).Send("end fin"))
	w.Echoes(w.Dial(lab.VIP4, 7))
}
