// Package parity is the control experiment: the gateway must be no worse than
// what it replaces. One scenario happens to three groups of clients at once, in
// one lab: those that connect directly to a server, those behind HAProxy, and
// those behind the gateway.
//
//	client ---+--- s1, s2              directly, to the server that the event hits
//	          +--- haproxy --- s1, s2
//	          +--- g1 -------- s1, s2
//
// A scenario is a network, the setup of the hosts of HAProxy and the gateway
// (networks_test.go) and an event (events_test.go), for all kinds of clients
// (script_test.go). The lists are easy to extend. The gateway fails where its
// clients see more failures than those of the better alternative, or a stall
// that is more than two seconds longer, or a wrong byte. Clients whose servers
// respond alike must see no failure at all when one server is lost. A busy machine
// can cause a stall, so only `make test-timing` judges stalls.
//
// `go test` runs each network and machine once, with the events that are marked as a sample.
// STTCP_FULL=1 adds the other events that last less than a minute, and STTCP_FULL=all runs each pair of values.
// TestRealServers does the same to nginx, sshd, telnetd and sendmail, and prints what their clients saw.
package parity

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/proxy/support/wait"
)

func TestMain(m *testing.M) {
	rig.ServeIfAsked()
	os.Exit(m.Run())
}

// TestControl runs events in different networks and with different hosts. All kinds of clients take part in
// each scenario.
func TestControl(t *testing.T) {
	for _, s := range scenarios(t) {
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			if err := errors.Join(s.compare(t)...); err != nil {
				t.Fatalf("%v\nrepeat it: STTCP_SCENARIOS=%v go test ./e2e/parity -run TestControl", err, s)
			}
		})
	}
}

// compare makes the event happen, and returns an error for each kind of client that the gateway has served
// worse than others.
func (s scenario) compare(t *testing.T) (errs []error) {
	services, clients := scripted()
	p := &fixture{network: s.network, machine: s.machine, services: services, servers: []string{"s1", "s2"}}
	p.start(t)
	if err := p.shortenQueues(); err != nil {
		t.Fatal(err)
	}
	seen := p.run(t, s.event, clientGroup{kinds: clients, ways: s.event.ways(), each: 2, lead: time.Second + s.network.connectTime})
	for _, k := range clients {
		if _, ok := seen[k.name][direct]; ok && k.name == "differing" {
			delete(seen[k.name], viaHAProxy) // all direct clients use the lost server, but only some of these: compare with the direct ones
		}
		if err := compare(t, s.event, k.name, seen[k.name]); err != nil {
			errs = append(errs, err)
		}
	}
	if len(errs) > 0 {
		t.Logf("the gateway's log:\n%s", p.Gateway.Log())
	}
	return errs
}

// scenario is an event in a network.
type scenario struct {
	network network
	machine machine
	event   event
}

func (s scenario) String() string {
	return s.network.name + "," + s.machine.name + "," + s.event.String()
}

// scenarios returns the scenarios that STTCP_SCENARIOS names, separated by blanks. By default it
// returns each value of each list once, or with STTCP_FULL=all each pair of values, chosen with
// STTCP_SEED. Events of a minute or more only run in that form, in the first network.
func scenarios(t *testing.T) (list []scenario) {
	named := strings.Fields(os.Getenv("STTCP_SCENARIOS"))
	networks := slices.DeleteFunc(slices.Clone(networks), func(n network) bool {
		if n.needs == "" || kernelSupports(t, n.needs) {
			return false
		}
		t.Run(n.name, func(t *testing.T) { t.Skip("this kernel cannot do that: `make test-kernels`") })
		return true
	})
	events := slices.Clone(events)
	var rows [][]int
	switch {
	case len(named) > 0:
		for i := range len(networks) * len(machines) * len(events) {
			rows = append(rows, []int{i % len(networks), i / len(networks) % len(machines), i / len(networks) / len(machines)})
		}
	case labtest.Exhaustive():
		slices.SortStableFunc(events, func(a, b event) int { return cmp.Compare(a.lasts, b.lasts) })
		short := slices.IndexFunc(events, event.isLong)
		rows = pairs(labtest.Rand(t), len(networks), len(machines), short)
		for i := range events[short:] {
			rows = append(rows, []int{0, 0, short + i})
		}
	default:
		for i, e := range eventsInTurn(max(len(networks), len(machines))) {
			rows = append(rows, []int{i % len(networks), i % len(machines), e})
		}
	}
	for _, row := range rows {
		s := scenario{networks[row[0]], machines[row[1]], events[row[2]]}
		if len(named) == 0 || slices.Contains(named, s.String()) {
			list = append(list, s)
		}
	}
	if len(list) < len(named) {
		t.Fatalf("only %v of %q", list, named)
	}
	return list
}

// eventsInTurn returns at least count indexes of events. It repeats the samples, and in the long form it adds the other short events.
func eventsInTurn(count int) (list []int) {
	var samples, others []int
	for i, e := range events {
		if e.sample {
			samples = append(samples, i)
		} else if labtest.Full() && !e.isLong() {
			others = append(others, i)
		}
	}
	for i := range max(count, len(samples)) {
		list = append(list, samples[i%len(samples)])
	}
	return append(list, others...)
}

// kernelSupports reports whether a shell command succeeds in an empty host with the interface dummy0.
func kernelSupports(t *testing.T, command string) bool {
	_, err := labtest.EmptyHost(t).Run(t.Context(), "sh", "-c", "ip link add dummy0 type dummy; "+command)
	return err == nil
}

// TestManyServers kills servers one after another until one is left.
func TestManyServers(t *testing.T) {
	services, clients := scripted()
	for _, servers := range []int{3, 5} {
		if servers > 3 && !labtest.Full() {
			continue
		}
		t.Run(fmt.Sprint(servers), func(t *testing.T) {
			t.Parallel()
			p := &fixture{services: services}
			for i := range servers {
				p.servers = append(p.servers, fmt.Sprintf("s%d", i+1))
			}
			p.start(t)
			if err := p.shortenQueues(); err != nil {
				t.Fatal(err)
			}
			e := event{what: "killed-but-one", victim: "s1", lasts: time.Duration(servers-1) * 3 * time.Second, happen: killAllButOne}
			seen := p.run(t, e, clientGroup{kinds: clients, ways: []way{viaHAProxy, viaGateway}, each: 4, lead: 2 * time.Second})
			for _, k := range clients {
				if k.name == "differing" {
					continue // a connection ends with its server, and it is chance how many clients use the killed ones
				}
				if err := compare(t, e, k.name, seen[k.name]); err != nil {
					t.Error(err)
				}
			}
		})
	}
}

// compare returns an error if the clients of a kind have seen worse behind the gateway.
func compare(t *testing.T, e event, kind string, seen map[way]outcome) error {
	t.Helper()
	var others []outcome
	for _, w := range ways {
		o, ok := seen[w]
		if !ok {
			continue
		}
		t.Logf("%-12s %-8s %v", kind, w, o)
		if e.fatal {
			o.failures = max(o.failures, 2) // whether a client is connected at that moment is chance
		}
		if w != viaGateway {
			others = append(others, o)
		}
	}
	var outage time.Duration
	if e.outage {
		outage = e.lasts
	}
	err := worse(outage, seen[viaGateway], others...)
	if errors.Is(err, errStall) && !labtest.Timing() {
		t.Logf("%s: %v", kind, err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("the gateway is worse for %s: %w", kind, err)
	}
	return nil
}

// clientGroup describes the clients of a scenario.
type clientGroup struct {
	kinds []kind
	ways  []way
	each  int           // clients of each kind on each way
	lead  time.Duration // time from the first client's start to the event
}

// grace is the time that a client may need for its last request.
const grace = 3 * time.Second

// run makes the event happen while the crowd is served, and returns what each
// kind of client has seen on each way.
func (fi *fixture) run(t *testing.T, e event, c clientGroup) map[string]map[way]outcome {
	t.Helper()
	end := time.Now().Add(c.lead + e.lasts + e.rest())
	ctx, cancel := context.WithDeadline(context.Background(), end.Add(grace))
	defer cancel()
	users := c.users(fi, e, end, labtest.Seed(t))
	var all sync.WaitGroup
	for _, u := range users {
		all.Go(func() { u.work(ctx) })
	}
	err := errors.Join(pause(ctx, c.lead), e.happen(t.Context(), fi, e))
	all.Wait()
	if err != nil {
		t.Fatalf("%v: %v", e, err)
	}
	return summarise(users, fi.executedTwice())
}

// users creates the clients. They start one after another, in the first half of the lead.
func (c clientGroup) users(p *fixture, e event, end time.Time, seed uint64) (list []*user) {
	for _, k := range c.kinds {
		for _, w := range c.ways {
			for i := range c.each {
				name := strings.ReplaceAll(fmt.Sprintf("%s-%s-%d", w, k.name, i), " ", "-")
				late := c.lead / 2 * time.Duration(i) / time.Duration(c.each)
				u := &user{place: p, way: w, victim: e.victim, kind: k, name: name, late: late, end: end}
				u.random = rand.New(rand.NewPCG(seed, uint64(len(list))))
				u.promised = w == viaGateway && e.survivable && !k.differs
				if k.differs {
					// While the victim is down, any load balancer sends a client that reconnects to the other server. So such a
					// client loses a connection with each server, and the direct clients must meet both faults too.
					u.second = e.second
				}
				list = append(list, u)
			}
		}
	}
	return list
}

// summarise combines the results of clients, and finds requests that a server has executed twice.
func summarise(users []*user, twice []string) map[string]map[way]outcome {
	seen := map[string]map[way]outcome{}
	for _, u := range users {
		for _, request := range twice {
			if strings.HasPrefix(request, u.name+"-") {
				u.fail(fmt.Errorf("%w: request %s was executed twice", errWrong, request))
			}
		}
		if seen[u.kind.name] == nil {
			seen[u.kind.name] = map[way]outcome{}
		}
		seen[u.kind.name][u.way] = seen[u.kind.name][u.way].add(u.outcome)
	}
	return seen
}

// pause waits for a time that the scenario demands.
func pause(ctx context.Context, d time.Duration) error {
	wait.Sleep(ctx, d)
	return ctx.Err()
}
