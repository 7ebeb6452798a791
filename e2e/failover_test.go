package e2e

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"sttcp/cmd/admin"
	nodeevents "sttcp/cmd/admin/events"
	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
	"sttcp/proxy/status"
)

// answers runs a command that must succeed, and whose output must contain all parts.
func (w *world) answers(command string, parts ...string) {
	w.Helper()
	if out, err := w.Gateway.Command(w.Ctx, strings.Fields(command)...); err != nil || !hasAll(out, parts) {
		w.Fatalf("%s: %q (%v), want %q", command, out, err, parts)
	}
}

// events returns the gateway's events of a kind.
func (w *world) events(kind nodeevents.Kind) []nodeevents.Event {
	w.Helper()
	page, err := w.Gateway.Admin.Events(w.Ctx, nodeevents.Mark{})
	w.Must(err)
	return slices.DeleteFunc(page.Events, func(e nodeevents.Event) bool { return e.Kind != kind })
}

// waitEvent waits for an event of a kind with some attributes, each as KEY:VALUE.
func (w *world) waitEvent(kind nodeevents.Kind, attrs ...string) {
	w.Helper()
	w.Until(fmt.Sprint("an event ", kind, attrs), func() error {
		all := w.events(kind)
		if !slices.ContainsFunc(all, func(e nodeevents.Event) bool { return hasAll(fmt.Sprint(e.Attrs), attrs) }) {
			return fmt.Errorf("there are only %+v", all)
		}
		return nil
	})
}

// TestManualFailover makes a connection fail over there and back while its client talks, without and with TLS.
func TestManualFailover(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	site, inner := w.newSite("site"), w.newSite("inner")
	w.serve((&webDialog{directives: inner.Nginx()}).serve)
	w.start(rig.Config{Services: []rig.Service{
		{Name: "web", Ports: "80", Extra: webKeys},
		{Name: "tls", Ports: "443", Extra: webKeys + "\n" + site.TerminationTo(inner)},
	}})
	w.failOverAndBack("web", w.dial(lab.VIP4, 80))
	w.failOverAndBack("tls", w.dialTLS(site, lab.VIP4, 443))
	if changes := w.events(nodeevents.ServerState); len(changes) > 0 {
		t.Errorf("a server was blamed: %+v", changes)
	}
	w.checkNoErrors()
}

func (w *world) failOverAndBack(service string, c *rig.Conn) {
	w.Helper()
	talk := w.converse(c, &webDialog{address: lab.VIP4}, usualPause)
	for _, from := range []string{"s1", "s2"} {
		w.waitJoined(talk, "s1", "s2")
		w.answers("connections failover "+c.LocalAddr().String(), "from "+from+" to "+other(from), "new backup")
		w.goesOn(talk)
		w.waitEvent(nodeevents.Failover, "service:"+service, "from:"+from, "to:"+other(from), "connections:1")
		w.waitEvent(nodeevents.Join, "service:"+service, "server:"+from)
	}
	w.end(talk)
}

// TestRefusedFailover requests failovers that would harm a client or a server. Each connection must keep its legs.
func TestRefusedFailover(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	w.serve(testServer(7))
	at7 := []string{"s1:7", "s2:7"}
	w.start(rig.Config{Services: []rig.Service{
		{Name: "plain", Ports: "7"},
		{Name: "data", Ports: "8", Servers: at7, Extra: "stateful: true"},
		{Name: "single", Ports: "9", Servers: at7[:1], Extra: "legs: 1"},
	}})
	refuses := func(c *rig.Conn, words string, legs ...string) {
		t.Helper()
		w.refused(words, "connections", "failover", c.LocalAddr().String())
		w.echoes(c)
		w.Must(w.hasLegs(c, legs...))
	}
	plain, differing, data, single := w.dial(lab.VIP4, 7), w.dial(lab.VIP4, 7), w.dial(lab.VIP4, 8), w.dial(lab.VIP4, 9)
	for _, c := range []*rig.Conn{plain, differing, data, single} {
		w.echoes(c)
	}
	w.refused("4 connections match", "connections", "failover", w.Lab.Host(client).Addr4().String())
	refuses(data, "sttcp server drain data/s1", "s1", "s2")
	refuses(single, "legs: 1", "s1")

	w.answers("connections failover "+plain.LocalAddr().String(), "from s1 to s2", "no new backup: its service has no session")
	refuses(plain, "it continues without s1 (manual)", "s2")

	w.Must(differing.Ask("@s1 say one\n@s2 say two", "one"))
	w.Until("the difference", func() error { return w.logged("responses differ") })
	refuses(differing, "sttcp compare plain", "s1", "s2")
}

// TestEventsOfFailovers kills the program of many connections' primary. A few events must count all of them, and outlive
// the daemon.
func TestEventsOfFailovers(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	w.serve(testServer(7))
	w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}}})
	const connections = 50
	var all []*rig.Conn
	for range connections {
		c := w.dial(lab.VIP4, 7)
		w.echoes(c)
		all = append(all, c)
	}
	w.Must(w.Lab.Host("s1").KillAll())
	for _, c := range all {
		w.echoes(c)
	}
	countsAll := func() error {
		sum, failovers := 0, w.events(nodeevents.Failover)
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
	w.waitEvent(nodeevents.Failover, "service:svc", "from:s1", "to:s2")
	w.waitEvent(nodeevents.ServerState, "server:s1", "to:down")
	w.operate("reload")
	w.Must(countsAll())
	w.Must(w.Gateway.Crash())
	w.restart("s1 down, s2 up")
	w.Must(countsAll())
}

// TestStandbyNamesActive checks what operators learn at a gateway that hands over, and then reloads.
func TestStandbyNamesActive(t *testing.T) {
	t.Parallel()
	d := newDuo(t, false)
	d.Must(d.WaitActive(d.Ctx))
	active := d.Standby().Host.Name
	d.answers("switchover front4", "is served by "+active, "standby in sync: "+d.Gateway.Host.Name)
	d.answers("status", "is a standby for virtual IP front4: the active gateway "+active)
	d.answers("status --json", `"front4": "`+active)
	d.refused(active+" is the active gateway", "server", "drain", "s1")
	d.refused("the active gateway "+active, "connections", "failover", "10.8.0.1")
	d.waitEvent(nodeevents.Takeover, "to:"+active)
	d.answers("reload", "is served by "+active, "standby in sync: "+d.Gateway.Host.Name)
}

// TestReadyReportsSettledState returns a server while it is dead, and again when it has just been started.
func TestReadyReportsSettledState(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	w.serve(testServer(7))
	w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7", Extra: "health: {interval: 1s, rise: 3}"}}})
	c := w.dial(lab.VIP4, 7)
	w.echoes(c)
	w.Must(w.Lab.Host("s1").KillAll())
	w.echoes(c)
	w.waitStates("s1 down, s2 up")
	w.answers("server ready s1", "is down", "fails the health checks")
	w.serveOn("s1", testServer(7))
	w.answers("server ready s1", "is up", "1 connections have no backup")
}

// TestFailoverRepeatsNoInput checks that a server which has executed a session's input does not get it again.
func TestFailoverRepeatsNoInput(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	w.serve(shellDialog{}.serve)
	w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "23", Extra: "protocol: telnet\nsession: {replay: all}"}}})
	talk := w.converse(w.dial(lab.VIP4, 23), shellDialog{}, usualPause)
	w.waitJoined(talk, "s1", "s2")
	w.answers("connections failover "+talk.Conn.LocalAddr().String(), "from s1 to s2", "gets no new backup")
	w.goesOn(talk)
	w.Must(w.hasLegs(talk.Conn, "s2"))
	w.end(talk)
}

// TestFailoverNeedsWorkingBackup requests failovers while the health checks have not noticed that the backup is useless.
func TestFailoverNeedsWorkingBackup(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	w.serve(testServer(7))
	w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7", Extra: "health: {interval: 1h}"}}})
	silent, forgotten := w.dial(lab.VIP4, 7), w.dial(lab.VIP4, 7)
	w.echoes(silent)
	w.echoes(forgotten)
	s2 := w.Lab.Host("s2")
	repair, err := s2.Unplug()
	w.Must(err)
	w.refused("s2", "connections", "failover", silent.LocalAddr().String())
	w.echoes(silent)

	_, err = s2.Run(w.Ctx, "ss", "--kill", "--tcp", "state", "established") // as a restart of the host does
	w.Must(err)
	w.Must(repair())
	w.refused("s2", "connections", "failover", forgotten.LocalAddr().String())
	w.echoes(forgotten)
}

// TestHalfClosedConnectionCounts checks the protection for a client that has sent its FIN, and waits for its only server.
func TestHalfClosedConnectionCounts(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	w.serve(testServer(7))
	w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}}})
	c := w.dial(lab.VIP4, 7)
	w.echoes(c)
	w.answers("connections failover "+c.LocalAddr().String(), "no new backup")
	w.Must(c.Send("wait 1h"))
	w.Must(c.CloseWrite())
	w.awaitStatusOf(c, "the client's FIN", func(s status.Connection) bool { return s.Unprotected == "it is being closed" })
	st, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	if got := st.Protection[0].Server; got.Survives != status.SurvivalPartly {
		t.Errorf("the protection is %+v", got)
	}
}

// TestStandbyWithoutWitness cuts the standby off from the witness. The active gateway reaches both, but has no successor.
func TestStandbyWithoutWitness(t *testing.T) {
	t.Parallel()
	d := newDuo(t, true)
	d.findActive()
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
