package e2e

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
	"sttcp/proxy/status"
)

const (
	echoPort = 9000
	// shortStall is the longest wait for an answer when a gateway hands over, or when its process dies.
	shortStall = 300 * time.Millisecond
	// longStall is the longest wait when a gateway becomes silent: one second until this is detected, and the
	// client's next retransmission.
	longStall = 4 * time.Second
)

// event is something that happens to the active gateway.
type event struct {
	name  string
	stall time.Duration
	moves bool // another gateway takes over
	// act makes the event happen, and returns a function that undoes it.
	act      func(*duo) (undo func() error, err error)
	stateful bool // the service is stateful, and there is a witness
}

var events = []event{
	{"killed", shortStall, false, (*duo).kill, false},
	{"upgraded", shortStall, false, (*duo).upgrade, false},
	{"cut off", longStall, true, (*duo).isolate, false},
	{"stopped", shortStall, true, (*duo).shutdown, false},
	{"switchover", shortStall, true, (*duo).switchover, false},
	{"does not reach a server", longStall, true, (*duo).blockServer, false},
	{"does not reach the router", 2 * longStall, true, (*duo).blockRouter, false},
	{"server cut off", longStall, false, (*duo).isolateServer, false},
	{"cut off with the primary server", 2 * longStall, true, (*duo).isolateBoth, false},
	{"stateful, killed", longStall, true, (*duo).kill, true},            // the process is not restarted, so the other gateway takes over
	{"stateful, upgraded", 3 * shortStall, false, (*duo).upgrade, true}, // the votes are written to disk
	{"stateful, cut off", longStall, true, (*duo).isolate, true},
	{"stateful, does not reach a server", longStall, true, (*duo).blockServer, true},
	{"stateful, switchover", 3 * shortStall, true, (*duo).switchover, true}, // slower, because the voters write to disk
}

// TestTakeover makes an event happen while clients communicate. All answers must be correct and in time.
func TestTakeover(t *testing.T) {
	parallelUnlessFull(t)
	clients, runs := 100, 1
	if full() {
		clients, runs = 1000, 20
	}
	for _, e := range events {
		if !full() { // allow longer stalls, because other tests run at the same time
			e.stall = 2 * longStall
		}
		t.Run(e.name, func(t *testing.T) {
			parallelUnlessFull(t)
			d := newDuo(t, e.stateful)
			for range runs {
				d.survive(e, clients)
			}
		})
	}
}

// TestIsolatedGateway checks that a gateway that was isolated releases the virtual IP, if a successor has the
// address but its process has failed. Without a successor, the gateway continues its connections.
func TestIsolatedGateway(t *testing.T) {
	t.Parallel()
	d := newDuo(t, false)
	first, err := rig.Active(d.ctx, d.gateways)
	d.no(err)
	second := d.gateways[1-slices.Index(d.gateways, first)]
	c := d.dial(lab.VIP4, echoPort)
	for range 1000 {
		d.no(c.Ask("say one", "one"))
	}
	d.waitReplicated(first, c)
	isolate := func(g *rig.Gateway) (repair func() error) {
		t.Helper()
		repair, err := g.Host.Isolate()
		d.no(err)
		d.gw = g
		d.until("isolation", func() error { return d.logged("eligibility changed", "to=impaired") })
		return repair
	}
	released := func() error { return d.logged("virtual IP released") }

	repair := isolate(first)
	d.no(second.Until(d.ctx, "a takeover", isActive(second.Host.Name)))
	d.no(second.Crash())
	d.no(repair())
	d.until("a release", released)
	d.no(c.Ask("say hello", "hello"))
	d.no(second.Restart())
	active, err := rig.Active(d.ctx, d.gateways)
	if d.no(err); active != second {
		t.Fatalf("%s is active", active.Host.Name)
	}

	d.no(errors.Join(first.Signal(unix.SIGTERM), first.Wait(d.ctx)))
	d.no(isolate(second)())
	d.until("a release", released)
	d.no(c.Ask("say hello", "hello"))
	d.no(second.Until(d.ctx, "a takeover", isActive(second.Host.Name)))
}

// TestOutdatedNeighbourEntry checks that a standby finds the host of an active gateway whose process has failed,
// whatever its own neighbour entry for the virtual IP says. A gateway that was isolated has missed the announcements.
func TestOutdatedNeighbourEntry(t *testing.T) {
	t.Parallel()
	for name, entry := range map[string]string{
		"former gateway":     "lladdr 02:00:00:00:00:99 nud reachable",
		"unanswered request": "nud incomplete",
	} {
		t.Run(name, func(t *testing.T) {
			d := newDuo(t, false)
			active, err := rig.Active(d.ctx, d.gateways)
			d.no(err)
			d.gw = d.gateways[1-slices.Index(d.gateways, active)]
			mac, logStart := d.mac(active), len(d.gw.Log())
			hasTakenOver := func() bool { return strings.Contains(d.gw.Log()[logStart:], "virtual IP taken") }

			d.no(errors.Join(d.gw.Stop(), active.Crash())) // the standby must not check before it has the entry
			d.no(errors.Join(d.gw.Host.IP("neigh replace %v dev eth0 %s", lab.VIP4, entry), d.gw.Cont()))
			d.until("the standby's check", func() error {
				now, err := d.gw.Host.Run(d.ctx, "ip", "neigh", "show", lab.VIP4.String())
				if err == nil && !strings.Contains(now, mac) && !hasTakenOver() {
					err = fmt.Errorf("its entry is %q", now)
				}
				return err
			})
			if hasTakenOver() {
				t.Error("the standby has taken over an address that another host serves")
			}
		})
	}
}

// TestThereAndBack checks that a gateway that was isolated learns what has happened to a connection since then: the
// connection has lost a server, and goes on when this gateway takes over again.
func TestThereAndBack(t *testing.T) {
	t.Parallel()
	d := newDuo(t, false)
	var err error
	d.gw, err = rig.Active(d.ctx, d.gateways)
	d.no(err)
	d.waitStates("s1 up, s2 up")
	c := d.dial(lab.VIP4, echoPort)
	for range 100 {
		d.no(c.Ask("say one", "one"))
	}
	d.waitReplicated(d.gw, c)

	first := d.gw
	gateway, err := d.isolate()
	d.no(err)
	d.no(c.Ask("say two", "two"))
	server, err := d.lab.Host("s1").Isolate()
	d.no(err)
	d.no(c.Ask("say three", "three"))
	d.no(errors.Join(server(), gateway()))
	d.gw, err = rig.Active(d.ctx, d.gateways)
	d.no(err)
	d.waitStates("s1 up, s2 up")

	_, err = d.isolate()
	d.no(err)
	began := time.Now()
	d.no(c.Ask("say four", "four"))
	if stall := time.Since(began); stall > 2*longStall || d.gw == first {
		t.Errorf("the client waited %v, and %s had taken over", stall, d.gw.Host.Name)
	}
}

// TestSuspendedGateway checks that connections continue that were opened while the previous active gateway was
// suspended. When this one returns, it still has the virtual IP, and gets their packets.
func TestSuspendedGateway(t *testing.T) {
	t.Parallel()
	d := newDuo(t, false)
	first, err := rig.Active(d.ctx, d.gateways)
	d.no(err)
	second := d.gateways[1-slices.Index(d.gateways, first)]
	repair, err := first.Host.Isolate()
	d.no(errors.Join(err, first.Stop()))
	d.no(second.Until(d.ctx, "a takeover", isActive(second.Host.Name)))
	c := d.dial(lab.VIP4, echoPort)
	d.no(c.Ask("say hello", "hello"))
	mac := d.mac(first)
	d.no(errors.Join(repair(), first.Cont(), d.lab.Host(client).IP("neigh replace %v dev eth0 lladdr %s nud reachable", lab.VIP4, mac)))
	d.no(c.Ask("say again", "again"))
}

// mac returns the MAC address of a gateway's host.
func (d *duo) mac(g *rig.Gateway) (mac string) {
	d.Helper()
	d.no(g.Host.Do(func() error {
		i, err := net.InterfaceByName("eth0")
		if err == nil {
			mac = i.HardwareAddr.String()
		}
		return err
	}))
	return mac
}

// waitReplicated waits until the standby has a connection of the active gateway.
func (d *duo) waitReplicated(active *rig.Gateway, c *rig.Conn) {
	d.Helper()
	standby := d.gateways[1-slices.Index(d.gateways, active)]
	ctx, cancel := context.WithTimeout(d.ctx, patience)
	defer cancel()
	d.no(standby.WaitReplicated(ctx, c.LocalAddr().(*net.TCPAddr).AddrPort(), c.RemoteAddr().(*net.TCPAddr).AddrPort()))
}

// isActive returns a condition for rig.Gateway.Until: a gateway is active.
func isActive(name string) func(admin.Status) error {
	return func(st admin.Status) error {
		if active := st.VirtualIPs[0].Active; active != name {
			return fmt.Errorf("%q is active", active)
		}
		return nil
	}
}

// TestTakeoverInTurn makes events happen to one cluster, one after another. It is short enough for `make
// test-kernels`.
func TestTakeoverInTurn(t *testing.T) {
	t.Parallel()
	d := newDuo(t, false)
	for _, e := range events {
		if slices.Contains([]string{"killed", "cut off", "server cut off"}, e.name) {
			e.stall = 2 * longStall * slow
			d.survive(e, 2)
		}
	}
}

// duo is a cluster of two gateways.
type duo struct {
	*world
	gateways []*rig.Gateway
}

func newDuo(t *testing.T, stateful bool) *duo {
	t.Helper()
	nodes, extra := []string{"g1", "g2"}, ""
	if stateful {
		nodes, extra = append(nodes, "w1"), "stateful: true" // with a witness
	}
	if slow > 1 {
		extra += "\nhealth: {interval: 1s, timeout: 5s}\nlag: {limit: 20s}"
	}
	return newDuoFor(t, testServer(echoPort), rig.Service{Name: "echo", Ports: fmt.Sprint(echoPort), Extra: extra}, nodes...)
}

// newDuoFor is newDuo for any service. The nodes are g1, g2, and perhaps the witness w1.
func newDuoFor(t *testing.T, server startServer, service rig.Service, nodes ...string) *duo {
	t.Helper()
	timing := "lan"
	if slow > 1 {
		timing = "{heartbeat: 2s, lease: 20s}"
	}
	d := &duo{world: newWorld(t, lab.Options{}, nodes[1:]...)}
	d.ctx = longer(t, 20*time.Minute)
	d.serve(server)
	for _, name := range nodes {
		g, err := rig.RunGateway(d.lab.Host(name), rig.Config{Voters: nodes, Timing: timing, Services: []rig.Service{service}})
		d.no(err)
		if name != "w1" {
			d.gateways = append(d.gateways, g)
		}
	}
	return d
}

func (d *duo) survive(e event, clients int) {
	d.Helper()
	before, err := rig.Active(d.ctx, d.gateways)
	d.no(err)
	d.gw = before
	d.waitStates("s1 up, s2 up")
	all := make([]*echoClient, clients)
	var opening sync.WaitGroup
	failed := make(chan error, clients)
	for i := range all {
		opening.Go(func() {
			c, err := rig.Dial(d.ctx, d.lab.Host(client), netip.AddrPortFrom(lab.VIP4, echoPort))
			if err != nil {
				failed <- err
				return
			}
			all[i] = &echoClient{Conn: c, number: i}
			failed <- all[i].ask()
		})
	}
	opening.Wait()
	for range all {
		d.no(<-failed)
	}
	ctx, stop := context.WithCancel(d.ctx)
	var talking sync.WaitGroup
	for i, c := range all {
		c.longest = 0 // ignore the waits while the connections were opened
		if i%2 == 0 {
			talking.Go(func() { c.talk(ctx) })
		}
	}
	download := begin(d.dial(lab.VIP4, echoPort), downloads)
	d.waitReplicated(before, download.conn) // it is the newest connection
	d.no(download.reach(d.ctx, streamSize/5))
	undo, err := e.act(d)
	d.no(err)
	time.Sleep(longStall) // let the clients communicate after the event
	stop()
	talking.Wait()
	_ = d.dial(lab.VIP4, echoPort).Close() // the virtual IP accepts new connections
	errs := []error{download.end(d.ctx)}
	var longest time.Duration
	for _, c := range all {
		errs = append(errs, c.err, c.ask())
		longest = max(longest, c.longest)
		_ = c.Close()
	}
	d.no(undo())
	after, err := rig.Active(d.ctx, d.gateways)
	d.no(err)
	if err := errors.Join(errs...); err != nil || longest > e.stall || (after != before) != e.moves {
		d.Fatalf("longest stall %v, %s was active, then %s: %v", longest, before.Host.Name, after.Host.Name, err)
	}
	d.Logf("%s: longest stall %v", e.name, longest)
}

// echoClient is a client of an echo server.
type echoClient struct {
	*rig.Conn
	number, asked int
	longest       time.Duration // longest wait for an answer
	err           error
}

// ask sends a line and checks the echo.
func (c *echoClient) ask() error {
	c.asked++
	began, word := time.Now(), fmt.Sprintf("question-%d-of-client-%d", c.asked, c.number)
	err := c.SetDeadline(began.Add(patience / 2))
	if err == nil {
		err = c.Ask("say "+word, word)
	}
	c.longest = max(c.longest, time.Since(began))
	return err
}

func (c *echoClient) talk(ctx context.Context) {
	tick := time.NewTicker(200 * time.Millisecond)
	defer tick.Stop()
	for c.err == nil {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			c.err = c.ask()
		}
	}
}

// kill kills the gateway's process. undo restarts it, as systemd would do.
func (d *duo) kill() (undo func() error, err error) {
	g := d.gw
	return g.Restart, g.Crash()
}

// upgrade runs `sttcp reload`, as the Debian package does after an upgrade.
func (d *duo) upgrade() (undo func() error, err error) {
	_, err = d.gw.Command(d.ctx, "reload")
	return func() error { return nil }, err
}

func (d *duo) isolate() (undo func() error, err error) {
	return d.gw.Host.Isolate()
}

func (d *duo) shutdown() (undo func() error, err error) {
	g := d.gw
	return func() error { return errors.Join(g.Wait(d.ctx), g.Restart()) }, g.Signal(unix.SIGTERM)
}

func (d *duo) switchover() (undo func() error, err error) {
	_, err = d.gw.Command(d.ctx, "switchover", "front4")
	return func() error { return nil }, err
}

// isolateServer isolates the primary server.
func (d *duo) isolateServer() (undo func() error, err error) {
	var primary status.Server
	err = d.gw.Until(d.ctx, "the status", func(st admin.Status) error {
		// After the last outage, some connections may have another primary than the others.
		primary = slices.MaxFunc(st.Servers, func(a, b status.Server) int { return cmp.Compare(a.Primaries, b.Primaries) })
		return nil
	})
	if err != nil {
		return nil, err
	}
	return d.lab.Host(primary.Name).Isolate()
}

// isolateBoth isolates the active gateway and the primary server.
func (d *duo) isolateBoth() (undo func() error, err error) {
	server, err := d.isolateServer()
	if err != nil {
		return nil, err
	}
	gateway, err := d.isolate()
	return func() error { return errors.Join(server(), gateway()) }, err
}

// blockServer makes the active gateway send frames for one server to a wrong MAC address, and waits for the
// takeover.
func (d *duo) blockServer() (undo func() error, err error) {
	h, server := d.gw.Host, d.lab.Host("s2").Addr4()
	next := d.gateways[1-slices.Index(d.gateways, d.gw)]
	err = h.IP("neigh replace %v dev eth0 lladdr 02:00:00:00:00:99 nud permanent", server)
	if err == nil {
		err = errors.Join(next.Until(d.ctx, "a takeover", isActive(next.Host.Name)), next.WaitUp(d.ctx)) // no server is stale
	}
	return func() error { return h.IP("neigh del %v dev eth0", server) }, err
}

// blockRouter drops the ARP replies of the router towards the clients, and waits for the takeover.
func (d *duo) blockRouter() (undo func() error, err error) {
	h, next := d.gw.Host, d.gateways[1-slices.Index(d.gateways, d.gw)]
	_, err = h.Run(d.ctx, "nft", "add table netdev t; add chain netdev t in { type filter hook ingress device eth0 priority 0; }; "+
		"add rule netdev t in arp saddr ip 10.9.0.254 drop")
	if err == nil {
		err = next.Until(d.ctx, "a takeover", isActive(next.Host.Name))
	}
	return func() error {
		_, err := h.Run(d.ctx, "nft", "delete table netdev t")
		return err
	}, err
}
