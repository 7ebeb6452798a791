package e2e

// These scenarios are about what the gateway believes of servers, legs and copies. TestPromises in e2e/consistency combines
// such steps at random.

import (
	"errors"
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
	"sttcp/proxy/status"
	"sttcp/proxy/survey"
)

// TestDataBelongToMachines edits the file while s1 is stale. No edit may make it count.
func TestDataBelongToMachines(t *testing.T) {
	t.Parallel()
	w, c := newStaleStore(t)
	edit := func(s rig.Service, states string) {
		t.Helper()
		s.Ports, s.Extra = "6379", "stateful: true\n"+s.Extra
		w.reload(rig.Config{Services: []rig.Service{s}})
		w.waitStates(states)
		w.Must(askRedis(c, "1", "GET", "a"))
		if n := w.service(s.Name).Connections; n != 1 {
			t.Errorf("service %s has %d connections, want 1", s.Name, n)
		}
	}
	edit(rig.Service{Name: "renamed"}, "s1 stale, s2 up")
	edit(rig.Service{Name: "svc", Servers: []string{"s2", "s1"}, ServerNames: map[string]string{"s1": "s2", "s2": "s1"}}, "s1 up, s2 stale")
	edit(rig.Service{Name: "svc", Servers: []string{"s2"}, Extra: "legs: 1"}, "s2 up")
	edit(rig.Service{Name: "svc"}, "s1 stale, s2 up")

	w.reload(rig.Config{Services: []rig.Service{{Name: "other", Ports: "80"}}})
	if _, err := c.ReadLine(); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the connection of a removed stateful service ends with %v", err)
	}
	w.reload(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "6379", Extra: "stateful: true"}}})
	w.waitStates("s1 stale, s2 up")
}

// TestRemovedServiceKeepsItsServer replaces a service by one at another port. Its open connection still needs the server.
func TestRemovedServiceKeepsItsServer(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	w.serve(testServer(echoPort))
	at := func(name, port string, hosts ...string) (s rig.Service) {
		for _, host := range hosts {
			s.Servers = append(s.Servers, fmt.Sprint(host, ":", echoPort))
		}
		s.Name, s.Ports, s.Extra = name, port, "legs: 1"
		return s
	}
	stays := at("stays", "81", "s1", "s2")
	w.start(rig.Config{Services: []rig.Service{stays, at("goes", "82", "s1")}})
	c := w.dial(lab.VIP4, 82)
	w.echoes(c)
	w.reload(rig.Config{Services: []rig.Service{stays}})
	w.waitStates("s1 up, s2 up")
	w.wantOutput(w.command("server drain s1", true), c.LocalAddr().String(), "has left the configuration")
	w.echoes(c)
}

// TestLossOfPower reboots a server under an idle connection. No FIN or RST tells the gateway, and the check has no identity.
func TestLossOfPower(t *testing.T) {
	t.Parallel()
	for name, after := range map[string]func(*world, *rig.Conn){
		"stateful: true": func(w *world, c *rig.Conn) {
			w.waitStates("s1 stale, s2 up")
			w.Must(askRedis(c, "1", "GET", "order"))
		},
		"stateful: false": func(w *world, c *rig.Conn) {
			w.waitStates("s1 up, s2 up")
			w.waitLegs(c, "s2")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, lab.Options{})
			w.serve(rig.StartRedis)
			w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "6379", Extra: name}}})
			c := w.dialRedis()
			w.set(c, "order")
			powerOn, err := w.Lab.Host("s1").PowerOff()
			w.Must(err)
			w.waitUnhealthy("s1")
			w.serveOn("s1", rig.StartRedis)
			w.Must(powerOn())
			after(w, c)
		})
	}
}

// TestDrainProbesTheWorkersLegs cuts the backup's power just before a drain, while its last check has still passed.
func TestDrainProbesTheWorkersLegs(t *testing.T) {
	t.Parallel()
	w := newSSHWorld(t)
	w.reload(rig.Config{Services: []rig.Service{{Name: "ssh", Ports: "22", Extra: w.keys.Termination(2) + "\nhealth: {interval: 1m}"}}})
	keystroke := w.openTerminal(lab.VIP4)
	keystroke()
	_, err := w.Lab.Host("s2").PowerOff()
	w.Must(err)
	w.refused("has not answered a probe", "server", "drain", "s1")
	w.waitStates("s1 up, s2 up")
}

// TestFreezeAwaitsResponses has a request under way that Redis answers only when a direct client pushes an element.
func TestFreezeAwaitsResponses(t *testing.T) {
	t.Parallel()
	w, c := newStaleStore(t)
	address := c.LocalAddr().String()
	w.Must(c.Send("BRPOPLPUSH jobs done 0"))
	w.Until("the request", func() error {
		if clients := w.direct("s2", "CLIENT", "LIST"); !hasAll(clients, []string{"brpoplpush"}) {
			return errors.New(clients)
		}
		return nil
	})
	w.wantOutput(w.command("service freeze svc --timeout 300ms", false), address, "no response to its last request")
	if w.service("svc").Frozen {
		t.Error("a freeze that has failed is in force")
	}

	w.operate("service", "freeze", "svc", "--timeout", "300ms", "--yes")
	w.copyData("s2", "s1")
	w.direct("s2", "LPUSH", "jobs", "late")
	if got, err := readReply(c); got != "late" {
		t.Fatalf("the response is %q: %v", got, err)
	}
	w.wantOutput(w.command("server ready s1 --copied --yes", false), address, "it has got a response during the freeze")
	w.waitStates("s1 stale, s2 up")

	w.operate("service", "freeze", "svc")
	w.copyData("s2", "s1")
	w.refused("--copied", "server", "ready", "s1")
	w.operate("server", "ready", "s1", "--copied")
	w.waitStates("s1 up, s2 up")
}

// TestDrainedServerMissesChange changes files without an upload. Only a command that has succeeded makes a server stale.
func TestDrainedServerMissesChange(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	w.serve(rig.StartWritableVsftpd)
	w.start(rig.Config{Services: []rig.Service{{Name: "files", Ports: "21", Extra: "protocol: ftp"}}})
	c := w.dial(lab.VIP4, 21)
	ftp := ftpDialog{w}
	ask := func(command string, code int) {
		t.Helper()
		_, err := ftp.command(c, command, code)
		w.Must(err)
	}
	_, err := ftp.reply(c, 220)
	w.Must(err)
	ask("USER anonymous", 331)
	ask("PASS guest", 230)
	ask("MKD /up/both", 257)

	w.operate("server", "drain", "s1")
	ask("DELE /up/absent", 550)
	ask("NOOP", 200)
	w.operate("server", "ready", "s1")

	w.operate("server", "drain", "s1")
	ask("RMD /up/both", 250)
	w.waitStates("s1 stale, s2 up")
	w.refused("--copied", "server", "ready", "s1")
	w.operate("service", "freeze", "files")
	w.operate("server", "ready", "s1", "--copied")
	w.waitStates("s1 up, s2 up")
	ask("NOOP", 200)
}

// TestPreparedTypesStay drains a server whose partner has another type in one of two tables.
func TestPreparedTypesStay(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	w.serve(rig.StartPostgres)
	w.sql("s1", "CREATE TABLE same (n bigint); CREATE TABLE changed (n bigint)")
	w.sql("s2", "CREATE TABLE same (n bigint); CREATE TABLE changed (n double precision)")
	w.start(rig.Config{Services: []rig.Service{{
		Name: "db", Ports: "5432", ServerKeys: map[string]string{"s2": "backup: true"},
		Extra: "protocol: postgres\nlegs: 1\nstateful: false\nhealth: {timeout: 5s}",
	}}})
	prepare := func(query string) *rig.Conn {
		db := rig.Postgres{Conn: w.dial(lab.VIP4, postgresPort)}
		w.Must(db.Login("postgres"))
		w.Must(db.Prepare("cached", query))
		return db.Conn
	}
	same := prepare("SELECT n FROM same WHERE n = $1")
	changed := []*rig.Conn{prepare("SELECT n FROM changed"), prepare("INSERT INTO changed VALUES ($1)")}
	w.command("server drain s1 --timeout 100ms", false)
	w.waitLegs(same, "s2")
	for _, c := range changed {
		w.awaitStatusOf(c, "a failed join", func(s status.Connection) bool { return s.JoinFailure != "" })
		w.Must(w.hasLegs(c, "s1"))
	}
}

// TestSkippedBytesAreUnverified lets the active gateway crash just after two responses. Only HTTP has a boundary that ends the doubt.
func TestSkippedBytesAreUnverified(t *testing.T) {
	t.Parallel()
	d := newWorld(t, lab.Options{}, "g2")
	d.serve(serveShop)
	d.Must(d.Launch(rig.Config{Voters: []string{"g1", "g2"}, Timing: usualTiming(), Services: []rig.Service{
		{Name: "web", Ports: "80", Extra: "acknowledge: [shared_state]"},
		{Name: "opaque", Ports: "81", Servers: plainServers, Extra: "protocol: tcp\ncompare: {mask: ['Date: .*\\r']}"},
	}}))
	d.roles()
	web, opaque := d.dial(lab.VIP4, 80), d.dial(lab.VIP4, 81)
	d.waitReplicated(web)
	d.waitReplicated(opaque)
	d.Must(d.Gateway.Stop()) // so no standby learns that the connections rest
	d.submit(web, "GET", "")
	d.submit(opaque, "GET", "")
	d.cause(rig.CutOff, d.Gateway.Host)
	d.Must(d.Gateway.Crash())
	d.followTakeover()

	d.submit(opaque, "GET", "")
	primary := d.awaitStatusOf(opaque, "a doubt", func(s status.Connection) bool { return s.Risk == survey.DigestsRestarted && s.Unverified }).Primary
	d.wantOutput(d.command("server drain opaque/"+primary, true), opaque.LocalAddr().String(), "were not compared")
	d.submit(opaque, "GET", "")
	d.Must(d.hasLegs(opaque, "s1", "s2"))
	d.refused("unverified", "server", "maint", "opaque/"+primary)
	d.operate("server", "maint", "opaque/"+primary, "--yes")
	d.submit(opaque, "GET", "")

	d.Until("a boundary", func() error {
		d.submit(web, "GET", "")
		return d.protectedBy(web, "s1", "s2")
	})
}

// hasWorkingBackup reports whether a connection is protected, or lacks only the bytes that a takeover has skipped.
func hasWorkingBackup(c status.Connection) bool {
	return c.Protected || c.Risk == survey.DigestsRestarted
}
