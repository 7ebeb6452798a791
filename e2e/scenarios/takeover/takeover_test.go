package takeover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

const (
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
	{fault: serverUnreachable, stall: 3 * time.Second, moves: true},
	{fault: routerUnreachable, stall: 2 * longStall, moves: true},
	{fault: primaryCutOff, stall: longStall},
	{fault: cutOffWithPrimary, stall: 2 * longStall, moves: true},

	{stateful: true, fault: rig.DaemonKilled, stall: 2 * time.Second, moves: true}, // nobody renews the lease
	{stateful: true, fault: rig.Reloaded, stall: shortStall},
	{stateful: true, fault: rig.CutOff, stall: longStall, moves: true},
	{stateful: true, fault: serverUnreachable, stall: 7 * time.Second, moves: true}, // 3.5 s, and until the next retransmission
	{stateful: true, fault: rig.Switchover, stall: 3 * shortStall, moves: true},     // the voters write to disk
}

// TestTakeover causes a fault while clients communicate. All responses must be correct, and `make test-timing` judges the pauses.
func TestTakeover(t *testing.T) {
	world.ParallelUnlessExhaustive(t)
	clients, runs := labtest.Size(100, 100, 1000), labtest.Size(1, 2, 20)
	for _, e := range takeoverCases {
		t.Run(e.String(), func(t *testing.T) {
			world.ParallelUnlessExhaustive(t)
			d := world.NewDuo(t, e.stateful)
			for range runs {
				outlive(d, e, clients)
			}
		})
	}
}

// TestIsolatedGateway checks that a gateway that was isolated relinquishes the virtual IP, if a successor has the
// address but its daemon has failed. Without a successor, the gateway continues its connections.
func TestIsolatedGateway(t *testing.T) {
	t.Parallel()
	d := world.NewDuo(t, false)
	first, second := d.Roles()
	c := d.Dial(lab.VIP4, world.EchoPort)
	for range 1000 {
		d.Must(c.Ask("say one", "one"))
	}
	d.WaitReplicated(c)
	isolate := func(g *rig.Gateway) (repair func() error) {
		t.Helper()
		repair, err := g.Host.Isolate()
		d.Must(err)
		d.Gateway = g
		d.Until("isolation", func() error { return d.Logged("eligibility changed", "to=impaired") })
		return repair
	}
	isRelinquished := func() error { return d.Logged("virtual IP relinquished") }

	repair := isolate(first)
	d.Must(second.Until(d.Ctx, "a takeover", world.IsActive(second.Host.Name)))
	d.Must(second.Crash())
	d.Must(repair())
	d.Until("the gateway to relinquish the address", isRelinquished)
	d.Must(c.Ask("say hello", "hello"))
	d.Must(second.Restart())
	if active, _ := d.Roles(); active != second {
		t.Fatalf("%s is active", active.Host.Name)
	}

	d.Must(errors.Join(first.Signal(unix.SIGTERM), first.Wait(d.Ctx)))
	d.Must(isolate(second)())
	d.Until("the gateway to relinquish the address", isRelinquished)
	d.Must(c.Ask("say hello", "hello"))
	d.Must(second.Until(d.Ctx, "a takeover", world.IsActive(second.Host.Name)))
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
			d := world.NewDuo(t, false)
			active, standby := d.Roles()
			d.Gateway = standby
			mac, logStart := macOf(d, active), len(d.Gateway.Log())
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

// TestCloseDuringTakeover lets both FINs pass a gateway that no longer replicates. Only the client's last ACK is left for the
// successor, which must not keep the finished connection.
func TestCloseDuringTakeover(t *testing.T) {
	t.Parallel()
	d := world.NewDuo(t, false)
	active, _ := d.Roles()
	c := d.Dial(lab.VIP4, world.EchoPort)
	d.Echoes(c)
	d.WaitReplicated(c)
	d.Must(active.Stop())
	const lastACK = "tcp flags == ack"
	repair1, err1 := d.Lab.Host("s1").DropArriving(lastACK)
	repair2, err2 := d.Lab.Host("s2").DropArriving(lastACK)
	d.Must(err1, err2, c.CloseWrite())
	_, err := io.Copy(io.Discard, c)
	d.Must(err)
	_, err = active.Host.PowerOff()
	d.Must(err, repair1(), repair2())
	d.FollowTakeover()
	d.WaitNoConnections()
}

// TestThereAndBack checks that a gateway that was isolated learns what has happened to a connection since then: the
// connection has lost a server, and goes on when this gateway takes over again.
func TestThereAndBack(t *testing.T) {
	t.Parallel()
	d := world.NewDuo(t, false)
	d.Must(d.WaitActive(d.Ctx))
	d.WaitStates("s1 up, s2 up")
	c := d.Dial(lab.VIP4, world.EchoPort)
	for range 100 {
		d.Must(c.Ask("say one", "one"))
	}
	d.WaitReplicated(c)

	first := d.Gateway
	repairGateway := d.Cause(rig.CutOff, first.Host)
	d.Must(c.Ask("say two", "two"))
	repairServer := d.Cause(rig.CutOff, d.Lab.Host("s1"))
	d.Must(c.Ask("say three", "three"))
	repairServer()
	repairGateway()
	d.Must(d.WaitActive(d.Ctx))
	d.WaitStates("s1 up, s2 up")

	d.Cause(rig.CutOff, d.Gateway.Host)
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
	d := world.NewDuo(t, false)
	first, second := d.Roles()
	repair, err := first.Host.Isolate()
	d.Must(errors.Join(err, first.Stop()))
	d.Must(second.Until(d.Ctx, "a takeover", world.IsActive(second.Host.Name)))
	c := d.Dial(lab.VIP4, world.EchoPort)
	d.Must(c.Ask("say hello", "hello"))
	mac := macOf(d, first)
	d.Must(errors.Join(repair(), first.Cont(), d.Lab.Host(world.ClientHost).IP("neigh replace %v dev eth0 lladdr %s nud reachable", lab.VIP4, mac)))
	d.Must(c.Ask("say again", "again"))
}

// macOf returns the MAC address of a gateway's host.
func macOf(w *world.World, g *rig.Gateway) (mac string) {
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

// outlive causes a fault while half of the clients talk, and another one downloads.
func outlive(w *world.World, e takeoverCase, clients int) {
	w.Helper()
	before, _ := w.Roles()
	w.WaitStates("s1 up, s2 up")
	all := w.DialEchoes(lab.VIP4, clients)
	download := rig.Talk(w.Dial(lab.VIP4, world.EchoPort), world.Downloads)
	w.WaitReplicated(download.Conn) // it is the newest connection
	var repair func()
	longest := w.TalkDuring(all[:clients/2], func() {
		w.Must(download.Reach(w.Ctx, world.StreamSize/5))
		repair = w.Cause(e.fault, before.Host)
		time.Sleep(longStall) // the fault lasts so long that a standby could take over
	})
	_ = w.Dial(lab.VIP4, world.EchoPort).Close() // the virtual IP accepts new connections
	w.End(download)
	for _, c := range all {
		began := time.Now()
		w.Must(c.Echo(), c.Close())
		longest = max(longest, time.Since(began))
	}
	repair()
	if after, _ := w.Roles(); (after != before) != e.moves {
		w.Fatalf("%s was active, then %s", before.Host.Name, after.Host.Name)
	}
	labtest.Within(w, "the longest pause", longest, e.stall)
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
	return repair, errors.Join(next.Until(ctx, "a takeover", world.IsActive(next.Host.Name)), next.WaitUp(ctx)) // no server is stale
}

// blockRouter drops the ARP replies of the router towards the clients, and waits for the takeover.
func blockRouter(ctx context.Context, s *rig.Scene, gateway *lab.Host) (rig.Repair, error) {
	repair, err := gateway.DropArriving(fmt.Sprint("arp saddr ip ", s.Lab.Host("router").Addr4()))
	if err != nil {
		return nil, err
	}
	next := s.Standby()
	return repair, next.Until(ctx, "a takeover", world.IsActive(next.Host.Name))
}
