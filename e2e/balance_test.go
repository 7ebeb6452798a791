package e2e

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"testing"

	"golang.org/x/crypto/ssh"

	"sttcp/cmd/admin"
	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
	"sttcp/proxy/status"
)

// waitPrimaries waits until each server of a service is the primary of so many connections.
func (w *world) waitPrimaries(service string, want map[string]int) {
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

// TestBalanceKeys gives each key of the file to a service of its own. The tests of proxy/datapath have the details.
func TestBalanceKeys(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	w.serve(testServer(7000))
	keys, err := rig.NewSSHKeys(t.TempDir())
	w.Must(err)
	for _, name := range []string{"s1", "s2"} {
		_, err := rig.StartSSHD(w.Ctx, w.Lab.Host(name), keys, "")
		w.Must(err)
	}
	site := w.newSite("site")
	const weights, leastconn, backup, unused, fullServers, fullService, fullClient = 7001, 7002, 7003, 7004, 7005, 7006, 7007
	service := func(port int, extra, s1, s2 string) rig.Service {
		return rig.Service{
			Name: fmt.Sprint("p", port), Ports: fmt.Sprint(port), Servers: []string{"s1:7000", "s2:7000"}, Extra: extra,
			ServerKeys: map[string]string{"s1": s1, "s2": s2},
		}
	}
	w.start(rig.Config{Services: []rig.Service{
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
		c, err := rig.Dial(w.Ctx, w.Lab.Host(client), netip.AddrPortFrom(lab.VIP4, uint16(port)))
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
	w.waitPrimaries("p7001", map[string]int{"s1": 6, "s2": 2})

	alternating := open(leastconn, 4)
	w.Must(errors.Join(alternating[0].Close(), alternating[2].Close()))
	w.waitPrimaries("p7002", map[string]int{"s1": 2})
	open(leastconn, 2)
	w.waitPrimaries("p7002", map[string]int{"s1": 2, "s2": 2})

	open(backup, 2)
	open(unused, 2)
	w.waitPrimaries("p7003", map[string]int{"s2": 2})
	w.waitPrimaries("p7004", map[string]int{"s2": 2})
	if withBackup, without := w.service("p7003"), w.service("p7004"); !withBackup.Protected || without.Protected {
		t.Errorf("protected with a backup server: %v; with one of weight 0: %v", withBackup.Protected, without.Protected)
	}

	for range 3 {
		c := w.dial(lab.VIP4, 22)
		_, _, _, err := ssh.NewClientConn(c, "gateway:22", keys.ClientConfig())
		w.Must(err)
	}
	w.waitPrimaries("ssh", map[string]int{"s1": 1, "s2": 2})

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
		w.waitFinding(status.MaxConn, words)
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
	w := newWorld(t, lab.Options{})
	w.serve(testServer(7))
	one := map[string]string{"s1": "maxconn: 1", "s2": "maxconn: 1"}
	w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7", Extra: "maxconn: 1\nmaxconn_per_client: 1", ServerKeys: one}}})
	w.Must(w.dial(lab.VIP4, 7).Send("end fin"))
	w.echoes(w.dial(lab.VIP4, 7))
}

// With `balance: source`, a client has one server, whoever chooses it: the data plane for a new connection, the daemon for
// one that a drain moves, and the worker for SSH.
func TestSourceHasOneServer(t *testing.T) {
	t.Parallel()
	hosts := []string{"s1", "s2", "s3", "s4"}
	w := newWorld(t, lab.Options{}, "s3", "s4")
	web := &webClient{webDialog: webDialog{address: lab.VIP4}, w: w}
	keys, err := rig.NewSSHKeys(t.TempDir())
	w.Must(err)
	for _, host := range hosts {
		w.serveOn(host, web.serve)
		_, err := rig.StartSSHD(w.Ctx, w.Lab.Host(host), keys, "")
		w.Must(err)
	}
	const bySource = "legs: 1\nbalance: source\n"
	sshKeys := fmt.Sprintf("ssh: {host_keys: [%s], login_key: %s}", keys.Host.File, keys.Login.File)
	w.start(rig.Config{Services: []rig.Service{
		{Name: "svc", Ports: "80", Servers: hosts, Extra: bySource + webProtocol},
		{Name: "ssh", Ports: "22", Servers: hosts, Extra: bySource + sshKeys},
	}})
	serverOfSSH := func() (server string) {
		c := w.dial(lab.VIP4, 22)
		session, _, _, err := ssh.NewClientConn(c, "gateway:22", keys.ClientConfig())
		w.Must(err)
		w.Until("the SSH connection", func() error {
			shown, err := w.connection(c)
			server = shown.Primary
			return err
		})
		w.Must(session.Close())
		return server
	}

	var open []*rig.Conn
	for range hosts[1:] {
		for range 3 {
			open = append(open, w.dial(lab.VIP4, 80))
		}
		servers := map[string]int{serverOfSSH(): 1}
		for _, c := range open {
			w.Must(web.ask(c, 0))
			servers[web.server]++
		}
		if len(servers) != 1 {
			t.Fatalf("the client's connections are at the servers %v", servers)
		}
		w.operate("server", "drain", web.server)
	}
}
