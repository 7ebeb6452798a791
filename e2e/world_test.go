package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/lab"
	"sttcp/e2e/lab/labtest"
	"sttcp/e2e/rig"
	"sttcp/proxy/status"
)

// world is the environment of a scenario: a client behind a router, a gateway or a cluster, and two servers.
//
//	rc ---- router ---- g1, s1, s2
//	outside          lan
//
// Its methods end the test after an unexpected error.
type world struct {
	labtest.T
	rig.Scene
	servers map[string]*lab.Process // by host, for scenarios with one program per host

	lastStarted map[string]startServer // by host; the repair of a fault starts this server again
}

// client is the host of all clients.
const client = "rc"

// newWorld creates the hosts of the world, those of opt, and further standard hosts.
func newWorld(t *testing.T, opt lab.Options, more ...string) *world {
	t.Helper()
	// STTCP_LAB=no-offload,cubic (or one of them) changes the lab of all scenarios.
	for _, want := range strings.Split(os.Getenv("STTCP_LAB"), ",") {
		switch want {
		case "no-offload":
			opt.NoOffloads = true
		case "bbr", "cubic", "reno":
			opt.CongestionControl = want
		case "vlan":
			opt.Interfaces = "link add link card%[1]d name eth%[1]d type vlan id 5"
		case "bond":
			opt.Interfaces = "link add eth%[1]d type bond mode active-backup miimon 100\nlink set card%[1]d master eth%[1]d"
		}
	}
	opt.Hosts = append(opt.Hosts, lab.Standard(append(more, client, "router", "g1", "s1", "s2")...)...)
	return worldOf(t, opt)
}

// worldOf creates a world with only the hosts of opt.
func worldOf(t *testing.T, opt lab.Options) *world {
	t.Helper()
	limit := patience
	if labtest.Full() {
		limit = 20 * time.Minute
	}
	w := &world{T: labtest.Limit(t, limit), servers: map[string]*lab.Process{}, lastStarted: map[string]startServer{}}
	w.Scene = rig.Scene{Lab: labtest.New(t, opt), StartPrograms: w.startProgram}
	return w
}

// serve starts a server on both server hosts.
func (w *world) serve(start startServer) {
	w.Helper()
	w.serveOn("s1", start)
	w.serveOn("s2", start)
}

// startServer starts a server program.
type startServer func(context.Context, *lab.Host) (*lab.Process, error)

// testServer starts a server of package testsrv.
func testServer(port int) startServer {
	return func(ctx context.Context, h *lab.Host) (*lab.Process, error) { return rig.StartTestServer(ctx, h, port) }
}

// serveOn starts a server on a host. It replaces one that has ended.
func (w *world) serveOn(host string, start startServer) {
	w.Helper()
	w.lastStarted[host] = start
	w.Must(w.startProgram(w.Ctx, w.Lab.Host(host)))
}

func (w *world) startProgram(ctx context.Context, h *lab.Host) (err error) {
	w.servers[h.Name], err = w.lastStarted[h.Name](ctx, h)
	return err
}

// start starts the gateway, or all nodes of a cluster, and waits until all servers are up.
func (w *world) start(c rig.Config) {
	w.Helper()
	w.Must(w.Start(w.Ctx, c))
}

// reload gives the gateway another configuration, with `sttcp reload`.
func (w *world) reload(c rig.Config) {
	w.Helper()
	w.Must(w.Gateway.Configure(c))
	w.operate("reload")
}

// roles waits until the gateways are in sync, and returns them. The active one becomes w.Gateway.
func (w *world) roles() (active, standby *rig.Gateway) {
	w.Helper()
	w.Must(w.WaitActive(w.Ctx))
	return w.Gateway, w.Standby()
}

// restart restarts the gateway, and waits for the servers' states, such as "s1 stale, s2 up".
func (w *world) restart(states string) {
	w.Helper()
	w.Must(w.Gateway.Restart())
	w.waitStates(states)
}

// waitStates waits for the servers' states, such as "s1 stale, s2 up".
func (w *world) waitStates(want string) {
	w.Helper()
	w.Must(w.Gateway.WaitStates(w.Ctx, want))
}

// dial connects the client. The connection is closed when the test ends.
func (w *world) dial(to netip.Addr, port int) *rig.Conn {
	w.Helper()
	c, err := rig.Dial(w.Ctx, w.Lab.Host(client), netip.AddrPortFrom(to, uint16(port)))
	w.Must(err)
	w.Cleanup(func() { _ = c.Close() })
	w.Must(c.SetDeadline(time.Now().Add(patience)))
	return c
}

// longDialer gives the test the patience of several steps, and returns a function that dials clients which have it too.
func (w *world) longDialer(steps int) func(port int) *rig.Conn {
	limit := time.Duration(steps) * patience
	w.T = labtest.Limit(w.T.T, limit)
	return func(port int) *rig.Conn {
		c := w.dial(lab.VIP4, port)
		w.Must(c.SetDeadline(time.Now().Add(limit)))
		return c
	}
}

// service returns the status of a service.
func (w *world) service(name string) status.Service {
	w.Helper()
	st, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	for _, s := range st.Services {
		if s.Name == name {
			return s
		}
	}
	w.Fatalf("the gateway has no service %s", name)
	return status.Service{}
}

// checkLeft waits until the gateway has no connections.
func (w *world) checkLeft() {
	w.Helper()
	w.Must(w.Gateway.Until(w.Ctx, "an idle gateway", func(st admin.Status) error {
		for _, s := range st.Services {
			if s.Connections != 0 {
				return fmt.Errorf("service %s has %d connections", s.Name, s.Connections)
			}
		}
		return nil
	}))
}

// logged returns nil if a line of the gateway's log contains all parts.
func (w *world) logged(parts ...string) error {
	for line := range strings.Lines(w.Gateway.Log()) {
		if hasAll(line, parts) {
			return nil
		}
	}
	return fmt.Errorf("no line of the gateway's log has %q", parts)
}

func hasAll(line string, parts []string) bool {
	for _, p := range parts {
		if !strings.Contains(line, p) {
			return false
		}
	}
	return true
}

// checkNoErrors checks that the gateway's log has no errors, except for those that contain one of the words.
func (w *world) checkNoErrors(but ...string) {
	w.Helper()
	for line := range strings.Lines(w.Gateway.Log()) {
		expected := slices.ContainsFunc(but, func(words string) bool { return strings.Contains(line, words) })
		if strings.Contains(line, "level=ERROR") && !expected {
			w.Errorf("the gateway logged: %s", line)
		}
	}
}

// stop stops the gateway and checks that it ends cleanly.
func (w *world) stop() {
	w.Helper()
	w.Must(w.Gateway.Signal(unix.SIGTERM))
	w.ends()
}

// route adds a route through the gateway to hosts. The servers of a service with `source: client` need it to
// answer clients, and the router needs it for a routed address.
func (w *world) route(to string, hosts ...string) {
	w.Helper()
	g1 := w.Lab.Host("g1")
	via := g1.Addr4()
	if strings.Contains(to, ":") {
		via = g1.Addr6()
	}
	for _, name := range hosts {
		w.Must(w.Lab.Host(name).IP("route replace %s via %v", to, via))
	}
}

// clients4 and clients6 are the client's networks.
const clients4, clients6 = "10.8.0.0/24", "fd08::/64"

// vip returns the virtual IP of an address family.
func vip(ipv6 bool) netip.Addr {
	if ipv6 {
		return lab.VIP6
	}
	return lab.VIP4
}

// other returns the other server's host.
func other(host string) string {
	if host == "s1" {
		return "s2"
	}
	return "s1"
}

// stateful is the key of a stateful service.
const stateful = "stateful: true"

// cause begins a fault of a host, and returns its repair.
func (w *world) cause(fault rig.Fault, victim *lab.Host) (repair func()) {
	w.Helper()
	undo, err := fault.Begin(w.Ctx, &w.Scene, victim)
	w.Must(err)
	return func() {
		w.Helper()
		w.Must(undo())
	}
}
