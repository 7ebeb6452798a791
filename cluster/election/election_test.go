package election

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
)

const (
	heartbeat = 200 * time.Millisecond
	timeout   = time.Second
	checkTime = time.Second
	step      = 50 * time.Millisecond // simulated time between two steps
	// settled is the longest time after a change until one gateway is active.
	settled = 5 * time.Second
)

// gateway is a simulated host.
type gateway struct {
	*StateMachine
	name     string
	daemon   bool   // its daemon runs
	host     bool   // the host runs and replies at its addresses
	cut      bool   // it is isolated from the network
	closed   bool   // its firewall drops connections to the link's port, but gossip works
	address  bool   // it has the virtual IP
	term     uint64 // what its daemon has saved for the next one
	lastSeen map[string]time.Time
}

// simulation runs some gateways in simulated time.
type simulation struct {
	t       testing.TB
	now     time.Time
	names   []string
	all     map[string]*gateway
	preempt bool
	log     []string
}

func newSimulation(t testing.TB, names ...string) *simulation {
	s := &simulation{t: t, now: time.Unix(1e9, 0), names: names, all: map[string]*gateway{}}
	for _, name := range names {
		s.all[name] = &gateway{name: name, host: true, lastSeen: map[string]time.Time{}}
	}
	return s
}

// start starts a gateway's daemon.
func (s *simulation) start(name string) {
	g := s.all[name]
	g.daemon, g.lastSeen = true, map[string]time.Time{}
	c := Config{Self: name, Gateways: s.names, Preempt: s.preempt, Heartbeat: heartbeat, Timeout: timeout, CheckTime: checkTime}
	g.StateMachine = New(c, g.address, g.term, s.now)
}

// reach reports whether two hosts can exchange packets.
func reach(a, b *gateway) bool { return a == b || a.host && b.host && !a.cut && !b.cut }

// pass lets all gateways run for the simulated time d.
func (s *simulation) pass(d time.Duration) {
	for end := s.now.Add(d); s.now.Before(end); s.now = s.now.Add(step) {
		for _, name := range slices.Backward(s.names) { // in reverse order, to give the least preferred gateway an advantage
			if g := s.all[name]; g.daemon {
				s.run(g)
			}
		}
	}
}

// run gives a gateway's StateMachine its input, as a cluster.LocalNode does, and applies its decision.
func (s *simulation) run(g *gateway) {
	for _, name := range s.names {
		p := s.all[name]
		switch {
		case p == g:
		case p.daemon && reach(p, g) && g.closed:
			g.RemovePeer(s.now, name)
			if p.address && p.State().Active { // its claim
				g.SetPeerState(s.now, name, Advertisement{Term: p.State().Term, Active: true})
			}
			g.lastSeen[name] = s.now
		case p.daemon && reach(p, g):
			state := p.State()
			state.Active = p.address
			g.SetPeerState(s.now, name, state)
			g.SetPeerSentAll(s.now, name)
			g.lastSeen[name] = s.now
		case !g.lastSeen[name].IsZero() && (reach(p, g) || s.now.Sub(g.lastSeen[name]) >= timeout):
			g.RemovePeer(s.now, name)
			delete(g.lastSeen, name)
		}
	}
	s.askRivals(g)
	if g.MustCheckAddress() && !g.cut {
		replies := func(name string) bool { p := s.all[name]; return p.address && !p.closed && reach(p, g) }
		g.SetAddressReply(s.now, slices.ContainsFunc(s.names, replies))
	}
	if g.MustCheckServers() && !g.cut {
		g.SetServerReply(s.now)
	}
	g.Tick(s.now)
	if to := g.Preemptor(s.now); to != "" {
		g.RequestSwitchover(s.now, to)
	}
	g.term = g.State().Term
	if active := g.State().Active; active != g.address {
		g.address = active
		s.log = append(s.log, fmt.Sprintf("%v %s active=%t term=%d", s.now.Sub(time.Unix(1e9, 0)), g.name, active, g.State().Term))
	}
}

// active returns the gateways whose hosts have the address.
func (s *simulation) active() (names []string) {
	for _, name := range s.names {
		if g := s.all[name]; g.address && g.host {
			names = append(names, name)
		}
	}
	return names
}

func (s *simulation) want(names ...string) {
	s.t.Helper()
	if got := s.active(); !slices.Equal(got, names) {
		s.t.Fatalf("active: %v, want %v\n%s", got, names, strings.Join(s.log, "\n"))
	}
}

func started(t testing.TB, names ...string) *simulation {
	s := newSimulation(t, names...)
	for _, name := range names {
		s.start(name)
		s.pass(heartbeat)
	}
	s.pass(settled)
	s.want(names[0])
	return s
}

// TestStart checks that the preferred one of two gateways that start together takes over, and that
// a later one does not take over from it.
func TestStart(t *testing.T) {
	s := newSimulation(t, "g1", "g2", "g3")
	s.start("g1")
	s.start("g2")
	s.pass(settled)
	s.start("g3")
	s.pass(settled)
	s.want("g1")
	if len(s.log) != 1 {
		t.Errorf("moves: %v", s.log)
	}
}

// TestDaemonDeath checks that the virtual IP moves when a host fails, but not when only a daemon does.
func TestDaemonDeath(t *testing.T) {
	s := started(t, "g1", "g2")
	s.all["g1"].daemon = false
	s.pass(time.Hour)
	s.want("g1")
	s.start("g1")
	s.pass(settled)
	s.want("g1")
	s.all["g1"].daemon = false
	s.pass(settled)
	s.all["g1"].host = false
	s.pass(heartbeat)
	s.want("g2")
}

// TestRestartWhileRouteIsLate checks that a standby lets the active gateway restart, although its address does not reply yet.
func TestRestartWhileRouteIsLate(t *testing.T) {
	s := started(t, "g1", "g2")
	g1 := s.all["g1"]
	g1.SetAwaitsRoute(true)
	s.pass(heartbeat)
	g1.daemon, g1.address = false, false
	s.pass(restartTimeouts*timeout - heartbeat)
	s.want()
	s.pass(timeout)
	s.want("g2")
}

// TestSilence checks that a standby takes over from an isolated gateway within the timeout, and
// that the old one becomes standby when the network is repaired.
func TestSilence(t *testing.T) {
	s := started(t, "g1", "g2")
	s.all["g1"].cut = true
	s.pass(timeout + heartbeat)
	s.want("g1", "g2")
	s.all["g1"].cut = false
	s.pass(heartbeat)
	s.want("g2")
	s.pass(time.Minute)
	s.want("g2")
}

// TestReturnToSilentSuccessor checks that a gateway that was isolated relinquishes the address if a successor
// has it whose daemon has failed.
func TestReturnToSilentSuccessor(t *testing.T) {
	s := started(t, "g1", "g2")
	g1, g2 := s.all["g1"], s.all["g2"]
	g1.cut = true
	g1.SetEligibility(s.now, Impaired, nil)
	s.pass(settled)
	g2.daemon, g1.cut = false, false
	g1.SetEligibility(s.now, Eligible, nil)
	s.pass(time.Minute)
	s.want("g2")
	g2.host = false
	s.pass(settled)
	s.want("g1")
}

// TestReturnToStandby checks that a gateway that was isolated relinquishes the address beside a successor without a daemon,
// although it receives a third gateway. That one may have restarted, and know nothing of the successor.
func TestReturnToStandby(t *testing.T) {
	for _, restarts := range []string{"", "g1", "g3"} {
		s := started(t, "g1", "g2", "g3")
		g1, g2 := s.all["g1"], s.all["g2"]
		g1.cut = true
		g1.SetEligibility(s.now, Impaired, nil)
		s.pass(settled)
		s.want("g1", "g2")
		g2.daemon, g1.cut = false, false
		if restarts != "" {
			s.start(restarts)
		}
		if restarts == "g1" {
			g1.SetIsolated()
		}
		s.pass(settled) // its health checks may recover late
		s.want("g2")
		g1.SetEligibility(s.now, Eligible, nil)
		s.pass(time.Minute)
		s.want("g2")
	}
}

// TestReturnWithFailingHealthChecks checks that a server's reply ends an isolation. The gateway must not relinquish the
// address again and again while its health checks fail.
func TestReturnWithFailingHealthChecks(t *testing.T) {
	s := started(t, "g1", "g2")
	g1, g2 := s.all["g1"], s.all["g2"]
	g1.cut = true
	g1.SetEligibility(s.now, Impaired, nil)
	s.pass(settled)
	g2.daemon, g1.cut = false, false
	s.pass(settled)
	s.want("g2")
	g2.host = false
	s.pass(settled)
	s.want("g1")
	moves := len(s.log)
	s.pass(time.Minute)
	if len(s.log) != moves {
		t.Errorf("moves: %v", s.log)
	}
}

// TestIsolationWithoutSuccessor checks that a gateway keeps the address without a pause if all other gateways report
// that they have not taken over.
func TestIsolationWithoutSuccessor(t *testing.T) {
	s := newSimulation(t, "g1", "g2", "w1")
	s.start("g1")
	s.start("g2")
	g1, g2 := s.all["g1"], s.all["g2"]
	g1.SetWitness("w1", true)
	s.pass(settled)
	g1.cut, g2.cut = true, true
	g1.SetEligibility(s.now, Impaired, nil)
	s.pass(settled)
	if !g1.WasIsolated() {
		t.Error("the gateway has not noticed its isolation")
	}
	g1.cut, g2.cut = false, false
	g1.SetEligibility(s.now, Eligible, nil)
	s.pass(time.Minute)
	if g1.WasIsolated() || len(s.log) != 1 {
		t.Errorf("isolated: %t, moves: %v", g1.WasIsolated(), s.log)
	}
}

// TestTermOfSilentSuccessor checks that a gateway does not use its successor's term again, even if it has received
// only one state of the successor. The host of a failed daemon still retransmits that state.
func TestTermOfSilentSuccessor(t *testing.T) {
	s := started(t, "g1", "g2")
	g1, g2 := s.all["g1"], s.all["g2"]
	g1.cut = true
	s.pass(settled)
	g2.daemon, g1.cut = false, false
	g1.SetPeerState(s.now, "g2", g2.State())
	g1.RemovePeer(s.now, "g2")
	s.pass(settled)
	s.want("g2")
	g2.host = false
	s.pass(settled)
	s.want("g1")
	if got, previous := g1.State().Term, g2.State().Term; got <= previous {
		t.Errorf("term %d follows term %d", got, previous)
	}
}

// TestRestartBesideSuccessor checks that a daemon that inherits the address yields to a later takeover, whatever it knows of its
// term. If the successor has no daemon, only a third gateway reports that takeover.
func TestRestartBesideSuccessor(t *testing.T) {
	for _, knowsTerm := range []bool{true, false} {
		for _, successorRuns := range []bool{true, false} {
			s := started(t, "g1", "g2", "g3")
			g1 := s.all["g1"]
			g1.cut, g1.daemon = true, false
			s.pass(settled)
			if !knowsTerm {
				g1.term = 0
			}
			g1.cut, s.all["g2"].daemon = false, successorRuns
			s.start("g1")
			s.pass(settled)
			s.want("g2")
		}
	}
}

// TestRestartWithoutTerm checks that the active gateway keeps the address and learns the term, if no other one claims them.
func TestRestartWithoutTerm(t *testing.T) {
	s := started(t, "g1", "g2", "g3")
	g1 := s.all["g1"]
	term := g1.term
	g1.term = 0
	s.start("g1")
	s.pass(settled)
	if g1.term != term || len(s.log) != 1 {
		t.Errorf("term %d instead of %d, moves: %v", g1.term, term, s.log)
	}
}

// TestCutOffStandby checks that an isolated standby never takes over.
func TestCutOffStandby(t *testing.T) {
	s := started(t, "g1", "g2")
	s.all["g2"].cut = true
	s.pass(time.Minute)
	s.want("g1")
	s.all["g2"].cut = false
	s.pass(settled)
	s.want("g1")
}

// TestHandOver checks all reasons for a handover: eligibility, preference, a stop and an operator's command.
func TestHandOver(t *testing.T) {
	s := newSimulation(t, "g1", "g2", "g3")
	s.preempt = true
	for _, name := range s.names {
		s.start(name)
	}
	s.pass(settled)
	s.want("g1")
	s.all["g1"].SetEligibility(s.now, Impaired, nil)
	s.pass(heartbeat)
	s.want("g1") // one heartbeat is too short to cause a handover
	s.pass(settled)
	s.want("g2")
	s.all["g1"].SetEligibility(s.now, Eligible, nil)
	s.pass(settled)
	s.want("g2")
	s.pass(stableTimeouts * timeout)
	s.want("g1")
	s.all["g1"].Resign(s.now)
	s.pass(2 * step)
	s.want("g2")
	s.all["g3"].c.Preempt = false // otherwise it returns the virtual IP to g2
	s.all["g2"].RequestSwitchover(s.now, "g3")
	s.pass(2 * step)
	s.want("g3")
}

// TestReach checks that a gateway that reaches more servers takes over, and that nothing moves if
// gateways notice the same event at different times.
func TestReach(t *testing.T) {
	s := started(t, "g1", "g2", "g3")
	lose := func(name string, servers ...string) { s.all[name].SetEligibility(s.now, Eligible, servers) }
	for _, name := range s.names {
		lose(name, "s1")
		s.pass(checkTime / 2)
	}
	s.pass(time.Minute)
	s.want("g1")
	lose("g1", "s1", "s2")
	lose("g2", "s3")
	s.pass(checkTime)
	s.want("g1")
	s.pass(checkTime)
	s.want("g3") // g2 reaches as many servers, but not all that g1 reaches
	lose("g1", "s1")
	s.pass(time.Minute)
	s.want("g3")
	lose("g3", "s1", "s2")
	s.pass(settled)
	s.want("g1")
}

// TestServersAdmitOnlyVirtualIP checks that the preferred gateway returns although each standby is impaired.
func TestServersAdmitOnlyVirtualIP(t *testing.T) {
	s := newSimulation(t, "g1", "g2")
	s.preempt = true
	s.start("g2")
	s.pass(settled)
	s.start("g1")
	for range 1000 {
		for _, g := range s.all {
			eligibility := Impaired
			if g.address {
				eligibility = Eligible
			}
			g.SetEligibility(s.now, eligibility, []string{"s1"})
		}
		s.pass(step)
	}
	if s.want("g1"); len(s.log) != 3 { // g2 takes over; then g1, and g2 is standby
		t.Errorf("moves: %v", s.log)
	}
}

// TestHandOverDoesNotHelp checks that the virtual IP does not move back and forth if no gateway
// reaches a server while it is active.
func TestHandOverDoesNotHelp(t *testing.T) {
	s := started(t, "g1", "g2")
	for range 1000 {
		for _, g := range s.all {
			var unreached []string
			if g.address {
				unreached = []string{"s1"}
			}
			g.SetEligibility(s.now, Eligible, unreached)
		}
		s.pass(step)
	}
	if len(s.log) != 3 { // g1 takes over; then g2, and g1 is standby
		t.Errorf("moves: %v", s.log)
	}
}

var schedules = flag.Int("schedules", 60, "random schedules")

// TestRandom checks with random events that one of the gateways that could serve is active soon
// afterwards, and that the virtual IP does not move without a reason.
func TestRandom(t *testing.T) {
	for _, seed := range labtest.Seeds(t, *schedules) {
		r := rand.New(rand.NewPCG(seed, 0))
		s := newSimulation(t, []string{"g1", "g2", "g3"}[:2+r.IntN(2)]...)
		for range 30 {
			s.disturb(r)
			s.pass(time.Duration(r.Int64N(int64(settled))))
			if r.IntN(3) > 0 {
				continue
			}
			s.pass(settled)
			s.check(seed)
			moves := len(s.log)
			s.pass(time.Minute)
			if len(s.log) != moves {
				t.Fatalf("seed %d: something moves without a reason:\n%s", seed, strings.Join(s.log, "\n"))
			}
		}
	}
}

// TestRandomRestarts cuts the active gateway off again and again, while random daemons crash and restart. Its successor must
// keep the virtual IP when it returns, and restarts alone must move nothing.
func TestRandomRestarts(t *testing.T) {
	for _, seed := range labtest.Seeds(t, *schedules) {
		r := rand.New(rand.NewPCG(seed, 0))
		s := newSimulation(t, []string{"g1", "g2", "g3"}[:2+r.IntN(2)]...)
		s.preempt, s.log = r.IntN(2) == 0, []string{fmt.Sprint("seed ", seed)}
		for _, name := range s.names {
			s.start(name)
		}
		for range 10 {
			s.pass(stableTimeouts*timeout + settled) // with preempt, the preferred gateway gets the virtual IP by a handover
			prev := s.all[s.active()[0]]
			moves := len(s.log)
			s.restartSome(r)
			if s.pass(settled); len(s.log) != moves {
				t.Fatalf("a restart has moved the virtual IP:\n%s", strings.Join(s.log, "\n"))
			}
			prev.cut, prev.daemon = true, r.IntN(2) == 0
			s.restartSome(r)
			s.pass(settled)
			successor := slices.DeleteFunc(s.active(), func(name string) bool { return name == prev.name })[0]
			term := s.all[successor].term
			s.restartSome(r)
			prev.cut = false
			if !prev.daemon {
				s.start(prev.name)
			}
			s.restartSome(r)
			s.pass(settled)
			hasLaterTerm := func(name string) bool { return s.all[name].term > term }
			if hasHandedOver := s.preempt && slices.ContainsFunc(s.names, hasLaterTerm); !hasHandedOver {
				s.want(successor)
			}
		}
	}
}

// TestRandomFirewalls closes the link's port at random gateways, while random events happen. One gateway must remain active, and
// a gateway that gets no connections must not count as in sync.
func TestRandomFirewalls(t *testing.T) {
	for _, seed := range labtest.Seeds(t, *schedules) {
		r := rand.New(rand.NewPCG(seed, 0))
		s := started(t, []string{"g1", "g2", "g3"}[:2+r.IntN(2)]...)
		for range 10 {
			for _, name := range s.names {
				s.all[name].closed = r.IntN(2) == 0
			}
			s.disturb(r)
			s.pass(settled)
			for _, name := range s.names {
				g := s.all[name]
				g.cut, g.host = false, true
				if !g.daemon {
					s.start(name)
				}
				g.SetEligibility(s.now, Eligible, nil)
			}
			s.pass(settled)
			s.check(seed)
			active, moves := s.all[s.active()[0]], len(s.log)
			s.pass(settled)
			lacksConnections := func(name string) bool { return name != active.name && s.all[name].closed }
			if len(s.log) != moves || slices.ContainsFunc(active.Synced(), lacksConnections) {
				t.Fatalf("seed %d: in sync: %v\n%s", seed, active.Synced(), strings.Join(s.log, "\n"))
			}
		}
	}
}

// restartSome restarts random daemons, each after a pause that is shorter than the timeout.
func (s *simulation) restartSome(r *rand.Rand) {
	for range r.IntN(3) {
		g := s.all[s.names[r.IntN(len(s.names))]]
		g.daemon = false
		s.pass(time.Duration(r.Int64N(int64(timeout / 2))))
		s.start(g.name)
		s.pass(time.Duration(r.Int64N(int64(timeout / 2))))
	}
}

// disturb makes a random event happen to a random gateway.
func (s *simulation) disturb(r *rand.Rand) {
	g := s.all[s.names[r.IntN(len(s.names))]]
	event := r.IntN(8)
	s.log = append(s.log, fmt.Sprintf("%v event %d at %s", s.now.Sub(time.Unix(1e9, 0)), event, g.name))
	switch {
	case event == 0:
		g.cut = !g.cut
	case event == 1 && g.host:
		g.host, g.daemon, g.address, g.term = false, false, false, 0
	case event == 2:
		g.daemon = false
	case !g.daemon || event == 5:
		g.host = true
		s.start(g.name)
	case event == 3:
		g.SetEligibility(s.now, Eligibility(r.IntN(3)), []string{"s1", "s2", "s3"}[r.IntN(4):])
	case event == 4:
		g.RequestSwitchover(s.now, s.names[r.IntN(len(s.names))])
	default:
		g.cut = false
	}
}

// check fails if several gateways that reach each other are active, or if none is although one could serve.
// It does not count gateways without a daemon: they keep the address until they are repaired.
func (s *simulation) check(seed uint64) {
	active, served, able := 0, false, false
	for _, name := range s.names {
		if g := s.all[name]; !g.cut && g.host {
			able = able || g.daemon && g.State().Eligibility > Ineligible
			served = served || g.address
			if g.daemon && g.address {
				active++
			}
		}
	}
	if active > 1 || able && !served {
		s.t.Fatalf("seed %d: active: %v\n%s", seed, s.active(), strings.Join(s.log, "\n"))
	}
}

// Two preferred gateways return one shortly after the other. The virtual IP must move only once.
func TestPreemptionSkipsSecondBest(t *testing.T) {
	now := time.Now()
	c := Config{Self: "g3", Gateways: []string{"g1", "g2", "g3"}, Preempt: true, Heartbeat: heartbeat, Timeout: timeout}
	m := New(c, true, 1, now)
	standby := Advertisement{Term: 1, Eligibility: Eligible, Synced: true}
	m.SetPeerState(now, "g2", standby)
	m.SetPeerState(now.Add(timeout), "g1", standby)
	for timeouts, want := range map[time.Duration]string{stableTimeouts: "", stableTimeouts + 1: "g1"} {
		if got := m.Preemptor(now.Add(timeouts * timeout)); got != want {
			t.Errorf("after %d timeouts the preemptor is %q, want %q", timeouts, got, want)
		}
	}
}

// An edit has changed the order of preference, and only one gateway is reloaded. Each must not hand over to the other in turn.
func TestPreemptionAwaitsSameOrder(t *testing.T) {
	s := newSimulation(t, "g1", "g2")
	s.preempt = true
	s.start("g1")
	s.start("g2")
	s.pass(settled)
	s.names = []string{"g2", "g1"}
	for moves, reloaded := range []string{"g1", "g2"} {
		s.start(reloaded)
		s.pass(2 * stableTimeouts * timeout)
		if got := int(s.all["g1"].term) - 1; got != moves {
			t.Fatalf("%d moves after the reload of %s, want %d", got, reloaded, moves)
		}
	}
}

// A gateway that stops still passes packets on for a while. Its successor must not hand the virtual IP back meanwhile.
func TestLeavingGatewayIsNoSuccessor(t *testing.T) {
	now := time.Now()
	m := New(Config{Self: "g1", Gateways: []string{"g1", "g2"}, Preempt: true, Heartbeat: heartbeat, Timeout: timeout}, true, 1, now)
	m.Resign(now)
	m.SetPeerState(now, "g2", Advertisement{Term: 2, Active: true, Eligibility: Eligible, Synced: true})
	m.SetPeerSentAll(now, "g2")
	if s := m.State(); s.Active || s.Synced {
		t.Errorf("its state is %+v", s)
	}
}

// A check of a dead address takes half a heartbeat, and the standbys' checks can be as far apart. The one that is done first
// must still leave the takeover to a better one, but not for ever.
func TestBetterCandidateGoesFirst(t *testing.T) {
	const check = heartbeat / 2
	now := time.Now()
	m := New(Config{Self: "g1", Gateways: []string{"g1", "g2", "g3"}, Heartbeat: heartbeat, Timeout: timeout}, false, 1, now)
	m.SetPeerState(now, "g2", Advertisement{Term: 1, Eligibility: Eligible, Synced: true})
	for checks := 1; checks <= maxUnanswered+2; checks++ {
		now = now.Add(check)
		m.SetAddressReply(now, false)
		if isDue := checks == maxUnanswered+2; m.State().Active != isDue {
			t.Fatalf("after %d checks the gateway without the connections is active: %t", checks, !isDue)
		}
	}
}

// A gateway reports its new term at once, but reports that it is active only when its host has the address. Meanwhile a
// standby must not depose it because of earlier checks. If the address stays silent, the standby must still take over.
func TestTakeoverVoidsEarlierChecks(t *testing.T) {
	now := time.Now()
	m := New(Config{Self: "g2", Gateways: []string{"g1", "g2"}, Heartbeat: heartbeat, Timeout: timeout}, false, 0, now)
	findAbandoned := func() {
		for range maxUnanswered {
			m.SetAddressReply(now, false)
		}
		now = now.Add(heartbeat)
	}
	m.SetPeerState(now, "g1", Advertisement{Eligibility: Eligible})
	findAbandoned()
	m.SetPeerState(now, "g1", Advertisement{Term: 1, Eligibility: Eligible, Synced: true})
	if m.State().Active {
		t.Fatal("g2 has deposed a gateway that is taking over")
	}
	findAbandoned()
	m.Tick(now)
	if !m.State().Active {
		t.Error("g2 still waits for a gateway that does not add the address")
	}
}
