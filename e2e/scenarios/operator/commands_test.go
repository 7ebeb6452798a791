package operator

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"sttcp/cmd/admin"
	nodeevents "sttcp/cmd/admin/events"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// wantAnswer runs a command that must succeed, and whose output must contain all parts.
func wantAnswer(w *world.World, command string, parts ...string) {
	w.Helper()
	if out, err := w.Gateway.Command(w.Ctx, strings.Fields(command)...); err != nil || !world.HasAll(out, parts) {
		w.Fatalf("%s: %q (%v), want %q", command, out, err, parts)
	}
}

// TestManualFailover makes a connection fail over there and back while its client talks, without and with TLS.
func TestManualFailover(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	site, inner := w.NewSite("site"), w.NewSite("inner")
	w.Serve((&world.WebDialog{Directives: inner.Nginx()}).Serve)
	w.MustStart(rig.Config{Services: []rig.Service{
		{Name: "web", Ports: "80", Extra: world.WebKeys},
		{Name: "tls", Ports: "443", Extra: world.WebKeys + "\n" + site.TerminationTo(inner)},
	}})
	failOverAndBack(w, "web", w.Dial(lab.VIP4, 80))
	failOverAndBack(w, "tls", w.DialTLS(site, lab.VIP4, 443))
	if changes := w.Events(nodeevents.ServerState); len(changes) > 0 {
		t.Errorf("a server was blamed: %+v", changes)
	}
	w.CheckNoErrors()
}

func failOverAndBack(w *world.World, service string, c *rig.Conn) {
	w.Helper()
	talk := w.Converse(c, &world.WebDialog{Address: lab.VIP4}, world.UsualPause)
	for _, from := range []string{"s1", "s2"} {
		w.WaitJoined(talk, "s1", "s2")
		wantAnswer(w, "connections failover "+c.LocalAddr().String(), "from "+from+" to "+rig.OtherServer(from), "new backup")
		w.GoesOn(talk)
		w.WaitEvent(nodeevents.Failover, "service:"+service, "from:"+from, "to:"+rig.OtherServer(from), "connections:1")
		w.WaitEvent(nodeevents.Join, "service:"+service, "server:"+from)
	}
	w.End(talk)
}

// TestRefusedFailover requests failovers that would harm a client or a server. Each connection must keep its legs.
func TestRefusedFailover(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	at7 := []string{"s1:7", "s2:7"}
	w.MustStart(rig.Config{Services: []rig.Service{
		{Name: "plain", Ports: "7"},
		{Name: "data", Ports: "8", Servers: at7, Extra: "stateful: true"},
		{Name: "single", Ports: "9", Servers: at7[:1], Extra: "legs: 1"},
	}})
	refuses := func(c *rig.Conn, words string, legs ...string) {
		t.Helper()
		w.Refused(words, "connections", "failover", c.LocalAddr().String())
		w.Echoes(c)
		w.Must(w.HasLegs(c, legs...))
	}
	plain, differing, data, single := w.Dial(lab.VIP4, 7), w.Dial(lab.VIP4, 7), w.Dial(lab.VIP4, 8), w.Dial(lab.VIP4, 9)
	for _, c := range []*rig.Conn{plain, differing, data, single} {
		w.Echoes(c)
	}
	w.Refused("4 connections match", "connections", "failover", w.Lab.Host(world.ClientHost).Addr4().String())
	refuses(data, "sttcp server drain data/s1", "s1", "s2")
	refuses(single, "legs: 1", "s1")

	wantAnswer(w, "connections failover "+plain.LocalAddr().String(), "from s1 to s2", "no new backup: its service has no session")
	refuses(plain, "it continues without s1 (manual)", "s2")

	w.Must(differing.Ask("@s1 say one\n@s2 say two", "one"))
	w.WaitLegs(differing, "s1")
	refuses(differing, "sttcp compare plain", "s1")
}

// TestFailedCheckSuspendsProtection cuts the backup of an idle connection off for fewer checks than health.fall. The status must
// not promise a failover to a server that its next check may take down.
func TestFailedCheckSuspendsProtection(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7", Extra: "health: {fall: 1000}"}}})
	c := w.Dial(lab.VIP4, 7)
	w.Echoes(c)
	isProtected := func() bool { return w.Service("svc").Protected }
	labtest.WaitFor(t, isProtected)

	reconnect := w.Cause(rig.CutOff, w.Lab.Host("s2"))
	labtest.WaitFor(t, func() bool { return !isProtected() })
	w.WantOutput(w.Service("svc").Unprotected, "s2 has failed its last health check")

	reconnect()
	labtest.WaitFor(t, isProtected)
	w.Cause(rig.Killed, w.Lab.Host("s1"))
	w.Echoes(c)
}

// TestEventsOfFailovers kills the program of many connections' primary. A few events must count all of them, and outlive
// the daemon.
func TestEventsOfFailovers(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}}})
	const connections = 50
	var all []*rig.Conn
	for range connections {
		c := w.Dial(lab.VIP4, 7)
		w.Echoes(c)
		all = append(all, c)
	}
	w.Must(w.Lab.Host("s1").KillAll())
	for _, c := range all {
		w.Echoes(c)
	}
	countsAll := func() error {
		sum, failovers := 0, w.Events(nodeevents.Failover)
		for _, e := range failovers {
			n, err := strconv.Atoi(e.Attrs["connections"])
			w.Must(err)
			sum += n
		}
		if sum != connections || len(failovers) > connections/5 {
			return fmt.Errorf("the events are %+v", failovers)
		}
		return nil
	}
	w.Until("events of all failovers", countsAll)
	w.WaitEvent(nodeevents.Failover, "service:svc", "from:s1", "to:s2")
	w.WaitEvent(nodeevents.ServerState, "server:s1", "to:down")
	w.Operate("reload")
	w.Must(countsAll())
	w.Must(w.Gateway.Crash())
	w.RestartGateway("s1 down, s2 up")
	w.Must(countsAll())
}

// TestStandbyNamesActive checks what operators learn at a gateway that hands over, and then reloads.
func TestStandbyNamesActive(t *testing.T) {
	t.Parallel()
	d := world.NewDuo(t, false)
	d.Must(d.WaitActive(d.Ctx))
	active := d.Standby().Host.Name
	wantAnswer(d, "switchover front4", "is served by "+active, "standby in sync: "+d.Gateway.Host.Name)
	wantAnswer(d, "status", "is a standby for virtual IP front4: the active gateway "+active)
	wantAnswer(d, "status --json", `"front4": "`+active)
	d.Refused("the active gateway "+active, "connections", "failover", "10.8.0.1")
	d.WaitEvent(nodeevents.Takeover, "to:"+active)
	wantAnswer(d, "reload", "is served by "+active, "standby in sync: "+d.Gateway.Host.Name)
}

// TestReadyReportsSettledState returns a server while it is dead, and again when it has just been started.
func TestReadyReportsSettledState(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7", Extra: "health: {interval: 1s, rise: 3}"}}})
	c := w.Dial(lab.VIP4, 7)
	w.Echoes(c)
	w.Must(w.Lab.Host("s1").KillAll())
	w.Echoes(c)
	w.WaitStates("s1 down, s2 up")
	wantAnswer(w, "server ready s1", "is down", "fails the health checks")
	w.ServeOn("s1", world.TestServer(7))
	wantAnswer(w, "server ready s1", "is up", "1 connections have no backup")
}

// TestFailoverNeedsWorkingBackup requests failovers while the health checks have not noticed that the backup is useless.
func TestFailoverNeedsWorkingBackup(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7", Extra: "health: {interval: 1h}"}}})
	silent, forgotten := w.Dial(lab.VIP4, 7), w.Dial(lab.VIP4, 7)
	w.Echoes(silent)
	w.Echoes(forgotten)
	s2 := w.Lab.Host("s2")
	repair, err := s2.Unplug()
	w.Must(err)
	w.Refused("s2", "connections", "failover", silent.LocalAddr().String())
	w.Echoes(silent)

	_, err = s2.Run(w.Ctx, "ss", "--kill", "--tcp", "state", "established") // as a restart of the host does
	w.Must(err)
	w.Must(repair())
	w.Refused("s2", "connections", "failover", forgotten.LocalAddr().String())
	w.Echoes(forgotten)
}

// TestHalfClosedConnectionCounts checks the protection for a client that has sent its FIN, and waits for its only server.
func TestHalfClosedConnectionCounts(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}}})
	c := w.Dial(lab.VIP4, 7)
	w.Echoes(c)
	wantAnswer(w, "connections failover "+c.LocalAddr().String(), "no new backup")
	w.Must(c.Send("wait 1h"))
	w.Must(c.CloseWrite())
	w.AwaitStatusOf(c, "the client's FIN", func(s status.Connection) bool { return s.Unprotected == "it is being closed" })
	st, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	if got := st.Protection[0].Server; got.Survives != status.SurvivalPartly {
		t.Errorf("the protection is %+v", got)
	}
}

// TestStandbyWithoutWitness cuts the standby off from the witness. The active gateway reaches both, but has no successor.
func TestStandbyWithoutWitness(t *testing.T) {
	t.Parallel()
	d := world.NewDuo(t, true)
	d.FindActive()
	awaitProtection := func(want string) {
		t.Helper()
		d.Must(d.Gateway.Until(d.Ctx, want, func(st admin.Status) error {
			if got := fmt.Sprint(st.Protection[0].Gateway); !strings.Contains(got, want) {
				return fmt.Errorf("the protection is %s", got)
			}
			return nil
		}))
	}
	awaitProtection("{yes")
	d.Must(d.Standby().Host.IP("route add blackhole %s", d.Lab.Host("w1").Addr4()))
	awaitProtection("too few voters")
	d.Must(d.Standby().Host.IP("route delete blackhole %s", d.Lab.Host("w1").Addr4()))
	awaitProtection("{yes")
}

// TestDrainLeavesIdleConnections drains the primary of a client that only listens. It must hear nothing more of that server,
// such as its goodbye.
func TestDrainLeavesIdleConnections(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}}})
	c := w.Dial(lab.VIP4, 7)
	w.Must(c.SetKeepAlive(false)) // a keep-alive would make the data plane drop the leg too
	w.Echoes(c)
	drained, err := w.Gateway.Primary(w.Ctx, "svc")
	w.Must(err)
	w.Operate("server", "drain", drained)
	w.Must(w.Gateway.Until(w.Ctx, "no leg at the drained server", func(st admin.Status) error {
		for _, s := range st.Servers {
			if s.Name == drained && s.Legs+s.Primaries > 0 {
				return fmt.Errorf("%+v", s)
			}
		}
		return nil
	}))
	w.Echoes(c)
}
