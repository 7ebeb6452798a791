package cluster

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sttcp/cluster/election"
	"sttcp/cluster/link"
	"sttcp/cluster/membership"
	"sttcp/cluster/role"
	"sttcp/configs"
	"sttcp/takeover/replica"
)

// The tests in this file connect two members by real streams. They play the part of gossip, and of the hosts that are checked.

var frontAddress = netip.MustParseAddr("10.1.0.1")

// fixture is a member with a fake data plane, which records what the member tells it.
type fixture struct {
	linkHandler
	plane *fakePlane

	addressReplies atomic.Bool
	checks         atomic.Int64 // connections to the virtual IP
	isDeaf         atomic.Bool  // the member drops all updates
	stall          sync.RWMutex // while it is locked, the member leaves all updates unread
	losesRequest   atomic.Bool  // the next request closes its stream
	requests       atomic.Int64 // for sync promises, including those that were dropped
}

func (f *fixture) HandleUpdate(node string, update *link.Update) error {
	f.stall.RLock()
	defer f.stall.RUnlock()
	if update.GetSyncPromiseRequest() != nil {
		f.requests.Add(1)
		if f.losesRequest.Swap(false) {
			return io.ErrUnexpectedEOF
		}
	}
	if f.isDeaf.Load() {
		return nil
	}
	return f.linkHandler.HandleUpdate(node, update)
}

type fakePlane struct {
	standby
	hasAddress, hasChange, lacksRoom atomic.Bool
	applied                          atomic.Int64 // batches
	pledgedAt, pledgedUntil          atomic.Pointer[time.Time]
	changesAtSyncPromise             atomic.Bool // a gate opens at the last moment after the first call of SyncPromise
	locksClientsOut                  atomic.Bool
	handoverTime                     time.Duration
	activated                        chan replica.TrustLevel

	mu  sync.Mutex
	log bytes.Buffer
}

func (f *fakePlane) HasAddress() bool                            { return f.hasAddress.Load() }
func (*fakePlane) Lifetime() time.Duration                       { return role.Unlimited }
func (*fakePlane) Decisions() []byte                             { return nil }
func (*fakePlane) AwaitsRoute() bool                             { return false }
func (*fakePlane) StandBy()                                      {}
func (*fakePlane) Announce(bool)                                 {}
func (*fakePlane) NextChange() <-chan struct{}                   { return make(chan struct{}) }
func (*fakePlane) Snapshot(func([]byte) bool)                    {}
func (*fakePlane) Sessions(func([]byte) bool)                    {}
func (*fakePlane) LacksDisk() bool                               { return false }
func (*fakePlane) Eligibility() (election.Eligibility, []string) { return election.Eligible, nil }

func (f *fakePlane) Activate(_ [][]byte, _ time.Duration, trust replica.TrustLevel) {
	f.activated <- trust
}

func (f *fakePlane) DisconnectClients(context.Context, func()) (end func()) {
	f.locksClientsOut.Store(true)
	return func() { f.locksClientsOut.Store(false) }
}

func (f *fakePlane) HandOver(_ uint64, yield func([]byte) bool) {
	yield([]byte("connections"))
	time.Sleep(f.handoverTime)
}

func (f *fakePlane) Changes(yield func([]byte) bool) {
	pledgedAt := f.pledgedAt.Load()
	hasSettled := pledgedAt != nil && time.Since(*pledgedAt) >= propagationDelay
	if f.hasChange.Swap(false) || hasSettled && f.changesAtSyncPromise.Swap(false) {
		yield(replica.Append(nil, &replica.Batch{}))
	}
}

func (f *fakePlane) Apply(*replica.Batch) error {
	f.applied.Add(1)
	if f.lacksRoom.Load() {
		return replica.ErrNoRoom
	}
	return nil
}

func (f *fakePlane) SyncPromise(until time.Time) {
	calledAt := time.Now()
	f.pledgedAt.CompareAndSwap(nil, &calledAt)
	f.pledgedUntil.Store(&until)
}

func (f *fakePlane) Write(line []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.log.Write(line)
}

func (f *fakePlane) hasWarned() bool { return f.countLogged(LogDistrust) > 0 }

func (f *fakePlane) countLogged(text string) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return strings.Count(f.log.String(), text)
}

// newFixture returns a member that is not connected yet. Its timers are patient, because the machine may be busy.
func newFixture(t *testing.T, name string, isActive bool) *fixture {
	cfg := newConfig(t)
	cfg.Node.Name = name
	cfg.Cluster.Timing = configs.Timing{Heartbeat: 500 * time.Millisecond, Lease: 5 * time.Second}
	cfg.VirtualIPs[0].Addresses = []configs.VIPAddress{{Address: frontAddress}}
	cfg.VirtualIPs[0].Services = []configs.Service{{
		Ports: []configs.PortRange{{First: 80, Last: 80}}, Servers: []configs.Server{{Address: netip.MustParseAddr("10.0.0.1"), Port: 80}},
	}}
	plane := &fakePlane{activated: make(chan replica.TrustLevel, 1)}
	plane.hasAddress.Store(isActive)
	if err := writeTerm(cfg.Node, "front", 1); err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.NewTextHandler(plane, nil))
	m, err := New(cfg, Options{Gateways: map[string]LocalShard{"front": plane}, Replication: plane, Log: log})
	if err != nil {
		t.Fatal(err)
	}
	p := &fixture{linkHandler: linkHandler{m}, plane: plane}
	p.addressReplies.Store(true)
	m.gossip = &membership.Gossip{}
	m.askService = func(context.Context, netip.AddrPort, time.Duration) bool { return false }
	m.ask = func(ctx context.Context, addr netip.AddrPort, timeout time.Duration) bool {
		if addr.Addr() != frontAddress {
			return true
		}
		if p.checks.Add(1); p.addressReplies.Load() {
			return true
		}
		select {
		case <-ctx.Done():
		case <-time.After(timeout):
		}
		return false
	}
	t.Cleanup(p.stop)
	return p
}

// stop ends the daemon. It may be called twice.
func (f *fixture) stop() {
	f.cancel()
	if f.link != nil {
		f.link.Close()
	}
	f.running.Wait()
}

// connectPair starts the active gateway g1 and the standby g2. prepare runs before they meet.
func connectPair(t *testing.T, prepare func(g1, g2 *fixture)) (g1, g2 *fixture) {
	t.Parallel()
	g1, g2 = newFixture(t, "g1", true), newFixture(t, "g2", false)
	if prepare != nil {
		prepare(g1, g2)
	}
	link1, link2 := openLink(t, g1.LocalNode, "g1", g1), openLink(t, g2.LocalNode, "g2", g2)
	g1.nodeUp(membership.Node{Name: "g2", Role: configs.RoleGateway, Link: link2})
	g2.nodeUp(membership.Node{Name: "g1", Role: configs.RoleGateway, Link: link1})
	for _, p := range []*fixture{g1, g2} {
		p.mu.change(func() { p.peers["w1"] = &peer{Name: "w1", Role: configs.RoleWitness} })
		p.running.Go(p.sendUpdates)
		p.running.Go(p.renewSyncPromises)
		p.running.Go(p.elections[0].run)
		p.running.Go(func() {
			for tick := time.Tick(p.timing().Heartbeat / ticksPerHeartbeat); p.ctx.Err() == nil; <-tick {
				p.checkAll()
			}
		})
	}
	return g1, g2
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(20 * time.Second); !holds(); time.Sleep(200 * time.Microsecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timeout: %s", what)
		}
	}
}

func (f *fixture) holdsSyncPromise() bool {
	return query(f.elections[0], func(*role.StateMachine) bool { return f.elections[0].syncPromise.IsInForce(now()) })
}

func (f *fixture) wantTakeover(t *testing.T, want replica.TrustLevel) {
	t.Helper()
	select {
	case got := <-f.plane.activated:
		if hasWarned := f.plane.hasWarned(); got != want || hasWarned != (want != replica.TrustAll) {
			t.Errorf("trusts %v, want %v; has warned: %t", got, want, hasWarned)
		}
	case <-time.After(20 * time.Second):
		t.Fatal("no takeover")
	}
}

// The first sync promise comes after the gates that have opened meanwhile, and after packets on other processors have settled.
func TestSyncPromiseFollowsChanges(t *testing.T) {
	g1, g2 := connectPair(t, func(g1, _ *fixture) { g1.plane.changesAtSyncPromise.Store(true) })
	eventually(t, "a pledge", g2.holdsSyncPromise)
	if took := time.Since(*g1.plane.pledgedAt.Load()); took < propagationDelay {
		t.Errorf("the first pledge has arrived after %s", took)
	}
	if g2.plane.applied.Load() == 0 {
		t.Error("the pledge precedes a change")
	}
	if asked := g2.requests.Load(); asked > 0 {
		t.Errorf("the active gateway has asked for %d pledges", asked)
	}
}

func TestSyncPromiseWaitsForSnapshot(t *testing.T) {
	h := newLinkHandler(t)
	h.peers["g2"] = &peer{Name: "g2", Role: configs.RoleGateway}
	stream := &link.Sender[link.Update]{Node: "g2"}
	h.SenderOpened(stream)
	h.giveSyncPromise("g2", &link.SyncPromiseRequest{AskedAt: 1})
	time.Sleep(propagationDelay)
	for i, round := range []struct {
		underWay     tableSnapshots
		syncPromises int
	}{{nil, 0}, {tableSnapshots{h.senders[stream]: {}}, 0}, {nil, 1}, {nil, 0}} {
		if got := len(h.nextRound(round.underWay).syncPromises); got != round.syncPromises {
			t.Errorf("round %d has %d pledges", i, got)
		}
	}
}

// A confirmation ends the wait. Without one, the wait lasts as long as the sync promise, whatever gossip and the link say.
func TestAwaitPromised(t *testing.T) {
	g1, g2 := connectPair(t, nil)
	eventually(t, "a pledge", g2.holdsSyncPromise)
	g1.plane.hasChange.Store(true)
	until := *g1.plane.pledgedUntil.Load()
	g1.AwaitPromised(t.Context())
	if g2.plane.applied.Load() == 0 || !time.Now().Before(until) {
		t.Error("the wait has not ended with the confirmation")
	}
	eventually(t, "renewals", func() bool { return g1.requests.Load() > 4 })
	g2.stop()
	time.Sleep(g1.syncPromiseLength() / 4) // for the last request
	g1.nodeDown("g2")
	g1.AwaitPromised(t.Context())
	if left := time.Until(*g1.plane.pledgedUntil.Load()); left > 0 {
		t.Errorf("the wait has ended %s before the pledge", left)
	}
	before := g1.requestBarrier()
	if g1.AwaitPromised(t.Context()); g1.requestBarrier() != before+1 {
		t.Error("the gateway sends a barrier although nobody holds a pledge")
	}
}

func TestSyncPromisesOfPrevDaemon(t *testing.T) {
	t.Parallel()
	began := time.Now()
	g1 := newFixture(t, "g1", true)
	if g1.AwaitPromised(t.Context()); time.Since(began) < g1.syncPromiseLength() {
		t.Error("a new daemon does not wait for a gateway that it has not met yet")
	}
}

// The takeover begins when the last sync promise has long expired, as with a lease.
func TestTrustAfterCrash(t *testing.T) {
	g1, g2 := connectPair(t, nil)
	eventually(t, "renewals", func() bool { return g1.requests.Load() > 2 })
	g1.isDeaf.Store(true)
	g2.addressReplies.Store(false)
	time.Sleep(3 * g2.syncPromiseLength())
	if len(g2.plane.activated) > 0 {
		t.Fatal("the watch's checks have caused a takeover")
	}
	g2.nodeDown("g1")
	g2.wantTakeover(t, replica.TrustAll)
}

// Gossip may give a gateway up early. That must not shorten the outage which the standby tolerates.
func TestToleratedOutage(t *testing.T) {
	g1, g2 := connectPair(t, nil)
	eventually(t, "renewals", func() bool { return g1.requests.Load() > 2 })
	began := time.Now()
	g1.isDeaf.Store(true)
	g2.addressReplies.Store(false)
	eventually(t, "the end of the pledge", func() bool { return !g2.holdsSyncPromise() })
	g2.nodeDown("g1")
	g2.wantTakeover(t, replica.TrustAll)
	if took, least := time.Since(began), toleratedOutage(g2.timing())-g2.timing().Heartbeat; took < least {
		t.Errorf("the takeover came after %v, want at least %v", took, least)
	}
}

func TestTrustAfterDaemonEnds(t *testing.T) {
	g1, g2 := connectPair(t, nil)
	eventually(t, "a pledge", g2.holdsSyncPromise)
	g1.stop()
	time.Sleep(3 * g2.syncPromiseLength())
	g2.addressReplies.Store(false)
	g2.wantTakeover(t, replica.TrustVerdicts)
}

// The data plane outlives the sync promise of its hung daemon. The standby then stops asking and checking.
func TestTrustAfterDaemonHangs(t *testing.T) {
	g1, g2 := connectPair(t, nil)
	eventually(t, "a pledge", g2.holdsSyncPromise)
	g1.isDeaf.Store(true)
	time.Sleep(2 * g2.syncPromiseLength())
	requests, checks := g1.requests.Load(), g2.checks.Load()
	time.Sleep(g2.syncPromiseLength())
	if g1.requests.Load() > requests || g2.checks.Load() > checks {
		t.Error("the standby goes on asking or checking")
	}
	g2.addressReplies.Store(false)
	g2.nodeDown("g1")
	g2.wantTakeover(t, replica.TrustNone)
}

// The handover begins as soon as the standby is in sync, and takes longer than a sync promise.
func TestTrustAfterHandover(t *testing.T) {
	g1, g2 := connectPair(t, func(g1, _ *fixture) {
		g1.plane.handoverTime = g1.syncPromiseLength() * 3 / 2
		g1.notifyAll(func(machine *role.StateMachine) { machine.Resign(now()) })
	})
	g2.wantTakeover(t, replica.TrustAll)
	eventually(t, "a pledge of the successor", g1.holdsSyncPromise)
}

func TestSmallTableLosesSyncPromise(t *testing.T) {
	g1, g2 := connectPair(t, nil)
	eventually(t, "a pledge", g2.holdsSyncPromise)
	g2.plane.lacksRoom.Store(true)
	g1.plane.hasChange.Store(true)
	if g1.AwaitPromised(t.Context()); g2.holdsSyncPromise() {
		t.Error("the standby has confirmed a record that it lacks, and keeps its pledge")
	}
	if time.Sleep(g2.syncPromiseLength() / 2); g2.holdsSyncPromise() {
		t.Error("the standby has got a new pledge")
	}
}

// A request that was lost is repeated when the standby's stream is reopened.
func TestSyncPromiseAfterNewStream(t *testing.T) {
	_, g2 := connectPair(t, func(g1, _ *fixture) { g1.losesRequest.Store(true) })
	eventually(t, "a pledge", g2.holdsSyncPromise)
}

// While two gateways serve a shard, their records overwrite each other, so the sync promise of neither counts.
func TestNoSyncPromiseDuringOverlap(t *testing.T) {
	_, g2 := connectPair(t, nil)
	eventually(t, "a pledge", g2.holdsSyncPromise)
	g2.mu.change(func() { g2.peers["g3"] = &peer{Name: "g3", Role: configs.RoleGateway} })
	g2.ReceiverOpened("g3")
	if err := g2.HandleUpdate("g3", statesUpdate(role.ShardReport{Active: true, Term: 2, Serving: true})); err != nil {
		t.Fatal(err)
	}
	if time.Sleep(g2.syncPromiseLength() / 2); g2.holdsSyncPromise() {
		t.Error("the pledge counts while g3 serves too")
	}
	g2.nodeDown("g3")
	eventually(t, "a pledge after the overlap", g2.holdsSyncPromise)
}

func TestActiveGatewayLogsItsStandby(t *testing.T) {
	const inSync, lost = `"standby in sync" virtual_ip=front node=g2`, `"standby lost" virtual_ip=front node=g2 standbys_left=0`
	g1, g2 := connectPair(t, nil)
	eventually(t, "the standby's arrival", func() bool { return g1.plane.countLogged(inSync) == 1 })
	g1.nodeDown("g2")
	eventually(t, "its loss", func() bool { return g1.plane.countLogged(lost) == 1 })
	g1.mu.change(func() { g1.addPeer(g1.peers["g2"].Node) })
	eventually(t, "its return", func() bool { return g1.plane.countLogged(inSync) == 2 })
	if n := g2.plane.countLogged(`msg="standby`); n > 0 {
		t.Errorf("the standby has logged %d lines about standbys", n)
	}
}

// With `timing: fast`, a busy standby can be three heartbeats late with its first check. If it then distrusted its records, the clients
// of a primary that has died with the gateway could not fail over.
func TestLateCheckKeepsTrust(t *testing.T) {
	const heartbeat = 50 * time.Millisecond
	m := &LocalNode{cfg: &configs.Config{Cluster: &configs.Cluster{Timing: configs.Timing{Heartbeat: heartbeat, Lease: 5 * heartbeat}}}}
	watch, askedAt := m.newWatch(), now()
	watch.Accept("g1", askedAt, m.syncPromiseLength())
	watch.RecordSilence(askedAt.Add(3 * heartbeat))
	if trust, reason := watch.Trust(askedAt.Add(8 * heartbeat)); trust != replica.TrustAll {
		t.Errorf("the takeover has the trust %v: %s", trust, reason)
	}
}
