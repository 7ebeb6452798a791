package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/lab"
	"sttcp/e2e/lab/labtest"
	"sttcp/e2e/rig"
)

const (
	echoPort = 9000
	// shortStall is the longest wait for a response when a gateway hands over, or when its daemon dies.
	shortStall = 300 * time.Millisecond
	// longStall is the longest wait when a gateway becomes silent: one second until this is detected, and the
	// client's next retransmission.
	longStall = 4 * time.Second
)

// takeoverCase is a fault of the active gateway, and what must follow from it.
type takeoverCase struct {
	fault    rig.Fault
	stall    time.Duration
	moves    bool // another gateway takes over
	stateful bool // the service is stateful, and there is a witness
}

func (c takeoverCase) String() string {
	if c.stateful {
		return "stateful, " + c.fault.Name
	}
	return c.fault.Name
}

var takeoverCases = []takeoverCase{
	{fault: rig.DaemonKilled, stall: shortStall},
	{fault: rig.Reloaded, stall: shortStall},
	{fault: rig.CutOff, stall: longStall, moves: true},
	{fault: rig.ShutDown, stall: shortStall, moves: true},
	{fault: rig.Switchover, stall: shortStall, moves: true},
	{fault: serverUnreachable, stall: longStall, moves: true},
	{fault: routerUnreachable, stall: 2 * longStall, moves: true},
	{fault: primaryCutOff, stall: longStall},
	{fault: cutOffWithPrimary, stall: 2 * longStall, moves: true},

	{stateful: true, fault: rig.DaemonKilled, stall: longStall, moves: true}, // nobody renews the lease
	{stateful: true, fault: rig.Reloaded, stall: 3 * shortStall},             // the voters write to disk
	{stateful: true, fault: rig.CutOff, stall: longStall, moves: true},
	{stateful: true, fault: serverUnreachable, stall: longStall, moves: true},
	{stateful: true, fault: rig.Switchover, stall: 3 * shortStall, moves: true}, // the voters write to disk
}

// TestTakeover causes a fault while clients communicate. All responses must be correct, and `make test-timing` judges the pauses.
func TestTakeover(t *testing.T) {
	parallelUnlessFull(t)
	clients, runs := 100, 1
	if labtest.Full() {
		clients, runs = 1000, 20
	}
	for _, e := range takeoverCases {
		t.Run(e.String(), func(t *testing.T) {
			parallelUnlessFull(t)
			timing := usualTiming()
			if isReload := e.stateful && !e.moves; isReload && !labtest.Timing() {
				timing = patientTiming // beside other tests a reload outlasts the usual lease, so the other gateway takes over
			}
			d := newTimedDuo(t, e.stateful, timing)
			for range runs {
				d.outlive(e, clients)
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
	repairGateway := d.cause(rig.CutOff, first.Host)
	d.Must(c.Ask("say two", "two"))
	repairServer := d.cause(rig.CutOff, d.Lab.Host("s1"))
	d.Must(c.Ask("say three", "three"))
	repairServer()
	repairGateway()
	d.Must(d.WaitActive(d.Ctx))
	d.waitStates("s1 up, s2 up")

	d.cause(rig.CutOff, d.Gateway.Host)
	began := time.Now()
	d.Must(c.Ask("say four", "four"))
	labtest.Within(t, "the client's pause", time.Since(began), 2*longStall)
	if d.Gateway == first {
		t.Errorf("%s has stayed active during its isolation", first.Host.Name)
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

// outlive causes a fault while half of the clients talk, and another one downloads.
func (w *world) outlive(e takeoverCase, clients int) {
	w.Helper()
	before, _ := w.roles()
	w.waitStates("s1 up, s2 up")
	all := w.dialEchoes(lab.VIP4, clients)
	download := rig.Talk(w.dial(lab.VIP4, echoPort), downloads)
	w.waitReplicated(download.Conn) // it is the newest connection
	var repair func()
	longest := w.talkDuring(all[:clients/2], func() {
		w.Must(download.Reach(w.Ctx, streamSize/5))
		repair = w.cause(e.fault, before.Host)
		time.Sleep(longStall) // the fault lasts so long that a standby could take over
	})
	_ = w.dial(lab.VIP4, echoPort).Close() // the virtual IP accepts new connections
	w.end(download)
	for _, c := range all {
		began := time.Now()
		w.Must(c.echo(), c.Close())
		longest = max(longest, time.Since(began))
	}
	repair()
	if after, _ := w.roles(); (after != before) != e.moves {
		w.Fatalf("%s was active, then %s", before.Host.Name, after.Host.Name)
	}
	labtest.Within(w, "the longest pause", longest, e.stall)
}

// echoConn is a connection to the test server on which each request is unique.
type echoConn struct {
	*rig.Conn
	number int
	// serversLag delays the two servers in turn, so that one of them owes a response at any moment.
	serversLag bool

	asked int
}

// echo sends a line and checks the response.
func (c *echoConn) echo() error {
	c.asked++
	word := fmt.Sprintf("question-%d-of-client-%d", c.asked, c.number)
	request := "say " + word
	if c.serversLag {
		request = fmt.Sprintf("@s%d wait 300ms\n%s", 1+(c.asked+c.number)%2, request)
	}
	return errors.Join(c.SetDeadline(time.Now().Add(patience/2)), c.Ask(request, word))
}

// dialEchoes opens connections to echoPort, one after the other, and checks a response on each.
func (w *world) dialEchoes(to netip.Addr, n int) (all []*echoConn) {
	w.Helper()
	for i := range n {
		c := &echoConn{Conn: w.dial(to, echoPort), number: i}
		w.Must(c.echo())
		all = append(all, c)
	}
	return all
}

// talkDuring calls event while each connection has about five requests a second. It returns the longest wait for a response.
func (w *world) talkDuring(conns []*echoConn, event func()) time.Duration {
	w.Helper()
	var clients []*rig.Client
	for _, c := range conns {
		think := 200 * time.Millisecond
		if c.serversLag {
			think = 0 // the servers set the pace
		}
		clients = append(clients, rig.Repeat(think, c.echo))
	}
	event()
	return w.end(clients...)
}

// Further faults. Their victim is the active gateway.
var (
	primaryCutOff     = rig.Fault{Name: "server cut off", Begin: cutOffPrimary}
	cutOffWithPrimary = rig.Fault{Name: "cut off with the primary server", Begin: cutOffBoth}
	serverUnreachable = rig.Fault{Name: "does not reach a server", Begin: blockServer}
	routerUnreachable = rig.Fault{Name: "does not reach the router", Begin: blockRouter}
)

func cutOffPrimary(ctx context.Context, s *rig.Scene, _ *lab.Host) (rig.Repair, error) {
	primary, err := s.BusiestPrimary(ctx)
	if err != nil {
		return nil, err
	}
	return primary.Isolate()
}

func cutOffBoth(ctx context.Context, s *rig.Scene, gateway *lab.Host) (rig.Repair, error) {
	repairServer, err := cutOffPrimary(ctx, s, gateway)
	if err != nil {
		return nil, err
	}
	repairGateway, err := gateway.Isolate()
	return func() error { return errors.Join(repairServer(), repairGateway()) }, err
}

// blockServer makes the gateway send frames for one server to a wrong MAC address, and waits for the takeover.
func blockServer(ctx context.Context, s *rig.Scene, gateway *lab.Host) (rig.Repair, error) {
	server, next := s.Lab.Host("s2").Addr4(), s.Standby()
	if err := gateway.IP("neigh replace %v dev eth0 lladdr 02:00:00:00:00:99 nud permanent", server); err != nil {
		return nil, err
	}
	repair := func() error { return gateway.IP("neigh del %v dev eth0", server) }
	return repair, errors.Join(next.Until(ctx, "a takeover", isActive(next.Host.Name)), next.WaitUp(ctx)) // no server is stale
}

// blockRouter drops the ARP replies of the router towards the clients, and waits for the takeover.
func blockRouter(ctx context.Context, s *rig.Scene, gateway *lab.Host) (rig.Repair, error) {
	repair, err := gateway.DropArriving(fmt.Sprint("arp saddr ip ", s.Lab.Host("router").Addr4()))
	if err != nil {
		return nil, err
	}
	next := s.Standby()
	return repair, next.Until(ctx, "a takeover", isActive(next.Host.Name))
}
