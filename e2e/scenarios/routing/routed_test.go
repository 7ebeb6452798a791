package routing

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// routedVIP belongs to no network, as in configs/examples/routed.yaml.
var routedVIP = netip.MustParseAddr("10.6.0.100")

// routed is a cluster whose gateways share no network with each other, the servers or the client.
//
//	rc ---- router ---- s1, s2, w1
//	        |    |
//	        g1   g2
type routed struct {
	*world.World
	router  *lab.Host
	clients []*world.EchoConn
}

// newRouted starts the servers and the nodes. timing is cluster.timing, or "" for the default. keys are further keys of the
// virtual IP. The caller must provide its route.
func newRouted(t *testing.T, isStateful bool, timing, keys string) *routed {
	t.Helper()
	hosts := append(lab.Standard(world.ClientHost, "s1", "s2", "w1"),
		lab.Spec{Name: "router", Number: 254, Networks: []int{lab.LAN, lab.Outside, 1, 2}, Router: true},
		lab.Spec{Name: "g1", Number: 1, Networks: []int{1}, Router: true},
		lab.Spec{Name: "g2", Number: 2, Networks: []int{2}, Router: true})
	w := world.WithHosts(t, lab.Options{Hosts: hosts})
	r := &routed{World: w, router: w.Lab.Host("router")}
	r.Serve(world.TestServer(world.EchoPort))
	nodes, service := []string{"g1", "g2"}, rig.Service{Name: "echo", Ports: fmt.Sprint(world.EchoPort)}
	service.Extra = "lag: {hold: 2s}" // the servers lag on purpose, and a takeover keeps the backup only behind a closed gate
	if isStateful {
		nodes, service.Extra = append(nodes, "w1"), "stateful: true"
	}
	r.Must(r.Launch(rig.Config{Voters: nodes, Timing: timing, VIP: routedVIP, Services: []rig.Service{service}, Extra: "    " + keys}))
	return r
}

// routeTo points the router's route at a gateway.
func (r *routed) routeTo(g *rig.Gateway) {
	r.Helper()
	r.Must(r.router.IP("route replace %v via %v", routedVIP, g.Host.Addr4()))
}

// connect opens connections, and waits until the standby has them.
func (r *routed) connect(n int) {
	r.Helper()
	r.WaitStates("s1 up, s2 up")
	r.clients = r.DialEchoes(routedVIP, n)
	r.WaitReplicated(r.clients[n-1].Conn)
}

// count returns how often the gateways have logged a text.
func (r *routed) count(text string) (n int) {
	for _, g := range r.Gateways {
		n += strings.Count(g.Log(), text)
	}
	return n
}

// survive is like endure, but each connection must also have a working backup afterwards.
func (r *routed) survive(name string, to *rig.Gateway, moves int, event func()) {
	r.Helper()
	r.endure(name, to, moves, event)
	r.Until("working backups", func() error {
		list, err := to.Admin.Connections(r.Ctx, admin.ConnFilter{})
		working := slices.DeleteFunc(list.Connections, func(c status.Connection) bool { return !c.Protected })
		if err == nil && len(working) != len(r.clients) {
			err = fmt.Errorf("after the %s, %d of %d have one", name, len(working), len(r.clients))
		}
		return err
	})
}

// endure makes an event happen while a tenth of the clients talk. Afterwards each client must get responses through the gateway
// `to`, and the address must have moved so many times.
func (r *routed) endure(name string, to *rig.Gateway, moves int, event func()) {
	r.Helper()
	takeovers := r.count("virtual IP taken")
	talkers := r.clients[:len(r.clients)/10]
	for _, c := range talkers {
		c.ServersLag = true
	}
	longest := r.TalkDuring(talkers, func() {
		event()
		r.Gateway = to
		r.Must(to.Until(r.Ctx, "a takeover", world.IsActive(to.Host.Name)))
	})
	for _, c := range talkers {
		c.ServersLag = false
	}
	r.ForAll(len(r.clients), func(i int) error { return r.clients[i].Echo() })
	r.WaitStates("s1 up, s2 up")
	if n := r.count("virtual IP taken") - takeovers; n != moves {
		r.Fatalf("%s: the address has moved %d times, want %d", name, n, moves)
	}
	r.Logf("%s: longest stall %v", name, longest)
}

func (r *routed) switchOver() {
	r.Helper()
	r.Cause(rig.Switchover, r.Gateway.Host)
}

// die cuts the active gateway's machine off, and ends its programs. reboot starts the gateway anew on a clean host.
func (r *routed) die() (reboot func()) {
	r.Helper()
	g := r.Gateway
	repair, err := g.Host.Isolate()
	r.Must(errors.Join(err, g.Host.KillAll()))
	return func() {
		r.Helper()
		// Unmounting bpffs would leave the data plane attached, because FRR's mount namespaces have copies of that mount.
		_, err := g.Host.Run(r.Ctx, "sh", "-ec", fmt.Sprintf("tc qdisc replace dev eth0 clsact; tc filter del dev eth0 ingress; ip link del sttcp-out; "+
			"ip addr flush label '*:sttcp'; ip -6 addr flush to fd06::/64; rm -r %s; find %s -type f ! -name '*.debug' -delete",
			g.Host.File("run"), g.Host.File("bpf")))
		r.Must(errors.Join(err, repair(), g.Restart()))
	}
}

// visit opens a new connection, and closes it.
func (r *routed) visit() error {
	c, err := rig.Dial(r.Ctx, r.Lab.Host(world.ClientHost), netip.AddrPortFrom(routedVIP, world.EchoPort))
	if err != nil {
		return err
	}
	return c.Close()
}

func hasLateRoute(st admin.Status) error {
	if !slices.ContainsFunc(st.Findings, func(f status.Finding) bool { return f.Kind == status.RouteLate }) {
		return fmt.Errorf("the findings are %v", st.Findings)
	}
	return nil
}

// TestLateRoute lets the route follow late: for the client and one server after a while, and for the other server later still.
func TestLateRoute(t *testing.T) {
	t.Parallel()
	// The data plane needs two seconds to give up a silent server. Health checks and the election need less.
	const lateness = 2500 * time.Millisecond
	for _, c := range []struct {
		name, timing                         string
		isStateful, dies, reloads, isDefault bool
	}{
		{name: "switchover", isDefault: true},
		// The standby waits three leases for the next daemon. On a busy machine, a reload can outlast three default leases.
		{name: "reload after switchover", reloads: true, timing: world.LongLease},
		{name: "death", dies: true},
		{name: "stateful, switchover", isStateful: true},
		{name: "stateful, death", isStateful: true, dies: true, isDefault: true},
	} {
		if !c.isDefault && !labtest.Full() {
			continue
		}
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			r := newRouted(t, c.isStateful, c.timing, "")
			r.routeTo(r.Gateways[0])
			_, next := r.Roles()
			r.routeTo(r.Gateway)
			r.connect(100)
			changes := r.count("to=down") + r.count("to=stale")
			r.Must(r.router.IP("route add %v via %v table 7\nrule add from %v table 7", routedVIP, r.Gateway.Host.Addr4(), r.Lab.Host("s2").Addr4()))
			visited := make(chan error, 1)
			r.survive(c.name, next, 1, func() {
				if c.dies {
					r.die()
				} else {
					r.switchOver()
				}
				r.Must(next.Until(r.Ctx, "a late route", hasLateRoute))
				if !c.dies { // the former gateway must not send the SYN back to the router, which would report a loop
					go func() { visited <- r.visit() }()
				} else {
					close(visited)
				}
				if c.reloads {
					_, err := next.Command(r.Ctx, "reload")
					r.Must(err)
				}
				if labtest.Full() && !c.dies && !c.isStateful {
					time.Sleep(lateness)
				}
				r.routeTo(next)
				time.Sleep(lateness)
				r.Must(r.router.IP("route flush table 7"))
				r.Must(<-visited)
			})
			if r.count("to=down")+r.count("to=stale") != changes {
				t.Error("a server has been down or stale")
			}
			r.CheckNoErrors()
		})
	}
}

// TestRouteNeverFollows checks that the address goes to the gateway that has the route: after a switchover, and when the
// route moves by itself.
func TestRouteNeverFollows(t *testing.T) {
	t.Parallel()
	r := newRouted(t, false, "", "route_timeout: 1s")
	r.routeTo(r.Gateways[0])
	r.Must(r.Gateways[0].Until(r.Ctx, "a takeover", world.IsActive("g1")))
	_, next := r.Roles()
	r.connect(10)
	r.survive("switchover", r.Gateway, 2, func() {
		r.switchOver()
		r.Gateway = next
		r.Until("the end of the wait", func() error { return r.Logged("the route to the virtual IP has not followed") })
	})
	r.Must(r.WaitActive(r.Ctx))
	r.endure("loss of the route", r.Standby(), 1, func() { r.routeTo(next) })
}

// TestBGP lets FRR move the route, with the examples in configs/examples/frr. 1,000 connections survive a switchover and the death of the
// active machine. STTCP_FULL=1 repeats both, and then ends BGP on the active gateway.
func TestBGP(t *testing.T) {
	world.ParallelUnlessExhaustive(t)
	r := newRouted(t, false, "", "source_addresses: [10.6.1.0/31]")
	r.startFRR(r.router, "router.conf")
	for _, g := range r.Gateways {
		r.startFRR(g.Host, "gateway.conf")
	}
	r.awaitSessions(len(r.Gateways))
	r.Until("the first routes", func() error { return r.router.IP("route get %v\nroute get 10.6.1.0\nroute get 10.6.1.1", routedVIP) })
	r.Must(r.WaitActive(r.Ctx))
	r.connect(1000)
	for range world.Rounds() {
		r.Must(r.WaitActive(r.Ctx))
		r.survive("switchover", r.Standby(), 1, r.switchOver)
		dead, next := r.Roles()
		var reboot func()
		r.survive("death", next, 1, func() { reboot = r.die() })
		if labtest.Full() {
			reboot()
			r.startFRR(dead.Host, "gateway.conf")
			r.awaitSessions(len(r.Gateways))
		}
	}
	if labtest.Full() {
		r.Must(r.WaitActive(r.Ctx))
		r.endure("end of BGP", r.Standby(), 1, func() {
			_, err := rig.Vtysh(r.Ctx, r.Gateway.Host, "-c", "configure", "-c", "no router bgp")
			r.Must(err)
		})
	}
}

// startFRR starts FRR with examples. It replaces the addresses of g1 in a gateway's file by those of the host.
func (r *routed) startFRR(h *lab.Host, examples ...string) {
	r.Helper()
	var config string
	for _, example := range examples {
		content, err := os.ReadFile("../../../configs/examples/frr/" + example)
		r.Must(err)
		config += string(content)
	}
	if h != r.router {
		config = strings.NewReplacer("10.1.0.1\n", h.Addr4().String()+"\n",
			"10.1.0.254", lab.IPv4(h.Networks[0], r.router.Number).String(),
			"fd01::254", lab.IPv6(h.Networks[0], r.router.Number).String()).Replace(config)
	}
	r.Must(rig.StartFRR(r.Ctx, h, config))
}

// awaitSessions waits until the router has so many BGP sessions, each with BFD.
func (r *routed) awaitSessions(n int) {
	r.Helper()
	r.Until("BGP and BFD", func() error {
		time.Sleep(200 * time.Millisecond) // vtysh is expensive
		out, err := rig.Vtysh(r.Ctx, r.router, "-c", "show bgp neighbors")
		if strings.Count(out, "BGP state = Established") != n || strings.Count(out, "Status: Up") != n {
			return errors.Join(err, fmt.Errorf("the router's neighbours: %s", out))
		}
		return nil
	})
}
