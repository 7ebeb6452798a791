package age

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// The services whose connections are promised to survive each kind of event.
var (
	outliveTheirServer  = []string{"two-legs", "stateful", "resume", "http", "redis", "tls", "ftp", "ssh"}
	outliveTheirGateway = []string{"one-leg", "two-legs", "stateful", "resume", "http", "redis"}
	outliveBothServers  = []string{"resume", "http", "redis", "tls", "ftp"}
	everyService        = append(slices.Clone(outliveTheirServer), "one-leg")
)

// event is something that open connections are promised to survive.
type event struct {
	name     string
	isShort  bool // the short form has it too
	services []string
	nodes    []string // of the cluster; nil: there is a single gateway
	happen   func(*ageWorld)
}

var events = []event{
	{"gateway powered off", true, outliveTheirGateway, cluster, moveGateway(rig.PoweredOff)},
	{"switchover", true, outliveTheirGateway, cluster, moveGateway(rig.Switchover)},
	{"primary killed", true, outliveTheirServer, nil, failServer(rig.Killed, "s1")},
	{"primary cut off", false, outliveTheirServer, nil, failServer(rig.CutOff, "s1")},
	{"primary paused", false, outliveTheirServer, nil, failServer(rig.Paused, "s1")},
	{"backup cut off", false, everyService, nil, failServer(rig.CutOff, "s2")},
	{"daemon killed", false, everyService, nil, restartDaemon},
	{"reloaded", true, everyService, nil, reload},
	{"rolling restart", false, outliveBothServers, nil, restartServersInTurn},
}

// TestOldConnections lets each event meet connections of all ages, idle and busy, of each service that is promised to survive it.
func TestOldConnections(t *testing.T) {
	t.Parallel()
	for _, e := range events {
		if !e.isShort && !labtest.Full() {
			continue
		}
		t.Run(e.name, func(t *testing.T) {
			t.Parallel()
			w := newAgeWorld(t, e.services, e.nodes...)
			w.MustStart(w.config(e.nodes...))
			w.connectOld()
			w.waitProtected()
			e.happen(w)
			w.allGoOn()
		})
	}
}

// TestUpgradeOfOldConnections converts the connections to another layout, with times that lie before the machine's boot.
func TestUpgradeOfOldConnections(t *testing.T) {
	if !labtest.Full() {
		t.Skip("it builds another gateway; set STTCP_FULL=1")
	}
	labtest.NeedRoot(t)
	builds := world.UpgradeBuilds(t)

	w := newAgeWorld(t, everyService)
	config := w.config()
	config.Program = filepath.Join(t.TempDir(), "sttcp")
	w.Must(os.Symlink(builds[0], config.Program))
	w.MustStart(config)
	w.connectOld()
	w.Upgrade(config.Program, builds[1])
	w.waitProtected()
	w.allGoOn()
	w.wantAge(w.clients[0], ages[0])
}

// failServer returns an event in which a server fails for good. s1 is the primary of all connections.
func failServer(fault rig.Fault, host string) func(*ageWorld) {
	return func(w *ageWorld) {
		for _, c := range w.clients {
			if conn, err := w.Connection(c.Conn); err != nil || conn.Primary != "s1" {
				w.Fatalf("%s has the primary %q (%v), want s1", c.name, conn.Primary, err)
			}
		}
		w.Cause(fault, w.Lab.Host(host))
	}
}

// moveGateway returns an event after which the standby serves the connections, and protects them as before.
func moveGateway(fault rig.Fault) func(*ageWorld) {
	return func(w *ageWorld) {
		active, _ := w.Roles()
		w.Cause(fault, active.Host)
		w.FollowTakeover()
		w.allGoOn()
		w.waitProtected()
	}
}

// restartDaemon kills the daemon, and starts it again as systemd would.
func restartDaemon(w *ageWorld) {
	restart := w.Cause(rig.DaemonKilled, w.Gateway.Host)
	restart()
	w.Must(w.WaitUp(w.Ctx))
	w.allGoOn()
	w.waitProtected()
}

func reload(w *ageWorld) {
	w.Cause(rig.Reloaded, w.Gateway.Host)
	w.waitProtected()
}

// restartServersInTurn kills each server, and brings it back. The idle connections get their new legs while they are idle.
func restartServersInTurn(w *ageWorld) {
	for _, host := range []string{"s1", "s2"} {
		restart := w.Cause(rig.Killed, w.Lab.Host(host))
		w.allGoOn() // without a request, the gateway could take a quick restart for an intended close
		w.WaitUnhealthy(host)
		restart()
		w.Must(w.WaitUp(w.Ctx))
		w.waitProtected()
	}
}
