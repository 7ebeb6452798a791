// Package world has what the scenarios in e2e/scenarios share: a small network with a gateway and two servers, clients of
// several protocols, and the questions that a test asks the gateway. Package lab creates the hosts, and package rig starts
// the programs. Unlike their functions, the methods of World end the test after an error.
//
// STTCP_SLOW=N gives programs and clients N times as long, for a slow machine. STTCP_LAB changes the hosts: see New.
package world

import (
	"context"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
)

// World is the environment of a scenario: a client behind a router, a gateway or a cluster, and two servers.
//
//	rc ---- router ---- g1, s1, s2
//	outside          lan
//
// Its methods end the test after an unexpected error.
type World struct {
	labtest.T
	rig.Scene
	Servers map[string]*lab.Process // by host, for scenarios with one program per host

	lastStarted map[string]StartServer // by host; the repair of a fault starts this server again
}

// ClientHost is the host of all clients.
const ClientHost = "rc"

// New creates the hosts of the world, those of opt, and further standard hosts.
func New(t *testing.T, opt lab.Options, more ...string) *World {
	t.Helper()
	// STTCP_LAB=no-offload,cubic (or one of them) changes the lab of all scenarios.
	for want := range strings.SplitSeq(os.Getenv("STTCP_LAB"), ",") {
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
	opt.Hosts = append(opt.Hosts, lab.Standard(append(more, ClientHost, "router", "g1", "s1", "s2")...)...)
	return WithHosts(t, opt)
}

// WithHosts creates a world with only the hosts of opt.
func WithHosts(t *testing.T, opt lab.Options) *World {
	t.Helper()
	limit := labtest.Size(Patience, 5*Patience, 20*time.Minute)
	w := &World{T: labtest.Limit(t, limit), Servers: map[string]*lab.Process{}, lastStarted: map[string]StartServer{}}
	w.Scene = rig.Scene{Lab: labtest.New(t, opt), StartPrograms: w.startProgram}
	return w
}

// Serve starts a server on both server hosts.
func (w *World) Serve(start StartServer) {
	w.Helper()
	w.ServeOn("s1", start)
	w.ServeOn("s2", start)
}

// StartServer starts a server program.
type StartServer func(context.Context, *lab.Host) (*lab.Process, error)

// TestServer starts a server of package testsrv.
func TestServer(port int) StartServer {
	return func(ctx context.Context, h *lab.Host) (*lab.Process, error) { return rig.StartTestServer(ctx, h, port) }
}

// ServeOn starts a server on a host. It replaces one that has ended.
func (w *World) ServeOn(host string, start StartServer) {
	w.Helper()
	w.lastStarted[host] = start
	w.Must(w.startProgram(w.Ctx, w.Lab.Host(host)))
}

func (w *World) startProgram(ctx context.Context, h *lab.Host) (err error) {
	w.Servers[h.Name], err = w.lastStarted[h.Name](ctx, h)
	return err
}

// MustStart starts the gateway, or all nodes of a cluster, and waits until all servers are up.
func (w *World) MustStart(c rig.Config) {
	w.Helper()
	w.Must(w.Start(w.Ctx, c))
}

// Route adds a route through the gateway to hosts. The servers of a service with `source: client` need it to
// answer clients, and the router needs it for a routed address.
func (w *World) Route(to string, hosts ...string) {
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

// Clients4 and Clients6 are the client's networks.
const Clients4, Clients6 = "10.8.0.0/24", "fd08::/64"

// VIP returns the virtual IP of an address family.
func VIP(ipv6 bool) netip.Addr {
	if ipv6 {
		return lab.VIP6
	}
	return lab.VIP4
}

// Stateful is the key of a stateful service.
const Stateful = "stateful: true"

// Slow is the factor by which this machine is slower than usual.
var Slow = func() time.Duration {
	n, _ := strconv.Atoi(os.Getenv("STTCP_SLOW"))
	return time.Duration(max(n, 1))
}()

// Patience limits one scenario, or one client of a long one. It only ends tests that hang.
var Patience = 90 * time.Second * Slow

// ParallelUnlessExhaustive lets a test run at the same time as others. Its exhaustive form has so many clients that
// it runs alone.
func ParallelUnlessExhaustive(t *testing.T) {
	if !labtest.Exhaustive() {
		t.Parallel()
	}
}

// Main is the TestMain of each folder of scenarios.
func Main(m *testing.M) {
	rig.ServeIfAsked()
	m.Run()
}
