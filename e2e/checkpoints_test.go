package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
	"sttcp/proxy/status"
)

const (
	loginPassword = "correct-horse-battery"
	// loginKeys describe a stateless Redis whose servers a stalled machine does not make fail.
	loginKeys = "protocol: redis\nhealth: {interval: 100ms, timeout: 20s}\nlag: {limit: 20s}"
	// patientTiming lets a planned handover outlast a stalled machine.
	patientTiming = "{heartbeat: 200ms, lease: 20s}"
)

func lockedRedis(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return rig.StartLockedRedis(ctx, h, loginPassword)
}

// newLoginDuo starts two gateways for Redis with a password, and returns when d.Gateway is the active one.
func newLoginDuo(t *testing.T, timing string, service rig.Service) *world {
	t.Helper()
	d := newWorld(t, lab.Options{}, "g2", "s3")
	for _, host := range service.Servers {
		d.serveOn(host, lockedRedis)
	}
	service.Name, service.Ports = "login", "6379"
	d.Must(d.Launch(rig.Config{Voters: []string{"g1", "g2"}, Timing: timing, Services: []rig.Service{service}}))
	d.findActive()
	return d
}

// findActive sets d.Gateway when both gateways are in sync and reach all servers.
func (w *world) findActive() {
	w.Helper()
	for _, g := range w.Gateways {
		w.Must(g.WaitUp(w.Ctx))
	}
	w.Must(w.WaitActive(w.Ctx))
}

// askRedis sends a command, and checks its reply.
func askRedis(c *rig.Conn, want string, words ...string) error {
	if err := c.Send("%s", resp(words...)); err != nil {
		return err
	}
	if got, err := readReply(c); err != nil || got != want {
		return fmt.Errorf("the reply to %s is %q (%v), want %q", words[0], got, err, want)
	}
	return nil
}

// logIn opens a connection that only a server with its journal can continue, see askName.
func (w *world) logIn() *rig.Conn {
	w.Helper()
	c := w.dialRedis()
	w.Must(askRedis(c, "OK", "AUTH", loginPassword))
	w.Must(askRedis(c, "OK", "CLIENT", "SETNAME", "alice"))
	return c
}

func askName(c *rig.Conn) error { return askRedis(c, "alice", "CLIENT", "GETNAME") }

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

// awaitStatusOf waits until the status of a connection meets a condition, and returns it.
func (w *world) awaitStatusOf(c *rig.Conn, what string, holds func(status.Connection) bool) (found status.Connection) {
	w.Helper()
	w.Until(what, func() error {
		list, err := w.Gateway.Admin.Connections(w.Ctx, admin.ConnFilter{})
		for _, found = range list.Connections {
			if found.Client == c.LocalAddr().String() && holds(found) {
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("the gateway lists %+v", list.Connections))
	})
	return found
}

// restartPrimary restarts the primary server of a connection, and waits until a new leg has joined. ask must make the
// connection get a response.
func (w *world) restartPrimary(c *rig.Conn, ask func() error) {
	w.Helper()
	w.Must(ask())
	before := w.awaitStatusOf(c, "a backup", func(s status.Connection) bool { return hasWorkingBackup(s) && s.CannotJoin == "" })
	w.Must(w.servers[before.Primary].Kill())
	w.Must(ask()) // otherwise a quick restart could pass for a close on purpose, and an idle connection would keep the leg
	w.serveOn(before.Primary, lockedRedis)
	w.awaitStatusOf(c, "a join", func(s status.Connection) bool { return s.Joins > before.Joins })
	w.Must(ask())
}

// answersAgain returns a function that waits for a response to a request after its call.
func (w *world) answersAgain(t *rig.Client) func() error {
	return func() error { return t.Reach(w.Ctx, t.Value()+2) }
}

// checkNoPassword checks the output of a gateway and its files.
func (w *world) checkNoPassword(g *rig.Gateway) {
	w.Helper()
	texts := map[string]string{"the log": g.Log()}
	for _, command := range []string{"status", "connections", "servers"} {
		out, err := g.Command(w.Ctx, command, "--json")
		w.Must(err)
		texts[command] = out
	}
	for where, text := range texts {
		if strings.Contains(text, loginPassword) {
			w.Errorf("%s of %s has the password", where, g.Host.Name)
		}
	}
	for _, dir := range []string{"run", "state"} {
		w.Must(filepath.WalkDir(g.Host.File(dir), func(path string, entry fs.DirEntry, err error) error {
			if err != nil || !entry.Type().IsRegular() {
				return err
			}
			content, err := os.ReadFile(path)
			if bytes.Contains(content, []byte(loginPassword)) {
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
	d := newLoginDuo(t, patientTiming, rig.Service{Servers: []string{"s1", "s2", "s3"}, Extra: loginKeys + "\nsource: client"})
	for server := range d.servers {
		d.Must(d.Lab.Host(server).IP("route replace %s via %v", clients4, lab.VIP4))
	}
	c := d.logIn()
	talk := rig.Talk(c, keepAskingName)
	for _, change := range []rig.Fault{rig.Reloaded, rig.Switchover, rig.Switchover} {
		d.Must(d.answersAgain(talk)())
		d.cause(change, d.Gateway.Host)
		d.findActive()
		d.restartPrimary(c, d.answersAgain(talk))
	}
	for _, g := range d.Gateways {
		d.checkNoPassword(g)
	}
	d.end(talk)
	d.awaitCheckpoints(0)
}

// TestParkedSessionSurvivesPlannedChanges reloads the gateway and moves the virtual IP during a freeze. The connection's
// only server stops meanwhile, so its waiting request needs a late leg.
func TestParkedSessionSurvivesPlannedChanges(t *testing.T) {
	t.Parallel()
	d := newLoginDuo(t, patientTiming, rig.Service{Servers: []string{"s1", "s2"}, Extra: loginKeys + "\nlegs: 1"})
	c := d.logIn()
	former := d.awaitStatusOf(c, "a session", func(s status.Connection) bool { return s.CannotJoin == "" }).Primary
	d.operate("service", "freeze", "login")
	response := make(chan error, 1)
	go func() { response <- askName(c) }()
	d.Must(d.servers[former].Kill())
	for _, change := range []rig.Fault{rig.Reloaded, rig.Switchover} {
		d.cause(change, d.Gateway.Host)
		d.Must(d.WaitActive(d.Ctx))
	}
	d.operate("service", "thaw", "login")
	d.Must(<-response)
}

// awaitCheckpoints waits until the standby has the checkpoints of so many connections.
func (w *world) awaitCheckpoints(want int) {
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
	d := newLoginDuo(t, "lan", rig.Service{Servers: []string{"s1", "s2"}, Extra: loginKeys})
	resting := d.logIn()
	d.restartPrimary(resting, func() error { return askName(resting) }) // so the new gateway recovers a leg that has joined
	busy := d.logIn()
	d.logIn() // checkpoints come in order, so this one shows that the first two are current
	d.awaitCheckpoints(3)

	d.Must(d.Gateway.Stop()) // the data plane goes on
	d.Must(askRedis(busy, "OK", "CLIENT", "SETNAME", "bob"))
	d.cause(rig.CutOff, d.Gateway.Host)
	d.Must(d.Gateway.Crash())
	d.followTakeover()

	d.awaitStatusOf(busy, "an obstacle", func(s status.Connection) bool { return strings.Contains(s.CannotJoin, "missed") })
	d.Must(askRedis(busy, "bob", "CLIENT", "GETNAME"))
	for range 2 {
		d.restartPrimary(resting, func() error { return askName(resting) })
	}
	d.checkNoPassword(d.Gateway)
}

// upgradeSession upgrades a gateway to another build while a connection goes on, so that the former ring buffer has taps
// that no daemon has read. The connection must still get a new leg.
func upgradeSession(t *testing.T, builds [2]string) {
	w := newWorld(t, lab.Options{})
	w.serve(lockedRedis)
	installed := filepath.Join(t.TempDir(), "sttcp")
	w.Must(os.Symlink(builds[0], installed))
	w.start(rig.Config{Program: installed, Services: []rig.Service{{Name: "login", Ports: "6379", Extra: loginKeys}}})
	c := w.logIn()
	w.Must(errors.Join(w.Gateway.Signal(unix.SIGUSR2), w.Gateway.Wait(w.Ctx)))
	w.Must(askRedis(c, "OK", "CLIENT", "SETNAME", "bob"))
	w.Must(errors.Join(os.Remove(installed), os.Symlink(builds[1], installed)))
	w.restart("s1 up, s2 up")
	w.restartPrimary(c, func() error { return askRedis(c, "bob", "CLIENT", "GETNAME") })
}
