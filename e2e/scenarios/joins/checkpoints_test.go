package joins

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// newLoginDuo starts two gateways for Redis with a password, and returns when d.Gateway is the active one.
func newLoginDuo(t *testing.T, timing string, service rig.Service) *world.World {
	t.Helper()
	d := world.New(t, lab.Options{}, "g2", "s3")
	for _, host := range service.Servers {
		d.ServeOn(host, world.LockedRedis)
	}
	service.Name, service.Ports = "login", "6379"
	d.Must(d.Launch(rig.Config{Voters: []string{"g1", "g2"}, Timing: timing, Services: []rig.Service{service}}))
	d.FindActive()
	return d
}

func askName(c *rig.Conn) error { return world.AskRedis(c, "alice", "CLIENT", "GETNAME") }

// keepAskingName is a conversation that never rests long enough for a checkpoint.
func keepAskingName(c *rig.Conn, p *rig.Progress) error {
	pace := time.NewTicker(2 * time.Millisecond)
	defer pace.Stop()
	for ending := p.Ending(10); !ending.Over(); <-pace.C {
		if err := askName(c); err != nil {
			return err
		}
		p.Add(1)
	}
	return nil
}

// answersAgain returns a function that waits for a response to a request after its call.
func answersAgain(w *world.World, t *rig.Client) func() error {
	return func() error { return t.Reach(w.Ctx, t.Value()+2) }
}

// checkNoPassword checks the output of a gateway and its files.
func checkNoPassword(w *world.World, g *rig.Gateway) {
	w.Helper()
	texts := map[string]string{"the log": g.Log()}
	for _, command := range []string{"status", "connections", "servers"} {
		out, err := g.Command(w.Ctx, command, "--json")
		w.Must(err)
		texts[command] = out
	}
	for where, text := range texts {
		if strings.Contains(text, world.LoginPassword) {
			w.Errorf("%s of %s has the password", where, g.Host.Name)
		}
	}
	for _, dir := range []string{"run", "state"} {
		w.Must(filepath.WalkDir(g.Host.File(dir), func(path string, entry fs.DirEntry, err error) error {
			if err != nil || !entry.Type().IsRegular() {
				return err
			}
			content, err := os.ReadFile(path)
			if bytes.Contains(content, []byte(world.LoginPassword)) {
				w.Errorf("%s has the password", path)
			}
			return err
		}))
	}
}

// TestSessionSurvivesPlannedChanges restarts a server under a busy connection after a reload and after each of two
// switchovers. With `source: client`, a leg at the third server needs another flow on the standby.
func TestSessionSurvivesPlannedChanges(t *testing.T) {
	t.Parallel()
	d := newLoginDuo(t, world.LongLease, rig.Service{Servers: []string{"s1", "s2", "s3"}, Extra: world.LoginKeys + "\nsource: client"})
	for server := range d.Servers {
		d.Must(d.Lab.Host(server).IP("route replace %s via %v", world.Clients4, lab.VIP4))
	}
	c := d.LogIn()
	talk := rig.Talk(c, keepAskingName)
	for _, change := range []rig.Fault{rig.Reloaded, rig.Switchover, rig.Switchover} {
		d.Must(answersAgain(d, talk)())
		d.Cause(change, d.Gateway.Host)
		d.FindActive()
		d.RestartPrimary(c, answersAgain(d, talk))
	}
	for _, g := range d.Gateways {
		checkNoPassword(d, g)
	}
	d.End(talk)
	awaitCheckpoints(d, 0)
}

// TestParkedSessionSurvivesPlannedChanges reloads the gateway and moves the virtual IP during a freeze. The connection's
// only server stops meanwhile, so its waiting request needs a late leg.
func TestParkedSessionSurvivesPlannedChanges(t *testing.T) {
	t.Parallel()
	d := newLoginDuo(t, world.LongLease, rig.Service{Servers: []string{"s1", "s2"}, Extra: world.LoginKeys + "\nlegs: 1"})
	c := d.LogIn()
	prev := d.AwaitStatusOf(c, "a session", func(s status.Connection) bool { return s.CannotJoin == "" }).Primary
	d.Operate("service", "freeze", "login")
	response := make(chan error, 1)
	go func() { response <- askName(c) }()
	d.Must(d.Servers[prev].Kill())
	for _, change := range []rig.Fault{rig.Reloaded, rig.Switchover} {
		d.Cause(change, d.Gateway.Host)
		d.Must(d.WaitActive(d.Ctx))
	}
	d.Operate("service", "thaw", "login")
	d.Must(<-response)
}

// awaitCheckpoints waits until the standby has the checkpoints of so many connections.
func awaitCheckpoints(w *world.World, want int) {
	w.Helper()
	w.Must(w.Standby().Until(w.Ctx, "the standby's checkpoints", func(st admin.Status) error {
		if got := st.Services[0].Joins.Sessions; got != want {
			return fmt.Errorf("it has %d, want %d", got, want)
		}
		return nil
	}))
}

// TestSessionSurvivesCrash lets the active gateway's machine fail. A connection that has rested since its checkpoint gets new
// legs. One that has gone on must not, because its journal may lack something.
func TestSessionSurvivesCrash(t *testing.T) {
	t.Parallel()
	d := newLoginDuo(t, "lan", rig.Service{Servers: []string{"s1", "s2"}, Extra: world.LoginKeys})
	resting := d.LogIn()
	d.RestartPrimary(resting, func() error { return askName(resting) }) // so the new gateway recovers a leg that has joined
	busy := d.LogIn()
	d.LogIn() // checkpoints come in order, so this one shows that the first two are current
	awaitCheckpoints(d, 3)

	d.Must(d.Gateway.Stop()) // the data plane goes on
	d.Must(world.AskRedis(busy, "OK", "CLIENT", "SETNAME", "bob"))
	d.Cause(rig.CutOff, d.Gateway.Host)
	d.Must(d.Gateway.Crash())
	d.FollowTakeover()

	d.AwaitStatusOf(busy, "an obstacle", func(s status.Connection) bool { return strings.Contains(s.CannotJoin, "missed") })
	d.Must(world.AskRedis(busy, "bob", "CLIENT", "GETNAME"))
	for range 2 {
		d.RestartPrimary(resting, func() error { return askName(resting) })
	}
	checkNoPassword(d, d.Gateway)
}
