package e2e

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

	"github.com/gopacket/gopacket/layers"

	"sttcp/e2e/lab"
	"sttcp/e2e/lab/labtest"
	"sttcp/e2e/rig"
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

// setting contains one value of each dimension.
type setting []string

func (s setting) has(value string) bool { return slices.Contains(s, value) }

// String returns the name of the scenario's test.
func (s setting) String() string { return strings.Join(s, "_") }

func settings(lines []string) (list []setting) {
	for _, line := range lines {
		list = append(list, strings.Fields(line))
	}
	return list
}

// product returns all combinations of all dimensions except the last two, whose values alternate.
func product() (list []setting) {
	list = []setting{nil}
	for _, values := range dims[:len(dims)-2] {
		var longer []setting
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
	for _, s := range settings(scenarios) {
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
	// serve starts the server's program on a host.
	serve(context.Context, *lab.Host) (*lab.Process, error)
	// port is the server's port, extra contains further keys of the service.
	port() int
	extra() string
	// strike is the progress at which the fault happens, for a share of the transfer from 0 to 1.
	strike(share float64) int64
	// talk runs the client. It checks all data and records its progress.
	talk(c *rig.Conn, p *rig.Progress) error
	// check is called at the end for the remaining server.
	check(w *world, survivor string) error
}

func loadOf(s setting) load {
	switch s[0] {
	case "keepalive":
		return &keepAlive{sees: func(c *rig.Conn) netip.Addr { return seenAddress(c, s) }}
	case "download":
		return &download{size: 40 << 20, rate: "10m"}
	case "upload":
		return upload{}
	}
	return &pipeline{}
}

// TestSurvive is the main test: a connection continues without an error when one of its two servers fails.
func TestSurvive(t *testing.T) {
	t.Parallel()
	r := labtest.Rand(t)
	list := settings(scenarios)
	if labtest.Full() {
		list = product()
	}
	for _, s := range append(list, settings(more)...) {
		share := r.Float64()
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			survive(t, s, share)
		})
	}
}

func survive(t *testing.T, s setting, share float64) {
	w := newWorld(t, optionsOf(s))
	ld := loadOf(s)
	w.serve(ld.serve)
	addRoutes(w, s)
	if s.has("far-client") {
		w.Must(w.Lab.Host(client).Delay(20 * time.Millisecond))
	}
	if s.has("far-backup") {
		w.Must(w.Lab.Host("s2").Delay(5 * time.Millisecond))
	}
	w.start(rig.Config{Services: []rig.Service{serviceOf(w, ld, s)}})
	if s.has("lossy") {
		w.Must(w.Lab.Host(client).DropRandom(1))
	}
	wire := labtest.Capture(t, w.Lab.Host(client))

	talk := rig.Talk(w.dial(addressOf(w, s), ld.port()), ld.talk)
	primary, err := w.Gateway.Primary(w.Ctx, "svc")
	w.Must(err)
	victim, survivor := rolesOf(primary, s)
	w.Must(talk.Reach(w.Ctx, ld.strike(share)))
	struck := time.Now()
	w.cause(faults[s[1]], w.Lab.Host(victim))
	if !talk.Running() {
		t.Fatalf("the client was done before the fault: %v", talk.Err())
	}
	w.Until("the loss of a server", w.unprotected)
	if err := talk.End(w.Ctx); err != nil {
		t.Fatalf("the client: %v; the gateway: %s", err, w.Gateway.Log())
	}
	t.Logf("%s of %s: stall %v", s[1], s[2], talk.Stall(struck).Round(time.Millisecond))

	w.checkWire(wire, talk.Conn, s.has("no-offload"))
	checkStatus(w, victim, s)
	w.Must(ld.check(w, survivor))
	w.checkLeft()
	w.checkNoErrors()
	w.stop()
}

func (s setting) ipv6() bool { return s.has("ipv6") }

func optionsOf(s setting) lab.Options {
	return lab.Options{NoOffloads: s.has("no-offload"), CongestionControl: s[8]}
}

// serviceOf returns the configuration of the service.
func serviceOf(w *world, ld load, s setting) rig.Service {
	svc := rig.Service{Name: "svc", Ports: fmt.Sprint(ld.port()), IPv6: s.ipv6()}
	svc.Extra = fmt.Sprintf("stateful: %v\n", s.has("stateful")) + ld.extra()
	if s.has("source-client") {
		svc.Extra += "\nsource: client"
	}
	if s.has("routed") {
		svc.Extra += fmt.Sprintf("\nlisten: %q", addressOf(w, s))
	}
	return svc
}

// seenAddress returns the client's address as the servers see it.
func seenAddress(c *rig.Conn, s setting) netip.Addr {
	if s.has("source-client") {
		return localAddress(c)
	}
	return vip(s.ipv6())
}

// addressOf returns the address to which clients connect: the virtual IP, or the routed address of a server.
func addressOf(w *world, s setting) netip.Addr {
	s1 := w.Lab.Host("s1")
	switch {
	case !s.has("routed"):
		return vip(s.ipv6())
	case s.ipv6():
		return s1.Addr6()
	}
	return s1.Addr4()
}

// addRoutes adds the routes that lead packets through the gateway.
func addRoutes(w *world, s setting) {
	w.Helper()
	if s.has("routed") {
		w.route(addressOf(w, s).String(), "router")
	}
	if s.has("source-client") {
		w.route(clients4, "s1", "s2")
		w.route(clients6, "s1", "s2")
	}
}

// rolesOf returns the failing server and the remaining one.
func rolesOf(primary string, s setting) (victim, survivor string) {
	if s.has("primary") {
		return primary, other(primary)
	}
	return other(primary), primary
}

// faults has the faults by their words in a setting.
var faults = map[string]rig.Fault{"kill": rig.Killed, "hang": rig.Paused, "link": rig.Unplugged, "silent": rig.CutOff}

// unprotected returns nil if the only connection has lost a leg.
func (w *world) unprotected() error {
	if n := w.service("svc").ProtectedConnections; n != 0 {
		return errors.New("it has both servers")
	}
	return nil
}

// checkStatus checks the state of the failed server.
func checkStatus(w *world, victim string, s setting) {
	w.Helper()
	dead := "stale"
	if s.has("stateless") {
		dead = "down"
	}
	w.waitStates(strings.Replace("s1 up, s2 up", victim+" up", victim+" "+dead, 1))
}

// checkWire checks the packets of the client's only connection: one SYN, no RST, a FIN in both directions,
// and correct checksums if the interfaces do not compute them.
func (w *world) checkWire(wire *labtest.Captured, c *rig.Conn, checksums bool) {
	w.Helper()
	local := c.LocalAddr().(*net.TCPAddr).AddrPort()
	fins := map[netip.AddrPort]bool{}
	for _, s := range w.segments(wire) {
		fins[s.src] = fins[s.src] || s.FIN
		if s.SYN && s.src.Addr() == local.Addr() && s.src != local {
			w.Errorf("another connection: %+v", s)
		}
		if s.RST && s.dst == local {
			w.Errorf("a reset to the client: %+v", s)
		}
		if checksums && s.badChecksum {
			w.Errorf("a bad checksum: %+v", s)
		}
	}
	if !fins[local] || len(fins) < 2 || !fins[c.RemoteAddr().(*net.TCPAddr).AddrPort()] {
		w.Errorf("FINs from %v", fins)
	}
}

// segment is a captured TCP segment.
type segment struct {
	*layers.TCP
	src, dst    netip.AddrPort
	length      int  // of the payload, of which a capture has only the beginning
	badChecksum bool // false if the packet was truncated
}

// segments returns the TCP segments of a capture.
func (w *world) segments(wire *labtest.Captured) (list []segment) {
	w.Helper()
	packets := wire.Packets()
	for _, p := range packets {
		tcp, ok := p.TransportLayer().(*layers.TCP)
		if !ok {
			continue
		}
		flow := p.NetworkLayer().NetworkFlow()
		src, _ := netip.AddrFromSlice(flow.Src().Raw())
		dst, _ := netip.AddrFromSlice(flow.Dst().Raw())
		s := segment{TCP: tcp, src: netip.AddrPortFrom(src, uint16(tcp.SrcPort)), dst: netip.AddrPortFrom(dst, uint16(tcp.DstPort))}
		info := p.Metadata().CaptureInfo
		s.length = len(tcp.Payload) + info.Length - info.CaptureLength
		if info.CaptureLength == info.Length {
			err := tcp.SetNetworkLayerForChecksum(p.NetworkLayer())
			failed, result := tcp.VerifyChecksum()
			s.badChecksum = err != nil || failed != nil || !result.Valid
		}
		list = append(list, s)
	}
	return list
}
