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
	"sttcp/e2e/lab/labtest"
	"sttcp/e2e/rig"
	"sttcp/proxy/status"
)

const (
	echoPort = 9000
	// shortStall is the longest wait for a response when a gateway hands over, or when its daemon dies.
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
	act      func(*world) (undo func() error, err error)
	stateful bool // the service is stateful, and there is a witness
}

var events = []event{
	{"killed", shortStall, false, (*world).kill, false},
	{"upgraded", shortStall, false, (*world).upgrade, false},
	{"cut off", longStall, true, (*world).isolate, false},
	{"stopped", shortStall, true, (*world).shutdown, false},
	{"switchover", shortStall, true, (*world).switchover, false},
	{"does not reach a server", longStall, true, (*world).blockServer, false},
	{"does not reach the router", 2 * longStall, true, (*world).blockRouter, false},
	{"server cut off", longStall, false, (*world).isolateServer, false},
	{"cut off with the primary server", 2 * longStall, true, (*world).isolateBoth, false},
	{"stateful, killed", longStall, true, (*world).kill, true},            // the daemon is not restarted, so the other gateway takes over
	{"stateful, upgraded", 3 * shortStall, false, (*world).upgrade, true}, // the votes are written to disk
	{"stateful, cut off", longStall, true, (*world).isolate, true},
	{"stateful, does not reach a server", longStall, true, (*world).blockServer, true},
	{"stateful, switchover", 3 * shortStall, true, (*world).switchover, true}, // slower, because the voters write to disk
}

// TestTakeover makes an event happen while clients communicate. All responses must be correct and in time.
func TestTakeover(t *testing.T) {
	parallelUnlessFull(t)
	clients, runs := 100, 1
	if labtest.Full() {
		clients, runs = 1000, 20
	}
	for _, e := range events {
		if !labtest.Full() { // allow longer stalls, because other tests run at the same time
			e.stall = 2 * longStall
		}
		t.Run(e.name, func(t *testing.T) {
			parallelUnlessFull(t)
			timing := usualTiming()
			if isReload := e.stateful && !e.moves; isReload && !labtest.Full() {
				timing = patientTiming // beside other tests a reload outlasts the usual lease, so the other gateway takes over
			}
			d := newTimedDuo(t, e.stateful, timing)
			for range runs {
				d.survive(e, clients)
			}
		})
	}
}

// TestIsolatedGateway checks that a gateway that was isolated relinquishes the virtual IP, if a successor has the
// address but its daemon has failed. Without a successor, the gateway continues its connections.
func TestIsolatedGateway(t *testing.T) {
	t.Parallel()
	d := newDuo(t, false)
	first, second := d.roles()
	c := d.dial(lab.VIP4, echoPort)
	for range 1000 {
		d.Must(c.Ask("say one", "one"))
	}
	d.waitReplicated(c)
	isolate := func(g *rig.Gateway) (repair func() error) {
		t.Helper()
		repair, err := g.Host.Isolate()
		d.Must(err)
		d.Gateway = g
		d.Until("isolation", func() error { return d.logged("eligibility changed", "to=impaired") })
		return repair
	}
	isRelinquished := func() error { return d.logged("virtual IP relinquished") }

	repair := isolate(first)
	d.Must(second.Until(d.Ctx, "a takeover", isActive(second.Host.Name)))
	d.Must(second.Crash())
	d.Must(repair())
	d.Until("the gateway to relinquish the address", isRelinquished)
	d.Must(c.Ask("say hello", "hello"))
	d.Must(second.Restart())
	if active, _ := d.roles(); active != second {
		t.Fatalf("%s is active", active.Host.Name)
	}

	d.Must(errors.Join(first.Signal(unix.SIGTERM), first.Wait(d.Ctx)))
	d.Must(isolate(second)())
	d.Until("the gateway to relinquish the address", isRelinquished)
	d.Must(c.Ask("say hello", "hello"))
	d.Must(second.Until(d.Ctx, "a takeover", isActive(second.Host.Name)))
}

// TestOutdatedNeighbourEntry checks that a standby finds the host of an active gateway whose daemon has failed,
// whatever its own neighbour entry for the virtual IP says. A gateway that was isolated has missed the announcements.
func TestOutdatedNeighbourEntry(t *testing.T) {
	t.Parallel()
	for name, entry := range map[string]string{
		"former gateway":     "lladdr 02:00:00:00:00:99 nud reachable",
		"unanswered request": "nud incomplete",
	} {
		t.Run(name, func(t *testing.T) {
			d := newDuo(t, false)
			active, standby := d.roles()
			d.Gateway = standby
			mac, logStart := d.mac(active), len(d.Gateway.Log())
			hasTakenOver := func() bool { return strings.Contains(d.Gateway.Log()[logStart:], "virtual IP taken") }

			d.Must(errors.Join(d.Gateway.Stop(), active.Crash())) // the standby must not check before it has the entry
			d.Must(errors.Join(d.Gateway.Host.IP("neigh replace %v dev eth0 %s", lab.VIP4, entry), d.Gateway.Cont()))
			d.Until("the standby's check", func() error {
				now, err := d.Gateway.Host.Run(d.Ctx, "ip", "neigh", "show", lab.VIP4.String())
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
	d.Must(d.WaitActive(d.Ctx))
	d.waitStates("s1 up, s2 up")
	c := d.dial(lab.VIP4, echoPort)
	for range 100 {
		d.Must(c.Ask("say one", "one"))
	}
	d.waitReplicated(c)

	first := d.Gateway
	gateway, err := d.isolate()
	d.Must(err)
	d.Must(c.Ask("say two", "two"))
	server, err := d.Lab.Host("s1").Isolate()
	d.Must(err)
	d.Must(c.Ask("say three", "three"))
	d.Must(errors.Join(server(), gateway()))
	d.Must(d.WaitActive(d.Ctx))
	d.waitStates("s1 up, s2 up")

	_, err = d.isolate()
	d.Must(err)
	began := time.Now()
	d.Must(c.Ask("say four", "four"))
	if stall := time.Since(began); stall > 2*longStall || d.Gateway == first {
		t.Errorf("the client waited %v, and %s had taken over", stall, d.Gateway.Host.Name)
	}
}

// TestSuspendedGateway checks that connections continue that were opened while the previous active gateway was
// suspended. When this one returns, it still has the virtual IP, and gets their packets.
func TestSuspendedGateway(t *testing.T) {
	t.Parallel()
	d := newDuo(t, false)
	first, second := d.roles()
	repair, err := first.Host.Isolate()
	d.Must(errors.Join(err, first.Stop()))
	d.Must(second.Until(d.Ctx, "a takeover", isActive(second.Host.Name)))
	c := d.dial(lab.VIP4, echoPort)
	d.Must(c.Ask("say hello", "hello"))
	mac := d.mac(first)
	d.Must(errors.Join(repair(), first.Cont(), d.Lab.Host(client).IP("neigh replace %v dev eth0 lladdr %s nud reachable", lab.VIP4, mac)))
	d.Must(c.Ask("say again", "again"))
}

// mac returns the MAC address of a gateway's host.
func (w *world) mac(g *rig.Gateway) (mac string) {
	w.Helper()
	w.Must(g.Host.Do(func() error {
		i, err := net.InterfaceByName("eth0")
		if err == nil {
			mac = i.HardwareAddr.String()
		}
		return err
	}))
	return mac
}

// waitReplicated waits until the standby has a connection of the active gateway.
func (w *world) waitReplicated(c *rig.Conn) {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Ctx, patience)
	defer cancel()
	w.Must(w.Standby().WaitReplicated(ctx, c.LocalAddr().(*net.TCPAddr).AddrPort(), c.RemoteAddr().(*net.TCPAddr).AddrPort()))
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

// newDuo starts a cluster of two gateways for an echo service, and does not wait for it. A stateful one also has a witness.
func newDuo(t *testing.T, stateful bool) *world {
	t.Helper()
	return newTimedDuo(t, stateful, usualTiming())
}

// usualTiming returns the value of cluster.timing for this machine.
func usualTiming() string {
	if slow > 1 {
		return "{heartbeat: 2s, lease: 20s}"
	}
	return "lan"
}

// newTimedDuo is newDuo with any cluster.timing.
func newTimedDuo(t *testing.T, stateful bool, timing string) *world {
	t.Helper()
	nodes, extra := []string{"g1", "g2"}, ""
	if stateful {
		nodes, extra = append(nodes, "w1"), "stateful: true" // with a witness
	}
	if slow > 1 {
		extra += "\nhealth: {interval: 1s, timeout: 5s}\nlag: {limit: 20s}"
	}
	return newDuoFor(t, timing, testServer(echoPort), rig.Service{Name: "echo", Ports: fmt.Sprint(echoPort), Extra: extra}, nodes...)
}

// newDuoFor is newDuo for any service. The nodes are g1, g2, and perhaps the witness w1.
func newDuoFor(t *testing.T, timing string, server startServer, service rig.Service, nodes ...string) *world {
	t.Helper()
	d := newWorld(t, lab.Options{}, nodes[1:]...)
	d.T = labtest.Limit(t, 20*time.Minute)
	d.serve(server)
	d.Must(d.Launch(rig.Config{Voters: nodes, Timing: timing, Services: []rig.Service{service}}))
	return d
}

func (w *world) survive(e event, clients int) {
	w.Helper()
	before, _ := w.roles()
	w.waitStates("s1 up, s2 up")
	all := make([]*echoClient, clients)
	var opening sync.WaitGroup
	failed := make(chan error, clients)
	for i := range all {
		opening.Go(func() {
			c, err := rig.Dial(w.Ctx, w.Lab.Host(client), netip.AddrPortFrom(lab.VIP4, echoPort))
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
		w.Must(<-failed)
	}
	ctx, stop := context.WithCancel(w.Ctx)
	var talking sync.WaitGroup
	for i, c := range all {
		c.longest = 0 // ignore the waits while the connections were opened
		if i%2 == 0 {
			talking.Go(func() { c.talk(ctx) })
		}
	}
	download := begin(w.dial(lab.VIP4, echoPort), downloads)
	w.waitReplicated(download.conn) // it is the newest connection
	w.Must(download.reach(w.Ctx, streamSize/5))
	undo, err := e.act(w)
	w.Must(err)
	time.Sleep(longStall) // let the clients communicate after the event
	stop()
	talking.Wait()
	_ = w.dial(lab.VIP4, echoPort).Close() // the virtual IP accepts new connections
	errs := []error{download.end(w.Ctx)}
	var longest time.Duration
	for _, c := range all {
		errs = append(errs, c.err, c.ask())
		longest = max(longest, c.longest)
		_ = c.Close()
	}
	w.Must(undo())
	after, _ := w.roles()
	if err := errors.Join(errs...); err != nil || longest > e.stall || (after != before) != e.moves {
		w.Fatalf("longest stall %v, %s was active, then %s: %v", longest, before.Host.Name, after.Host.Name, err)
	}
	w.Logf("%s: longest stall %v", e.name, longest)
}

// echoClient is a client of an echo server.
type echoClient struct {
	*rig.Conn
	number, asked int
	longest       time.Duration // longest wait for a response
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

// kill kills the daemon. undo restarts it, as systemd would do.
func (w *world) kill() (undo func() error, err error) {
	g := w.Gateway
	return g.Restart, g.Crash()
}

// upgrade runs `sttcp reload`, as the Debian package does after an upgrade.
func (w *world) upgrade() (undo func() error, err error) {
	_, err = w.Gateway.Command(w.Ctx, "reload")
	return func() error { return nil }, err
}

func (w *world) isolate() (undo func() error, err error) {
	return w.Gateway.Host.Isolate()
}

func (w *world) shutdown() (undo func() error, err error) {
	g := w.Gateway
	return func() error { return errors.Join(g.Wait(w.Ctx), g.Restart()) }, g.Signal(unix.SIGTERM)
}

func (w *world) switchover() (undo func() error, err error) {
	_, err = w.Gateway.Command(w.Ctx, "switchover", "front4")
	return func() error { return nil }, err
}

// isolateServer isolates the primary server.
func (w *world) isolateServer() (undo func() error, err error) {
	var primary status.Server
	err = w.Gateway.Until(w.Ctx, "the status", func(st admin.Status) error {
		// After the last outage, some connections may have another primary than the others.
		primary = slices.MaxFunc(st.Servers, func(a, b status.Server) int { return cmp.Compare(a.Primaries, b.Primaries) })
		return nil
	})
	if err != nil {
		return nil, err
	}
	return w.Lab.Host(primary.Name).Isolate()
}

// isolateBoth isolates the active gateway and the primary server.
func (w *world) isolateBoth() (undo func() error, err error) {
	server, err := w.isolateServer()
	if err != nil {
		return nil, err
	}
	gateway, err := w.isolate()
	return func() error { return errors.Join(server(), gateway()) }, err
}

// blockServer makes the active gateway send frames for one server to a wrong MAC address, and waits for the
// takeover.
func (w *world) blockServer() (undo func() error, err error) {
	h, server := w.Gateway.Host, w.Lab.Host("s2").Addr4()
	next := w.Standby()
	err = h.IP("neigh replace %v dev eth0 lladdr 02:00:00:00:00:99 nud permanent", server)
	if err == nil {
		err = errors.Join(next.Until(w.Ctx, "a takeover", isActive(next.Host.Name)), next.WaitUp(w.Ctx)) // no server is stale
	}
	return func() error { return h.IP("neigh del %v dev eth0", server) }, err
}

// blockRouter drops the ARP replies of the router towards the clients, and waits for the takeover.
func (w *world) blockRouter() (undo func() error, err error) {
	h, next := w.Gateway.Host, w.Standby()
	_, err = h.Run(w.Ctx, "nft", "add table netdev t; add chain netdev t in { type filter hook ingress device eth0 priority 0; }; "+
		"add rule netdev t in arp saddr ip 10.9.0.254 drop")
	if err == nil {
		err = next.Until(w.Ctx, "a takeover", isActive(next.Host.Name))
	}
	return func() error {
		_, err := h.Run(w.Ctx, "nft", "delete table netdev t")
		return err
	}, err
}
