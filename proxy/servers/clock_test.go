package servers

import (
	"slices"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/fakeclock"
	"sttcp/takeover/clock"
)

// succeed returns the group of the next daemon, and its first effects. Meanwhile the wall clock steps by some years.
func succeed(t *testing.T, prev *Group, years int, reboots bool) (*Group, []Effect) {
	t.Helper()
	encoded, err := PersistentState{Groups: []Decisions{prev.Decisions()}}.Encode()
	if err != nil {
		t.Fatal(err)
	}
	start := StartupState{Plane: "p1", SeenAt: time.Now()}
	if reboots {
		encoded = fakeclock.Reboot(encoded)
		start = StartupState{Plane: "p2", Active: None}
	}
	m, err := Decode(fakeclock.StepWallClock(encoded, years))
	if err != nil {
		t.Fatal(err)
	}
	return New(prev.catalog, m.Restore(prev.catalog, time.Now()), start, time.Now())
}

// groupWith returns a group with one service, whose decisions change has prepared.
func groupWith(isStateful bool, change func(d *Decisions)) *Group {
	services := groupOf(serverNames, configs.Service{Name: "db", Stateful: isStateful, Legs: 2})
	d := newDecisions(services)
	d.Plane = "p1"
	d.Services[0].IsNew = false
	change(&d)
	g, _ := New(services, d, StartupState{Plane: "p1", SeenAt: time.Now()}, time.Now())
	return g
}

func frozenGroup(t *testing.T, at time.Time, limit time.Duration) *Group {
	g := groupWith(true, func(d *Decisions) { d.Servers[1].Stale = newTimedReason("lag", at) })
	if _, err := g.Do(at, Operation{Action: FreezeService, Name: "db", Limit: limit}); err != nil {
		t.Fatal(err)
	}
	return g
}

func TestStepOfClockKeepsFreeze(t *testing.T) {
	for _, years := range fakeclock.Steps {
		prev := frozenGroup(t, time.Now().Add(-time.Minute), time.Hour)
		g, effects := succeed(t, prev, years, false)
		wakesInTime := slices.ContainsFunc(effects, func(e Effect) bool {
			setTimer, isWake := e.(SetTimer)
			return isWake && setTimer.At.Equal(prev.ThawAt(0))
		})
		if !wakesInTime || g.FreezeID(0) != prev.FreezeID(0) {
			t.Errorf("%d years: the freeze %s ends at %v", years, g.FreezeID(0), g.ThawAt(0))
		}
	}
}

// After a reboot with a step back, a freeze lasts at most its limit again, and a reload does not extend that.
func TestRebootLimitsFreeze(t *testing.T) {
	rebooted, _ := succeed(t, frozenGroup(t, time.Now(), time.Hour), -8, true)
	if rest := time.Until(rebooted.ThawAt(0)); rest > time.Hour || rest < time.Hour/2 {
		t.Errorf("the freeze lasts for another %v", rest)
	}
	if reloaded, _ := succeed(t, rebooted, 0, false); !reloaded.ThawAt(0).Equal(rebooted.ThawAt(0)) {
		t.Errorf("a reload has moved the end from %v to %v", rebooted.ThawAt(0), reloaded.ThawAt(0))
	}
}

// A copy is refused if its source has lost data during the freeze.
func TestStepOfClockKeepsLossInFreeze(t *testing.T) {
	for _, reboots := range []bool{false, true} {
		for _, years := range fakeclock.Steps {
			before, _ := succeed(t, frozenGroup(t, time.Now(), 0), years, reboots)
			before.Step(time.Now(), TimerFired{})
			before.replicas.recordLoss(0, 0, "restart")
			after, _ := succeed(t, before, years, reboots)
			if !before.sources.hasLossInFreeze(0, 0) || !after.sources.hasLossInFreeze(0, 0) {
				t.Errorf("%d years, reboot %t: the loss counts as older than the freeze", years, reboots)
			}
		}
	}
}

// A connection that was opened after a server went out of sight must not prove that the server has not restarted.
func TestStepOfClockKeepsDemandForProof(t *testing.T) {
	awaySince := time.Now().Add(-time.Minute)
	for _, years := range fakeclock.Steps {
		prev := groupWith(true, func(d *Decisions) { d.Servers[1].Programs[0].AwaySince = clock.Of(awaySince) })
		g, _ := succeed(t, prev, years, false)
		var openedBy time.Time
		for _, e := range g.Step(time.Now(), CheckDone{Server: 1, Began: time.Now(), Result: Answered}) {
			if probe, isProbe := e.(ProbeLegs); isProbe {
				openedBy = probe.OpenedBy
			}
		}
		if !openedBy.Equal(awaySince) {
			t.Errorf("%d years: the probe accepts connections that were open at %v, want %v", years, openedBy, awaySince)
		}
	}
}

// The last server returns when it has passed a check since its loss of data.
func TestStepOfClockKeepsNoLastServerOut(t *testing.T) {
	for _, reboots := range []bool{false, true} {
		prev := groupWith(true, func(d *Decisions) {
			d.Servers[0].Missed = newTimedReason("restart", time.Now())
			d.Servers[1].Stale = newTimedReason("lag", time.Now())
		})
		g, _ := succeed(t, prev, -8, reboots)
		g.Step(time.Now(), DecisionsStored{g.Decisions().Number})
		g.Step(time.Now(), CheckDone{Began: time.Now(), Result: Answered})
		if missed := g.Decisions().Servers[0].Missed; missed != nil {
			t.Errorf("reboot %t: the server waits for a check after %v", reboots, missed.Since)
		}
	}
}

func TestStepOfClockKeepsDifference(t *testing.T) {
	for _, years := range fakeclock.Steps {
		prev := groupWith(false, func(*Decisions) {})
		differedAt := time.Now()
		prev.Step(differedAt, ResponsesCompared{Place: "body"})
		g, _ := succeed(t, prev, years, false)
		if until := g.differences.redundancy(0, time.Now()).Until; !until.Equal(differedAt.Add(differenceLimit)) {
			t.Errorf("%d years: the difference counts until %v", years, until)
		}
	}
}

// A host without a battery for its clock begins at 1970.
func TestLongAgoPrecedesAnyClock(t *testing.T) {
	if age := time.Unix(0, 0).Sub(LongAgo); age < 100*365*24*time.Hour {
		t.Errorf("a connection of the age %v would be a proof", age)
	}
}
