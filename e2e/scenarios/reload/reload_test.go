package reload

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
	"sttcp/takeover/notify"
)

// TestReload reloads the gateway while clients are connected: first with an invalid configuration, which must
// change nothing, then with an additional service.
func TestReload(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	c := rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}}}
	w.MustStart(c)
	wire := labtest.Capture(t, w.Lab.Host(world.ClientHost))
	talk := rig.Talk(w.Dial(lab.VIP4, 7), questions)
	w.Must(talk.Reach(w.Ctx, 1))
	was, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)

	right, err := os.ReadFile(w.Gateway.File)
	w.Must(err)
	w.Must(os.WriteFile(w.Gateway.File, append(right, "nonsense: 1\n"...), 0o600))
	w.Refused("nonsense", "reload")
	w.Must(os.WriteFile(w.Gateway.File, append(right, "rubbish: 1\n"...), 0o600))
	w.Must(w.Gateway.Signal(unix.SIGHUP))
	w.Until("a refusal", func() error { return w.Logged("reload refused", "rubbish") })
	if now, err := w.Gateway.Admin.Status(w.Ctx); err != nil || !now.Started.Equal(was.Started) {
		t.Errorf("a file that is wrong: %+v, %v", now, err)
	}

	c.Services = append(c.Services, rig.Service{Name: "more", Ports: "8", Servers: []string{"s1:7", "s2:7"}})
	w.Reload(c)
	w.WaitStates("s1 up, s2 up, s1 up, s2 up")
	w.Echoes(w.Dial(lab.VIP4, 8))
	w.Must(talk.Reach(w.Ctx, talk.Value()+1))
	// A server is replaced: existing connections continue with the other one.
	text, err := os.ReadFile(w.Gateway.File)
	w.Must(err)
	w.Must(os.WriteFile(w.Gateway.File, bytes.ReplaceAll(text, []byte("name: s2"), []byte("name: s3")), 0o600))
	w.Operate("reload")
	w.WaitStates("s1 up, s3 up, s1 up, s3 up")
	w.End(talk)

	now, err := w.Gateway.Admin.Status(w.Ctx)
	if err != nil || now.PID != was.PID || now.Started.Equal(was.Started) {
		t.Errorf("was %+v, is %+v, %v", was, now, err)
	}
	for _, s := range w.Segments(wire) {
		if s.RST && s.Dst.Addr() == w.Lab.Host(world.ClientHost).Addr4() {
			t.Errorf("a reset to the client: %+v", s)
		}
	}
}

// editFile replaces a text in a gateway's configuration file.
func editFile(w *world.World, g *rig.Gateway, from, to string) {
	w.Helper()
	text, err := os.ReadFile(g.File)
	w.Must(err)
	w.Must(os.WriteFile(g.File, bytes.ReplaceAll(text, []byte(from), []byte(to)), 0o644))
}

// addAddress adds an address to the only virtual IP in a gateway's file.
func addAddress(w *world.World, g *rig.Gateway, a netip.Addr) {
	w.Helper()
	editFile(w, g, "addresses: [", fmt.Sprintf("addresses: [{address: %v, interface: eth0}, ", a))
}

// waitNoFinding waits until the gateway is ready, and has no finding of a kind.
func waitNoFinding(w *world.World, kind status.FindingKind) {
	w.Helper()
	w.Must(w.Gateway.Until(w.Ctx, "the end of the finding "+string(kind), func(st admin.Status) error {
		if slices.ContainsFunc(st.Findings, func(f status.Finding) bool { return f.Kind == kind }) || st.Starting {
			return fmt.Errorf("the findings are %+v", st.Findings)
		}
		return nil
	}))
}

// TestTakenAddress adds an address that another host has. A reload refuses it. A restart cannot, so it serves the other address.
func TestTakenAddress(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}}})
	open := w.Dial(lab.VIP4, 7)
	taken := lab.VIP4.Next()
	w.Must(w.Lab.Host("s1").IP("address add %v/24 dev eth0", taken))
	editFile(w, w.Gateway, "interface: eth0}]", fmt.Sprintf("interface: eth0}, {address: %v, interface: eth0}]", taken))
	w.Refused("nothing has changed: "+w.Gateway.File+": another host has virtual IP "+taken.String(), "reload")

	w.Must(errors.Join(w.Gateway.Crash(), w.Gateway.Restart()))
	w.WaitFinding(status.AddressMissing, taken.String())
	w.Echoes(open)
	w.Echoes(w.Dial(lab.VIP4, 7))
	w.Must(w.Lab.Host("s1").IP("address del %v/24 dev eth0", taken))
	waitNoFinding(w, status.AddressMissing)
	w.Echoes(w.Dial(taken, 7))
}

// TestUnknownHostName gives the only server of a service a host name that has no address.
func TestUnknownHostName(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7", Servers: []string{"s1"}, Extra: "legs: 1"}}})
	editFile(w, w.Gateway, w.Lab.Host("s1").Addr4().String(), "misspelled.invalid")
	w.Refused("service svc would have no server", "reload")
	w.Echoes(w.Dial(lab.VIP4, 7))
}

// newLeasedWorld returns a cluster with a stateful echo service. Its Gateway is the active one.
func newLeasedWorld(t *testing.T) *world.World {
	w := world.New(t, lab.Options{}, "g2", "w1")
	w.Serve(world.TestServer(7))
	service := rig.Service{Name: "svc", Ports: "7", Extra: "legs: 2\n" + world.Stateful}
	w.Must(w.Launch(rig.Config{Voters: []string{"g1", "g2", "w1"}, Services: []rig.Service{service}}))
	w.Roles()
	return w
}

// TestRenamedLease renames a stateful virtual IP at the standby only. The active gateway then replaces the primary, and dies.
// The standby has not heard of that decision, and must get it from the voters.
func TestRenamedLease(t *testing.T) {
	t.Parallel()
	w := newLeasedWorld(t)
	active, standby := w.Roles()
	w.Echoes(w.Dial(lab.VIP4, 7))
	editFile(w, standby, "front4", "renamed")
	w.Must(standby.Signal(unix.SIGUSR2), standby.Wait(w.Ctx), standby.Restart())
	w.Operate("server", "maint", "s1", "--yes")
	w.Must(active.Crash())
	w.Gateway = standby
	w.Must(standby.Until(w.Ctx, "a takeover", world.IsActive(standby.Host.Name)))
	w.Must(w.Dial(lab.VIP4, 7).Ask("name", "served by host=s2 today"))
}

// TestRenameKeepsLease renames a stateful virtual IP by a reload of the active gateway, and back. Nothing moves.
func TestRenameKeepsLease(t *testing.T) {
	t.Parallel()
	w := newLeasedWorld(t)
	c := w.Dial(lab.VIP4, 7)
	for _, edit := range [][2]string{{"front4", "renamed"}, {"renamed", "front4"}} {
		editFile(w, w.Gateway, edit[0], edit[1])
		w.Operate("reload")
		w.WaitStates("s1 up, s2 up")
		w.Must(c.Ask("say again", "again"))
	}
	if w.Logged("virtual IP relinquished") == nil {
		t.Error("the virtual IP has moved")
	}
}

// TestStatefulAgain makes a cluster's only stateful service stateless for a while. The voters still have the former decisions, in which
// the backup is in sync.
func TestStatefulAgain(t *testing.T) {
	t.Parallel()
	w := newLeasedWorld(t)
	w.Echoes(w.Dial(lab.VIP4, 7))
	for _, edit := range [][2]string{{"stateful: true", "stateful: false"}, {"stateful: false", "stateful: true"}} {
		for _, w.Gateway = range w.Gateways {
			editFile(w, w.Gateway, edit[0], edit[1])
			w.Operate("reload")
		}
		w.Echoes(w.Dial(lab.VIP4, 7)) // a stateful service responds only with the lease
	}
	w.Gateway, _ = w.Roles()
	w.WaitStates("s1 up, s2 stale")
}

// TestStandbyLacksAddress lets a standby take over after an edit that the active gateway has not got. It cannot continue the
// connections of the former address, so it must not keep them.
func TestStandbyLacksAddress(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	w.Serve(world.TestServer(7))
	active, standby := w.StartPair(rig.Service{Name: "svc", Ports: "7"})
	w.Echoes(w.Dial(lab.VIP4, 7))
	w.Gateway = standby
	editFile(w, standby, lab.VIP4.String(), lab.VIP4.Next().String())
	w.Operate("reload")
	_, err := active.Host.Isolate()
	w.Must(err, active.Crash())
	w.Must(standby.Until(w.Ctx, "a takeover without connections", func(st admin.Status) error {
		if st.VirtualIPs[0].Active != standby.Host.Name || st.Services[0].Connections > 0 {
			return fmt.Errorf("%s is active, with %d connections", st.VirtualIPs[0].Active, st.Services[0].Connections)
		}
		return nil
	}))
}

// TestClusterGetsAddress adds an address to a cluster's virtual IP, first on the active gateway and then first on the standby.
func TestClusterGetsAddress(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	w.Serve(world.TestServer(7))
	active, standby := w.StartPair(rig.Service{Name: "svc", Ports: "7"})
	open := w.Dial(lab.VIP4, 7)
	added := lab.VIP4
	for _, order := range [][]*rig.Gateway{{active, standby}, {standby, active}} {
		added = added.Next()
		for _, g := range order {
			addAddress(w, g, added)
			_, err := g.Command(w.Ctx, "reload")
			w.Must(err)
		}
		if now, _ := w.Roles(); now != active {
			t.Errorf("%s has become active", now.Host.Name)
		}
		w.Echoes(w.Dial(added, 7))
		w.Echoes(open)
	}
}

// obstructNotify keeps the next daemon from creating the file for a notify command, and returns its path. The check of a reload
// creates nothing, so it passes.
func obstructNotify(w *world.World) string {
	path := w.Gateway.Host.File("run/" + notify.FilePrefix + "front4")
	w.Must(os.Symlink("missing/file", path))
	return path
}

// TestFallback reloads with a file that passes the check, and with which the next daemon cannot start.
func TestFallback(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	c := rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}}}
	w.MustStart(c)
	open := w.Dial(lab.VIP4, 7)
	w.Echoes(open)

	obstacle := obstructNotify(w)
	c.Services = append(c.Services, rig.Service{Name: "more", Ports: "8", Servers: []string{"s1:7", "s2:7"}})
	w.Must(w.Gateway.Configure(c))
	editFile(w, w.Gateway, "    services:", "    notify: {command: [/bin/true]}\n    services:")
	w.Refused("the previous program is running with the previous configuration", "reload")
	w.WaitFinding(status.ReloadFailed, obstacle)
	w.WaitStates("s1 up, s2 up")
	w.Echoes(open)
	w.Echoes(w.Dial(lab.VIP4, 7))
	if _, err := rig.Dial(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, 8)); !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("a client of the new service got %v", err)
	}

	w.Must(os.Remove(obstacle))
	w.Operate("reload")
	waitNoFinding(w, status.ReloadFailed)
	w.Echoes(w.Dial(lab.VIP4, 8))
	w.Echoes(open)
}

// TestFallbackAfterRemovals fails a reload that removes servers. The data plane has opened connections without them for a moment,
// so a stateful one may lack writes. A stateless one lacks nothing, and stays as the operator has left it.
func TestFallbackAfterRemovals(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "s3")
	w.Serve(world.TestServer(7))
	w.ServeOn("s3", world.TestServer(7))
	db := rig.Service{Name: "db", Ports: "7", Servers: []string{"s1", "s2"}, Extra: "stateful: true"}
	web := rig.Service{Name: "web", Ports: "8", Servers: []string{"s1:8", "s3:7"}, Extra: "legs: 1"}
	w.ServeOn("s1", world.TestServer(8))
	w.MustStart(rig.Config{Services: []rig.Service{db, web}})
	w.Operate("server", "maint", "s3", "--yes")

	db.Servers = []string{"s1", "s3:9"}
	web.Servers = web.Servers[:1]
	w.Must(w.Gateway.Configure(rig.Config{Services: []rig.Service{db, web}}))
	obstructNotify(w)
	editFile(w, w.Gateway, "    services:", "    notify: {command: [/bin/true]}\n    services:")
	w.Refused("the previous program is running with the previous configuration", "reload")
	now, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	if s2, s3 := now.Servers[1].State, now.Servers[3].State; s2 != "stale" || s3 != "in maintenance" {
		t.Errorf("s2 is %s, and s3 is %s", s2, s3)
	}
}

// TestOverridesSurviveReload starts a gateway whose file has no key node. Flags, the environment and the environment file
// give its values. The next daemon must get them too, and the command `reload` must find the node by them.
func TestOverridesSurviveReload(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	host := w.Lab.Host("g1")
	file, err := rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}}}.Write(host)
	w.Must(err)
	text, err := os.ReadFile(file)
	w.Must(err)
	_, withoutNode, _ := bytes.Cut(text, []byte("\n"))
	w.Must(os.WriteFile(file, withoutNode, 0o600))
	variables := "STTCP_NODE_NAME=from-file\nSTTCP_NODE_RUN_DIR=" + host.File("run") + "\n"
	w.Must(os.WriteFile(host.File("sttcp.env"), []byte(variables), 0o600))

	w.Gateway = &rig.Gateway{
		Process: &lab.Process{Host: host}, File: file, Admin: admin.Dial(host.File("run/admin.sock"), ""),
		Flags: []string{"--node-name", "from-flag", "--set", "node.bpf_dir=" + host.File("bpf")},
		Env:   []string{"STTCP_NODE_NAME=from-environment", "STTCP_NODE_STATE_DIR=" + host.File("state")},
	}
	w.RestartGateway("s1 up, s2 up")
	c := w.Dial(lab.VIP4, 7)
	for range 2 { // the second daemon must pass them on as well
		w.Echoes(c)
		w.Operate("reload") // refused if the name or a directory would change
		if now, err := w.Gateway.Admin.Status(w.Ctx); err != nil || now.Node != "from-flag" {
			t.Fatalf("after a reload the node is %q, %v", now.Node, err)
		}
	}
	w.Echoes(c)
}

// TestRemovedServiceKeepsItsServer replaces a service by one at another port. Its open connection still needs the server.
func TestRemovedServiceKeepsItsServer(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(world.EchoPort))
	at := func(name, port string, hosts ...string) (s rig.Service) {
		for _, host := range hosts {
			s.Servers = append(s.Servers, fmt.Sprint(host, ":", world.EchoPort))
		}
		s.Name, s.Ports, s.Extra = name, port, "legs: 1"
		return s
	}
	stays := at("stays", "81", "s1", "s2")
	w.MustStart(rig.Config{Services: []rig.Service{stays, at("goes", "82", "s1")}})
	c := w.Dial(lab.VIP4, 82)
	w.Echoes(c)
	w.Reload(rig.Config{Services: []rig.Service{stays}})
	w.WaitStates("s1 up, s2 up")
	w.WantOutput(w.Command("server drain s1", true), c.LocalAddr().String(), "was removed from the configuration")
	w.Echoes(c)
}
