package role

import (
	"flag"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/mutate"
)

var schedules = flag.Int("schedules", 600, "random schedules")

// TestRandom starts a cluster, and disturbs it. No service may ever have two holders, lose a decision, or continue with old
// sequence numbers. The start gives the lease to one gateway for good, lateness moves nothing and costs no backup, and the cluster
// always settles.
func TestRandom(t *testing.T) {
	for _, seed := range labtest.Seeds(t, *schedules) {
		w := newWorld(seed)
		w.startSlowly()
		switch {
		case seed%3 == 0:
			w.beLate()
		case seed%12 == 1:
			w.stallBeforeSync()
		case seed%60 == 2:
			w.hangActiveDisk()
		case seed%60 == 5:
			w.starveBeforeSync()
		default:
			w.fail()
		}
		if w.broken != nil {
			t.Fatalf("seed %d: %v", seed, w.broken)
		}
	}
}

// startSlowly starts the daemons at about the same time. Their streams open late, and their disks may be slow.
func (w *world) startSlowly() {
	spread := w.upTo(2 * leaseTime)
	for _, h := range w.hosts {
		h.startsAt = w.upTo(spread)
		h.fsync = w.upTo(spread / 2)
		for _, other := range w.hosts {
			w.splitUntil[h.index][other.index] = w.upTo(2 * spread)
		}
	}
	w.pass(2 * spread)
	w.settle()
	w.require(w.moves == 1, "the start moves the lease")
}

// settle waits until the cluster has been in order for two leases.
func (w *world) settle() {
	const limit = 20 * leaseTime // for a pause, a long lease, and a takeover with slow disks
	began, calmSince := w.now, w.now
	for w.now-calmSince < 2*leaseTime && w.broken == nil {
		moves := w.moves
		w.pass(step)
		if !w.isInOrder() || w.moves != moves {
			calmSince = w.now
		}
		w.require(calmSince-began < limit, "the cluster does not settle")
	}
}

// isInOrder reports whether all daemons run, and each virtual IP is at one host, which serves and has stored its decisions
// at all voters.
func (w *world) isInOrder() bool {
	if slices.ContainsFunc(w.hosts, func(h *host) bool { return !w.isRunning(h) || h.reload != nil }) {
		return false
	}
	for _, c := range w.hosts[0].file {
		h := w.onlyHostWith(c.address)
		if h == nil || !w.serves(h, c.services[0]) {
			return false
		}
		if s := h.shard(c.name); s.decided == nil || s.proposal != nil || len(s.candidate.LateVoters()) > 0 {
			return false
		}
	}
	return true
}

func (w *world) onlyHostWith(address int) (only *host) {
	for _, h := range w.hosts {
		if !w.hasAddress(h, address) {
			continue
		}
		if only != nil {
			return nil
		}
		only = h
	}
	return only
}

// anyHost prefers the active gateway.
func (w *world) anyHost() *host {
	if active := w.onlyHostWith(0); active != nil && w.IntN(2) == 0 {
		return active
	}
	return w.hosts[w.IntN(len(w.hosts))]
}

func (w *world) setDisks(fsync time.Duration) {
	w.record("all disks take %v", fsync)
	for _, h := range w.hosts {
		h.fsync = fsync
	}
}

func (w *world) pause(h *host, d time.Duration) {
	w.record("%s pauses for %v", h.name, d)
	h.pausedUntil = w.now + d
}

func (w *world) split(h *host, d time.Duration) {
	w.record("%s is split off for %v", h.name, d)
	for _, other := range w.hosts {
		w.splitUntil[h.index][other.index] = w.now + d
		w.splitUntil[other.index][h.index] = w.now + d
	}
}

// beLate makes some things late, one after the other. Nothing fails, so nothing may move. At last the active gateway is split off
// for good, and another gateway must take over.
func (w *world) beLate() {
	for range 2 {
		w.setDisks(0)
		w.decide()
		pauses := w.pauses
		mayPause := w.delaySomething()
		w.settle()
		w.require(mayPause || w.pauses == pauses, "a needless pause")
		w.require(w.moves == 1 && w.standBys == 0, "a needless move")
	}
	if w.broken == nil && w.IntN(4) == 0 {
		w.setDisks(0)
		w.split(w.onlyHostWith(0), forever)
		w.pass(10 * leaseTime)
		w.require(w.isServed(), "an endless pause")
	}
}

func (w *world) delaySomething() (mayPause bool) {
	h := w.anyHost()
	switch w.IntN(9) {
	case 0:
		w.setDisks(w.upTo(4 * leaseTime))
		return false
	case 1:
		w.setDisks(w.upTo(heartbeat))
		w.beginReload(h, w.upTo(2*leaseTime))
		return false
	case 2:
		w.setDisks(w.upTo(2 * leaseTime))
		w.pause(h, w.upTo(leaseTime*3/2))
	case 3:
		for _, voter := range w.hosts {
			if !w.hasAddress(voter, 0) {
				w.pause(voter, w.upTo(4*leaseTime))
			}
		}
	case 4:
		d := w.upTo(4 * leaseTime)
		w.split(h, d)
		w.pass(d)
	case 5:
		w.raiseFalseAlarm(h)
	case 6: // the nodes are virtual machines on one host
		d := w.upTo(8 * leaseTime)
		for _, each := range w.hosts {
			w.pause(each, d)
		}
	case 7:
		w.takeSnapshotOfStorage()
	case 8:
		w.starve()
	}
	return true
}

// takeSnapshotOfStorage stops all disks for a long time, and lets the lease lapse. One of the other nodes may be paused too.
func (w *world) takeSnapshotOfStorage() {
	active, d := w.onlyHostWith(0), w.upTo(2*promiseTime)
	if w.IntN(2) == 0 {
		w.pause(w.hosts[(active.index+1)%len(w.hosts)], d)
	}
	w.setDisks(d)
	w.pause(active, leaseTime)
	w.pass(leaseTime + w.upTo(2*d)) // the disks may stay slow for the second write too, which has the value
	w.setDisks(0)
	w.pass(d)
}

// starve gives the daemons the processor so rarely that each reply is older than a lease when it is read.
func (w *world) starve() {
	for range 6 * pauseLeases {
		for _, each := range w.hosts {
			w.pause(each, leaseTime)
		}
		w.pass(leaseTime + step)
	}
}

// stallBeforeSync restarts the standbys. While they receive the connections, the active gateway is away for so long that it loses the
// address. It must get the address back, because any other gateway would make the backups stale. If it dies, they must take over.
func (w *world) stallBeforeSync() {
	w.setDisks(w.upTo(heartbeat))
	w.switchOver(w.anyHost())
	if w.settle(); w.broken != nil {
		return
	}
	active, blindLeads := w.onlyHostWith(0), w.blindLeads
	w.restartStandbys()
	switch w.IntN(3) {
	case 0:
		w.pause(active, w.upTo(returnTime+2*leaseTime))
	case 1:
		w.split(active, w.upTo(returnTime+pauseLeases*leaseTime))
	case 2:
		w.beginReload(active, w.upTo(returnTime+restartLeases*leaseTime))
	}
	w.pass(leaseTime)
	w.settle()
	w.require(w.blindLeads == blindLeads, "a slow gateway costs the backups")
	w.kill(active, forever)
	w.pass(returnTime + 6*leaseTime)
	w.require(w.isServed(), "an endless wait for a dead gateway")
}

// hangActiveDisk hangs the active gateway's disk for good, and lets it reach only so many voters that it has a bare majority of
// promises. A standby with a good disk must take over, and must be in sync.
func (w *world) hangActiveDisk() {
	if w.broken != nil {
		return
	}
	active, blindLeads := w.onlyHostWith(0), w.blindLeads
	w.setDisks(0)
	active.fsync = forever
	others := slices.DeleteFunc(slices.Clone(w.hosts), func(h *host) bool { return h == active })
	for _, other := range others[len(others)/2:] {
		w.splitUntil[active.index][other.index] = forever
		w.splitUntil[other.index][active.index] = forever
	}
	w.pause(active, leaseTime)
	w.pass(promiseTime + 2*pauseLeases*leaseTime)
	w.require(w.isServed(), "a hung disk keeps the address")
	w.require(w.blindLeads == blindLeads, "a hung disk costs the backups")
}

// starveBeforeSync starves all daemons for longer than the active gateway waits for a promised lease, while no standby is in sync.
func (w *world) starveBeforeSync() {
	if w.broken != nil {
		return
	}
	w.setDisks(0)
	w.restartStandbys()
	for range 4 {
		w.starve()
	}
	w.settle()
	w.require(w.moves == 1 && w.standBys == 0, "a starved gateway gives way to a standby that is not in sync")
}

// restartStandbys restarts the other gateways, which then never receive all connections.
func (w *world) restartStandbys() {
	active := w.onlyHostWith(0)
	w.snapshot = forever
	for _, h := range w.hosts {
		if h != active && !h.isWitness {
			w.kill(h, 0)
		}
	}
	w.pass(2 * leaseTime)
}

// raiseFalseAlarm makes one gateway miss another gateway's messages. Then the address is silent for less than a lease.
func (w *world) raiseFalseAlarm(h *host) {
	suspicious := w.hosts[(h.index+1)%2]
	w.record("%s suspects %s", suspicious.name, h.name)
	w.splitUntil[h.index][suspicious.index] = w.now + leaseTime*3/2
	w.pass(leaseTime / 2)
	h.cutUntil = w.now + heartbeat
	w.pass(leaseTime)
}

// fail makes many things fail at once, and then repairs everything.
func (w *world) fail() {
	w.isLossy = w.IntN(2) == 0
	hasEdits := w.IntN(2) == 0
	for range 12 {
		h := w.anyHost()
		if hasEdits {
			h.file = files[w.IntN(len(files))]
		}
		w.disturb(h, w.upTo(w.upTo(8*leaseTime)))
		w.pass(w.upTo(leaseTime))
		w.decide()
		w.pass(w.upTo(leaseTime))
	}
	w.record("all is repaired")
	w.isLossy = false
	clear(w.splitUntil[:])
	for _, h := range w.hosts {
		h.cutUntil, h.pausedUntil, h.startsAt = 0, 0, 0
		if hasEdits {
			h.file = w.hosts[0].file
			w.beginReload(h, 0)
		}
	}
	w.settle()
}

func (w *world) disturb(h *host, d time.Duration) {
	switch w.IntN(10) {
	case 0:
		w.record("%s is cut off for %v", h.name, d)
		h.cutUntil = w.now + d
	case 1:
		w.split(h, d)
	case 2:
		to := w.anyHost()
		w.record("%s does not reach %s for %v", h.name, to.name, d)
		w.splitUntil[h.index][to.index] = w.now + d
	case 3:
		w.pause(h, d)
	case 4:
		w.record("%s crashes", h.name)
		w.kill(h, d)
	case 5:
		w.record("%s loses power", h.name)
		w.kill(h, d)
		h.isOff = true
		h.kernel = kernel{}
	case 6:
		w.beginReload(h, d)
	case 7:
		w.setDisks(d / 6)
	case 8:
		w.switchOver(h)
	case 9:
		w.restartOthersInReload(h, d)
	}
}

// restartOthersInReload cuts a gateway off while it has the long lease of a reload, and restarts the other voters. Separate faults
// rarely meet in this way.
func (w *world) restartOthersInReload(h *host, d time.Duration) {
	w.beginReload(h, d)
	w.pass(heartbeat)
	w.record("%s is cut off for %v, and all others restart", h.name, d)
	h.cutUntil = w.now + d
	for _, other := range w.hosts {
		if other != h {
			w.kill(other, 0)
		}
	}
}

func (w *world) switchOver(h *host) {
	if !w.isRunning(h) {
		return
	}
	for _, s := range h.shards {
		if successors := s.Successors(); s.IsServing() && len(successors) > 0 {
			w.record("%s hands %s over to %s", h.name, s.name, successors[0])
			s.RequestSwitchover(w.clock(h), successors[0])
		}
	}
}

// Renewals go on while the other voters' disks hang, so the status must name these voters.
func TestHungDisksAreAnObstacle(t *testing.T) {
	w := newWorld(1)
	w.settle()
	active := w.onlyHostWith(0)
	w.setDisks(forever)
	active.fsync = 0
	w.decide()
	w.pass(2 * leaseTime)
	if obstacle := active.shards[0].Obstacle(w.clock(active)); !strings.Contains(obstacle, "waiting for the disks of g2, ") {
		t.Errorf("obstacle: %q", obstacle)
	}
}

// TestMutations checks that the simulation finds each broken rule. It compiles the package once for each, so without
// STTCP_FULL=1 it only checks that the mutations still apply.
func TestMutations(t *testing.T) {
	const voter, candidate, election = "../lease/voter.go", "../lease/candidate.go", "../election/election.go"
	for _, m := range []struct{ name, file, old, new string }{
		{"a renewal waits for the disk", voter, "if i < 0 {", "if i < 0 || v.isDirty || v.writing != nil {"},
		{"a voter reports decisions from its memory", voter, "v.stored.valuesOf", "v.state.valuesOf"},

		{"a short lapse ends the lease period", "lease.go", "pauseLeases = 5", "pauseLeases = 1"},
		{"the daemon's own pause counts", "lease.go", "min(elapsed, m.c.Heartbeat)", "elapsed"},
		{"unread replies count as silence", "lease.go", "elapsed > m.c.Heartbeat", "false"},
		{"a voter is silent while it writes", voter, "return v.grant(node, r), true", "a = v.grant(node, r); return a, a.Granted > 0"},
		{"the wait for all disks has a limit", "lease.go", "support != lease.AwaitsDisks", "true"},
		{"writing the value is not writing", "../lease/support.go", "a.Granted == 0 || lacksValue", "a.Granted == 0 || lacksValue && false"},
		{"promises are awaited forever", "lease.go", "m.RequestSwitchover(now, successors[0])", ""},
		{"a gateway that is not in sync does not wait", "candidacy.go", " || m.awaitsLastHolder(now)", ""},
		{"a gateway that is not in sync waits forever", "candidacy.go", "now.Sub(c.abandonedAt) < m.c.Timeout+returnTime", "true"},
		{"another holder is ignored", "lease.go", "m.candidate.IsSuperseded()", "false"},
		{"the pause has no end", "lease.go", "return noMajority", ""},
		{"an expired address is renewed", "lifetime.go", "m.mustAwaitLease(now)", "false"},

		{"a reload has the usual lease", "lease.go", "restartLeases = 5", "restartLeases = 1"},
		{"a reload has the usual lifetime", "lifetime.go", "max(m.c.Timeout, m.leasePeriod.until.Sub(now))", "m.c.Timeout"},
		{"a voter forgets the long lease", voter, "now + int64(p.Length)", "now + int64(time.Second)"},

		{"a gateway takes over before it has the lease", election, "if !m.c.NeedsLease {", "if true {"},
		{"a holder keeps a ballot that a voter refuses", candidate, "a.NeedsHigherBallot", "false"},
		{"no candidate withdraws", election, "p.IsCandidate && ", "false && "},
		{"a lease is known by its name", candidate, "cfg.Voters = sorted", "cfg.Scope = AddressScope{cfg.Shard}; cfg.Voters = sorted"},
		{"joined leases keep only one value", candidate, "len(needed) <= 1", "true"},
	} {
		t.Run(m.name, func(t *testing.T) {
			out, hasRun := mutate.Mutation{File: m.file, Old: m.old, New: m.new}.Test(t, "^TestRandom$")
			_, trace, found := strings.Cut(out, "invariant broken: ")
			if hasRun && !found {
				t.Fatalf("the simulation does not find it:\n%s", out)
			}
			firstLine, _, _ := strings.Cut(trace, "\n")
			t.Log(firstLine)
		})
	}
}
