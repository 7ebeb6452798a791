package servers

import (
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
)

// step makes one random event happen. `faults` determines whether this can be a fault.
func (w *world) step(faults bool) {
	w.now = w.now.Add(time.Millisecond)
	w.wake()
	w.checkStatus()
	s, c := w.rng.IntN(2), w.rng.IntN(len(w.clients))
	if w.rng.IntN(50) == 0 {
		w.hosts[s].snapshot = w.hosts[s].data
	}
	if faults && w.rng.IntN(w.calm) == 0 {
		w.fault(s, c)
		return
	}
	actions := []func() bool{
		w.daemon, w.daemon, w.daemon, w.write, w.write, w.check, w.countConnections, w.countConnections, w.closeIdle, w.probe,
		func() bool { return w.connect(c) }, func() bool { return w.request(c) }, func() bool { return w.deliver(c, s) },
		func() bool { return w.deliver(c, s) }, func() bool { return w.execute(c, s) }, func() bool { return w.answer(c) },
		func() bool { return w.executeOrphans(s) }, func() bool { return w.openWatch(s) },
	}
	if faults && w.rng.IntN(8) == 0 && w.repair() {
		return
	}
	for range 20 {
		if actions[w.rng.IntN(len(actions))]() {
			return
		}
	}
}

// fault causes a random fault, of those that this schedule has, or repairs one.
func (w *world) fault(s, c int) {
	faults := []func() bool{
		func() bool { return w.crash(s) }, func() bool { return w.powerOff(s) }, func() bool { return w.hang(s) }, func() bool { return w.cut(s) },
		func() bool { return w.vanish(c) }, func() bool { return w.vanish(c) }, w.killDaemon, w.differ, w.operate, w.operate, w.crashMachine, w.stop,
		func() bool { return w.crash(s) }, w.reload, func() bool { return w.crash(s) && w.start(s) },
	}
	repairs := []func() bool{
		func() bool { return w.start(s) }, func() bool { return w.start(1 - s) }, func() bool { return w.heal(s) }, func() bool { return w.heal(1 - s) }, w.restartDaemon,
	}
	if w.rng.IntN(2) == 0 {
		repairs[w.rng.IntN(len(repairs))]()
	} else if kind := w.rng.IntN(len(faults)); w.kinds&(1<<kind) != 0 {
		faults[kind]()
	}
}

// recover ends all faults. Then a server must become active again, unless an operator has to decide.
func (w *world) recover() {
	w.logf("all faults end")
	w.calm = 0
	w.restartDaemon()
	for s := range w.hosts {
		w.heal(s)
		w.heal(s)
	}
	const steps = 600 // of a millisecond each
	// The group waits for exitTime before it trusts a server that has closed a connection.
	for n := 0; n < steps || w.active[0] == None && n < steps+int(exitTime.Milliseconds()); n++ {
		for s := range w.hosts {
			w.start(s)
		}
		if w.step(false); w.err != nil {
			return
		}
	}
	r := w.group.hardState.decided
	for v, s := range r.Services {
		if s.FreezeLimit > 0 {
			w.fail("the freeze of service %d has outlasted its limit", v)
		}
	}
	diverged := slices.ContainsFunc(r.Servers, func(s ServerDecisions) bool { return s.Diverged != nil })
	if w.active[0] == None && !(diverged && r.Servers[r.Primary].Missed != nil) {
		w.fail("no server is active at the end")
	}
}

func randomRuns() int { return labtest.Size(1000, 5000, 100_000) }

// TestRandom runs random schedules of events and faults.
func TestRandom(t *testing.T) {
	seen := map[string]int{}
	for _, seed := range labtest.Seeds(t, randomRuns()) {
		w := play(seed, false)
		for what, n := range w.seen {
			seen[what] += n
		}
		if w.err != nil {
			w = play(seed, true)
			t.Fatalf("seed %d: %v\n%s", seed, w.err, strings.Join(w.log[max(0, len(w.log)-400):], "\n"))
		}
	}
	t.Logf("reached: %v", seen)
}

// play runs the schedule with a seed.
func play(seed uint64, verbose bool) *world {
	w := newWorld(seed, verbose)
	for range 500 {
		if w.step(true); w.err != nil {
			return w
		}
	}
	w.recover()
	return w
}
