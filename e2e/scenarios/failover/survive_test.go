package failover

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// dims are the dimensions of the scenarios: the client's load, the fault, the failing server, and the
// service's configuration.
var dims = [...][]string{
	{"keepalive", "download", "redis"},
	{"kill", "link"},
	{"primary", "backup"},
	{"ipv4", "ipv6"},
	{"source-vip", "source-client"},
	{"vip", "routed"},
	{"stateful", "stateless"},
	{"offload", "no-offload"},
	{"bbr", "cubic"},
}

// scenarios combines every pair of values of different dimensions, and every load with every fault of each
// server: see TestScenariosCoverPairs.
var scenarios = []string{
	"keepalive  kill  primary  ipv6  source-client  routed  stateless  offload     bbr  ",
	"keepalive  kill  backup   ipv4  source-vip     vip     stateful   offload     cubic",
	"keepalive  link  primary  ipv4  source-client  vip     stateless  no-offload  cubic",
	"keepalive  link  backup   ipv6  source-vip     routed  stateful   no-offload  cubic",
	"download   kill  primary  ipv6  source-vip     vip     stateful   no-offload  bbr  ",
	"download   kill  backup   ipv4  source-client  vip     stateless  offload     cubic",
	"download   link  primary  ipv4  source-vip     routed  stateful   offload     bbr  ",
	"download   link  backup   ipv6  source-client  routed  stateless  no-offload  bbr  ",
	"redis      kill  primary  ipv6  source-client  routed  stateful   no-offload  cubic",
	"redis      kill  backup   ipv4  source-vip     routed  stateless  no-offload  bbr  ",
	"redis      link  primary  ipv6  source-vip     vip     stateless  offload     cubic",
	"redis      link  backup   ipv4  source-client  vip     stateful   offload     bbr  ",
}

// more contains further faults of servers and of the network, with one scenario each.
var more = []string{
	"keepalive  hang    primary  ipv4  source-vip     vip     stateful   offload  bbr  ",
	"download   silent  primary  ipv6  source-client  vip     stateless  offload  bbr  ",
	"download   kill    primary  ipv4  source-client  routed  stateful   offload  bbr  lossy",
	"redis      link    primary  ipv4  source-vip     routed  stateless  offload  bbr  lossy",
	"download   kill    primary  ipv4  source-vip     vip     stateless  offload  cubic  far-client",
	"redis      kill    primary  ipv4  source-vip     vip     stateful   offload  bbr  far-backup",
	"upload     kill    primary  ipv6  source-client  routed  stateful   offload  bbr  ",
	"upload     link    backup   ipv4  source-vip     vip     stateless  offload  cubic",
}

// product returns all combinations of all dimensions except the last two, whose values alternate.
func product() (list []world.Setting) {
	list = []world.Setting{nil}
	for _, values := range dims[:len(dims)-2] {
		var longer []world.Setting
		for _, s := range list {
			for _, v := range values {
				longer = append(longer, append(slices.Clone(s), v))
			}
		}
		list = longer
	}
	offload, cc := dims[len(dims)-2], dims[len(dims)-1]
	for i := range list {
		list[i] = append(list[i], offload[(i+i/4)%2], cc[(i/2+i/8)%2])
	}
	return list
}

func TestScenariosCoverPairs(t *testing.T) {
	seen := map[string]bool{}
	for _, s := range world.Settings(scenarios) {
		if len(s) != len(dims) {
			t.Fatalf("%v: %d values, want %d", s, len(s), len(dims))
		}
		seen[strings.Join(s[:3], " ")] = true
		for i, a := range s {
			if !slices.Contains(dims[i], a) {
				t.Errorf("%v: %q is none of %q", s, a, dims[i])
			}
			for _, b := range s {
				seen[a+" "+b] = true
			}
		}
	}
	for _, want := range wantedTogether() {
		if !seen[want] {
			t.Errorf("no scenario has %s", want)
		}
	}
}

// wantedTogether returns all pairs of values of different dimensions, and all combinations of the first
// three.
func wantedTogether() (list []string) {
	for i, first := range dims {
		for _, second := range dims[i+1:] {
			for _, a := range first {
				for _, b := range second {
					list = append(list, a+" "+b)
				}
			}
		}
	}
	for _, s := range product() {
		list = append(list, strings.Join(s[:3], " "))
	}
	return list
}

// load is a kind of client with its server.
type load interface {
	// Serve starts the server's program on a host.
	Serve(context.Context, *lab.Host) (*lab.Process, error)
	// Port is the server's port, extra contains further keys of the service.
	Port() int
	Extra() string
	// Strike is the progress at which the fault happens, for a share of the transfer from 0 to 1.
	Strike(share float64) int64
	// Talk runs the client. It checks all data and records its progress.
	Talk(c *rig.Conn, p *rig.Progress) error
	// Check is called at the end for the remaining server.
	Check(w *world.World, survivor string) error
}

func loadOf(s world.Setting) load {
	switch s[0] {
	case "keepalive":
		return &keepAlive{sees: func(c *rig.Conn) netip.Addr { return seenAddress(c, s) }}
	case "download":
		return &download{size: 40 << 20, rate: "10m"}
	case "upload":
		return upload{}
	}
	return &world.Pipeline{}
}

// TestSurvive is the main test: a connection continues without an error when one of its two servers fails.
func TestSurvive(t *testing.T) {
	t.Parallel()
	r := labtest.Rand(t)
	list := world.Settings(scenarios)
	if labtest.Exhaustive() {
		list = product()
	}
	for _, s := range append(list, world.Settings(more)...) {
		share := r.Float64()
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			survive(t, s, share)
		})
	}
}

func survive(t *testing.T, s world.Setting, share float64) {
	w := world.New(t, optionsOf(s))
	ld := loadOf(s)
	w.Serve(ld.Serve)
	addRoutes(w, s)
	if s.Has("far-client") {
		w.Must(w.Lab.Host(world.ClientHost).SetPath(lab.Path{Delay: 20 * time.Millisecond}))
	}
	if s.Has("far-backup") {
		w.Must(w.Lab.Host("s2").SetPath(lab.Path{Delay: 5 * time.Millisecond}))
	}
	w.MustStart(rig.Config{Services: []rig.Service{serviceOf(w, ld, s)}})
	if s.Has("lossy") {
		w.Must(w.Lab.Host(world.ClientHost).SetPath(lab.Path{Loss: 1}))
	}
	wire := labtest.Capture(t, w.Lab.Host(world.ClientHost))

	talk := rig.Talk(w.Dial(addressOf(w, s), ld.Port()), ld.Talk)
	primary, err := w.Gateway.Primary(w.Ctx, "svc")
	w.Must(err)
	victim, survivor := rolesOf(primary, s)
	w.Must(talk.Reach(w.Ctx, ld.Strike(share)))
	struck := time.Now()
	w.Cause(faults[s[1]], w.Lab.Host(victim))
	if !talk.Running() {
		t.Fatalf("the client was done before the fault: %v", talk.Err())
	}
	w.Until("the loss of a server", func() error { return unprotected(w) })
	if err := talk.End(w.Ctx); err != nil {
		t.Fatalf("the client: %v; the gateway: %s", err, w.Gateway.Log())
	}
	t.Logf("%s of %s: stall %v", s[1], s[2], talk.Stall(struck).Round(time.Millisecond))

	checkWire(w, wire, talk.Conn, s.Has("no-offload"))
	checkStatus(w, victim, s)
	w.Must(ld.Check(w, survivor))
	w.WaitNoConnections()
	w.CheckNoErrors()
	w.StopGateway()
}

func optionsOf(s world.Setting) lab.Options {
	return lab.Options{NoOffloads: s.Has("no-offload"), CongestionControl: s[8]}
}

// serviceOf returns the configuration of the service.
func serviceOf(w *world.World, ld load, s world.Setting) rig.Service {
	svc := rig.Service{Name: "svc", Ports: fmt.Sprint(ld.Port()), IPv6: s.IPv6()}
	svc.Extra = fmt.Sprintf("stateful: %v\n", s.Has("stateful")) + ld.Extra()
	if s.Has("source-client") {
		svc.Extra += "\nsource: client"
	}
	if s.Has("routed") {
		svc.Extra += fmt.Sprintf("\nlisten: %q", addressOf(w, s))
	}
	return svc
}

// seenAddress returns the client's address as the servers see it.
func seenAddress(c *rig.Conn, s world.Setting) netip.Addr {
	if s.Has("source-client") {
		return world.LocalAddress(c)
	}
	return world.VIP(s.IPv6())
}

// addressOf returns the address to which clients connect: the virtual IP, or the routed address of a server.
func addressOf(w *world.World, s world.Setting) netip.Addr {
	s1 := w.Lab.Host("s1")
	switch {
	case !s.Has("routed"):
		return world.VIP(s.IPv6())
	case s.IPv6():
		return s1.Addr6()
	}
	return s1.Addr4()
}

// addRoutes adds the routes that lead packets through the gateway.
func addRoutes(w *world.World, s world.Setting) {
	w.Helper()
	if s.Has("routed") {
		w.Route(addressOf(w, s).String(), "router")
	}
	if s.Has("source-client") {
		w.Route(world.Clients4, "s1", "s2")
		w.Route(world.Clients6, "s1", "s2")
	}
}

// rolesOf returns the failing server and the remaining one.
func rolesOf(primary string, s world.Setting) (victim, survivor string) {
	if s.Has("primary") {
		return primary, rig.OtherServer(primary)
	}
	return rig.OtherServer(primary), primary
}

// faults has the faults by their words in a setting.
var faults = map[string]rig.Fault{"kill": rig.Killed, "hang": rig.Paused, "link": rig.Unplugged, "silent": rig.CutOff}

// unprotected returns nil if the only connection has lost a leg.
func unprotected(w *world.World) error {
	if n := w.Service("svc").ProtectedConnections; n != 0 {
		return errors.New("it has both servers")
	}
	return nil
}

// checkStatus checks the state of the failed server.
func checkStatus(w *world.World, victim string, s world.Setting) {
	w.Helper()
	dead := "stale"
	if s.Has("stateless") {
		dead = "down"
	}
	w.WaitStates(strings.Replace("s1 up, s2 up", victim+" up", victim+" "+dead, 1))
}

// checkWire checks the packets of the client's only connection: one SYN, no RST, a FIN in both directions,
// and correct checksums if the interfaces do not compute them.
func checkWire(w *world.World, wire *labtest.Captured, c *rig.Conn, checksums bool) {
	w.Helper()
	local := c.LocalAddr().(*net.TCPAddr).AddrPort()
	fins := map[netip.AddrPort]bool{}
	for _, s := range w.Segments(wire) {
		fins[s.Src] = fins[s.Src] || s.FIN
		if s.SYN && s.Src.Addr() == local.Addr() && s.Src != local {
			w.Errorf("another connection: %+v", s)
		}
		if s.RST && s.Dst == local {
			w.Errorf("a reset to the client: %+v", s)
		}
		if checksums && s.BadChecksum {
			w.Errorf("a bad checksum: %+v", s)
		}
	}
	if !fins[local] || len(fins) < 2 || !fins[c.RemoteAddr().(*net.TCPAddr).AddrPort()] {
		w.Errorf("FINs from %v", fins)
	}
}
