// Package consistency checks, in the manner of Jepsen, that a stateful service behaves like one server, whatever
// fails. Clients with pools of connections use Redis or PostgreSQL behind a cluster of gateways. In each round
//
//  1. the clients start with empty servers,
//  2. random faults happen, and at last a server is lost,
//  3. an operator repairs everything and brings back stale and diverged servers, while the clients continue and
//     their open connections to Redis join the returning server,
//  4. the primary is killed, so that the clients depend on these new legs, and the operator brings it back too,
//  5. a client reads all keys, and porcupine checks that the history is linearizable.
//
// TestPromises has a random operator instead, who relies on what the gateway says: see promise_test.go.
//
// A run lasts 15 seconds, with STTCP_FULL=1 45 seconds, with STTCP_FULL=all twenty minutes, or as long as STTCP_DURATION says. It
// logs the seed of its rounds; STTCP_SEED=N repeats their workloads and faults, but not the timing of their packets.
package consistency

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
)

const (
	// A patient client outwaits a failover. An impatient one closes connections with requests under way.
	patientTimeout   = 5 * time.Second
	impatientTimeout = 300 * time.Millisecond
	// enough is the number of responses that shows that the clients are served.
	enough = 200
)

// round is a workload with its faults.
type round struct {
	number   int
	seed     uint64 // of the clients
	workload workload
	timeout  time.Duration
	steps    []step
	loss     choice // the last fault
}

// step is a fault that happens for some time.
type step struct {
	fault    choice
	lasts    time.Duration
	overlaps bool // the repair comes only after the loss of a server
}

// newRound chooses a round. Every eighth one, beginning with the first, is the simplest way to reorder writes:
// the backup finds requests on all connections of a pool after a pause, and later becomes the primary.
func newRound(number int, random *rand.Rand) round {
	r := round{number: number, seed: random.Uint64()}
	if number%8 == 1 {
		r.workload, r.timeout, r.loss = blind, patientTimeout, atPrimary(rig.Killed)
		r.steps = slices.Repeat([]step{{fault: atBackup(rig.Paused), lasts: 100 * time.Millisecond}}, 3)
		return r
	}
	r.workload, r.loss = pick(random, workloads), pick(random, losses)
	r.timeout = pick(random, []time.Duration{patientTimeout, patientTimeout, impatientTimeout})
	upTo := func(milliseconds int) time.Duration {
		return time.Duration(1+random.IntN(milliseconds)) * time.Millisecond
	}
	for range 1 + random.IntN(3) {
		s := step{fault: pick(random, hiccups), lasts: upTo(400)}
		// No gateway can compare the responses that are under way when a gateway fails, and those of races differ.
		if random.IntN(2) == 0 && !r.workload.shared {
			s = step{fault: pick(random, gatewayFaults), lasts: upTo(3000)}
		}
		r.steps = append(r.steps, s)
	}
	r.steps[len(r.steps)-1].overlaps = random.IntN(3) == 0
	return r
}

// tally counts what has happened in a run.
type tally struct {
	rounds, succeeded, failed int
	failovers                 int // rounds in which the backup served the clients while the primary was lost
	takeovers                 int // rounds that ended with another active gateway
	joins                     int // of open connections
	rescues                   int // rounds in which a server that had joined connections served the clients alone
}

// hasFailovers reports whether enough histories contain a failover. Others show little: a gateway that
// never changes the primary is linearizable too.
func (t tally) hasFailovers() bool { return t.failovers > t.rounds/10 }

// hasJoins reports whether a history has depended on legs that joined.
func (t tally) hasJoins() bool { return t.rescues > 0 }

func TestConsistency(t *testing.T) {
	const spareRounds = 8 // if a busy machine has cost the backup before each failover
	for _, s := range stores {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			random, c := labtest.Rand(t), newCluster(t, s)
			var sum tally
			lacksJoins := func() bool { return s.name == redisStore.name && !sum.hasJoins() } // PostgreSQL has no session
			defer func() { t.Logf("%+v", sum) }()
			for end := time.Now().Add(duration(t)); time.Now().Before(end); {
				c.play(newRound(sum.rounds+1, random), &sum)
			}
			for i := 0; i < spareRounds && (!sum.hasFailovers() || lacksJoins()); i++ {
				c.play(newRound(sum.rounds+1, random), &sum)
			}
			if !sum.hasFailovers() {
				t.Errorf("the backup has taken over in only %d of %d rounds", sum.failovers, sum.rounds)
			}
			if lacksJoins() {
				t.Errorf("no server has joined connections and then taken over, in %d rounds with %d joins", sum.rounds, sum.joins)
			}
			if sum.failed > sum.succeeded/10 {
				t.Errorf("%d operations have failed, and only %d succeeded", sum.failed, sum.succeeded)
			}
		})
	}
}

// play runs a round and checks its history.
func (c *cluster) play(r round, sum *tally) {
	c.Logf("round %d: %s with a timeout of %v", r.number, r.workload.name, r.timeout)
	c.operate()
	for _, server := range c.servers {
		c.Must(c.load(server, ""))
	}
	h := newHistory()
	stop := c.startClients(r, h)
	defer stop()
	c.Must(served(c.Ctx, h, "before the faults"))
	before := c.roles()
	failover := before.suffer(r, h)
	c.operate()
	c.Must(served(c.Ctx, h, "after the repair"))
	after := c.roles()
	joins := c.joins.Load()
	if after.suffer(round{loss: atPrimary(rig.Killed)}, h) && joins > 0 {
		sum.rescues++
	}
	c.operate()
	c.Must(served(c.Ctx, h, "after the second repair"))
	stop()
	sum.joins += int(c.joins.Swap(0))
	succeeded, failed := h.counts()
	sum.rounds, sum.succeeded, sum.failed = sum.rounds+1, sum.succeeded+succeeded, sum.failed+failed
	if failover && after.primary != before.primary {
		sum.failovers++
	}
	if after.active != before.active {
		sum.takeovers++
	}
	c.Logf("%d operations succeeded, %d failed; primary %s, then %s; active %s, then %s", succeeded, failed,
		before.primary.Name, after.primary.Name, before.active.Host.Name, after.active.Host.Name)
	c.Must(errors.Join(c.readAll(h), h.check()))
}

// suffer causes the faults of a round and repairs them. It reports whether the clients were served without the lost
// server. They need not be: the other server may be stale or diverged, or an overlapping fault prevents it.
func (r roles) suffer(plan round, h *history) (survived bool) {
	r.Logf("%s is the primary, and %s is active", r.primary.Name, r.active.Host.Name)
	var repairs []rig.Repair
	begin := func(choose choice, howLong string) rig.Repair {
		victim, fault := choose(r)
		repair, err := fault.Begin(r.Ctx, &r.Scene, victim)
		r.Must(err)
		r.Logf("%.4f %s: %s %s", time.Since(h.began).Seconds(), victim.Name, fault.Name, howLong)
		return repair
	}
	await := func(limit time.Duration) bool {
		ctx, cancel := context.WithTimeout(r.Ctx, limit)
		defer cancel()
		return served(ctx, h, "during the faults") == nil
	}
	defer r.racing.Store(false)
	for i, s := range plan.steps {
		r.racing.Store(plan.workload.shared && i == len(plan.steps)-1)
		repair := begin(s.fault, fmt.Sprintf("for %v (overlaps the loss: %t)", s.lasts, s.overlaps))
		time.Sleep(s.lasts)
		if s.overlaps {
			repairs = append(repairs, repair)
			continue
		}
		r.Must(repair())
		await(time.Second) // the next fault comes even if the clients still wait
	}
	repairs = append(repairs, begin(plan.loss, "until the failover"))
	survived = await(patientTimeout)
	for _, repair := range repairs {
		r.Must(repair())
	}
	return survived
}

// served waits until the clients have got enough further responses.
func served(ctx context.Context, h *history, when string) error {
	before, _ := h.counts()
	return lab.Until(ctx, "responses "+when, func() error {
		if now, _ := h.counts(); now-before < enough {
			return fmt.Errorf("the clients have got %d of %d", now-before, enough)
		}
		return nil
	})
}

// duration returns the time after which no further round begins.
func duration(t *testing.T) time.Duration {
	return labtest.Duration(t, labtest.Size(15*time.Second, 45*time.Second, 20*time.Minute))
}
