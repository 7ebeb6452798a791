package insync

import (
	"testing"
	"time"

	"sttcp/takeover/replica"
)

const length = 400 // milliseconds, like all times in these tests

var lan = Config{Length: length * time.Millisecond, Renewal: length / 4 * time.Millisecond, MaxGap: 600 * time.Millisecond}

func at(ms int) time.Time { return time.Unix(1000, 0).Add(time.Duration(ms) * time.Millisecond) }

type event func(*StandbySyncTracker)

func promised(node string, ms int) event {
	return func(w *StandbySyncTracker) { w.Accept(node, at(ms), lan.Length) }
}
func silent(ms int) event   { return func(w *StandbySyncTracker) { w.RecordSilence(at(ms)) } }
func replied(ms int) event  { return func(w *StandbySyncTracker) { w.RecordReply(at(ms)) } }
func heard(ms int) event    { return func(w *StandbySyncTracker) { w.RecordContact(at(ms)) } }
func answered(ms int) event { return func(w *StandbySyncTracker) { w.RecordAnswer("g1", at(ms)) } }
func paused(ms, until int) event {
	return func(w *StandbySyncTracker) { w.RecordPause(at(ms), "g1", at(until)) }
}
func closed(node string, ms int) event {
	return func(w *StandbySyncTracker) { w.RecordStreamClosed(at(ms), node) }
}
func opened(node string) event { return func(w *StandbySyncTracker) { w.RecordStreamOpened(node) } }
func noRoom(node string) event { return func(w *StandbySyncTracker) { w.RecordNoRoom(node) } }
func serves(node string, ms int) event {
	return func(w *StandbySyncTracker) { w.RecordReport(at(ms), node, true) }
}
func standsBy(node string, ms int) event {
	return func(w *StandbySyncTracker) { w.RecordReport(at(ms), node, false) }
}

// Each script begins with a sync promise of g1 that was requested at time 0.
func TestScripts(t *testing.T) {
	const all, verdicts, none = replica.TrustAll, replica.TrustVerdicts, replica.TrustNone
	shortSyncPromise := func(w *StandbySyncTracker) { w.Accept("g1", at(400), 100*time.Millisecond) }
	for _, script := range []struct {
		name      string
		events    []event
		now       int
		want      replica.TrustLevel
		mustCheck bool
	}{
		{"fresh pledge", nil, 110, all, false},
		{"overdue pledge", nil, 200, all, true},
		{"expired pledge", nil, 400, none, false},
		{"renewed pledge", []event{promised("g1", 300)}, 400, all, false},
		{"giver has shorter timing", []event{shortSyncPromise}, 500, none, false},
		{"served here since", []event{(*StandbySyncTracker).Reset}, 100, none, false},
		{"no room", []event{noRoom("g1")}, 100, none, false},
		{"no room for another gateway's shard", []event{noRoom("g3")}, 100, all, false},

		{"crash", []event{silent(200), heard(90)}, 700, all, true},
		{"crash, and a slow lease", []event{silent(200), silent(700), silent(1200)}, 1700, all, true},
		{"check comes late", []event{silent(400), silent(500)}, 600, none, false},
		{"address replies again", []event{silent(200), replied(500), silent(600)}, 700, none, false},
		{"SYNs were lost", []event{silent(200), promised("g1", 100)}, 600, none, false},
		{"standby hangs after the crash", []event{silent(200), silent(900)}, 1000, none, false},
		{"firewall blocks the link's port", []event{silent(200), heard(450)}, 600, none, false},
		{"third gateway takes over", []event{silent(200), serves("g3", 500), silent(600)}, 700, none, false},
		{"third gateway serves too", []event{serves("g3", 50)}, 100, none, false},
		{"third gateway pledges", []event{serves("g3", 500), promised("g3", 600)}, 700, all, false},
		{"third gateway stands by", []event{standsBy("g3", 100), closed("g3", 100)}, 500, none, false},

		{"daemon dies", []event{closed("g1", 50), replied(500), replied(1000), silent(1500)}, 1600, verdicts, true},
		{"daemon and host die", []event{closed("g1", 50), silent(200)}, 600, all, true},
		{"stream closes late", []event{closed("g1", 400)}, 500, none, false},
		{"daemon restarts", []event{closed("g1", 50), opened("g1")}, 500, none, false},
		{"only the stream dies", []event{closed("g1", 50), heard(450)}, 500, none, false},
		{"standby hangs after the daemon's end", []event{closed("g1", 50), silent(700)}, 800, none, false},

		{"long handover", []event{paused(20, 750), promised("g1", 10)}, 700, all, true},
		{"pause comes late", []event{paused(400, 1100)}, 500, none, false},
		{"handover, and a slow lease", []event{standsBy("g1", 50), answered(600), heard(1000)}, 1100, all, true},
		{"clean stop", []event{standsBy("g1", 50), closed("g1", 60), replied(40), silent(600)}, 1100, all, true},
		{"gateway stands by late", []event{standsBy("g1", 400), answered(450)}, 500, none, false},
		{"gateway serves again", []event{standsBy("g1", 50), serves("g1", 300)}, 500, none, false},
		{"handover to an unseen gateway", []event{standsBy("g1", 50), replied(200), answered(300)}, 350, none, false},
	} {
		w := New(lan)
		promised("g1", 0)(w)
		for _, e := range script.events {
			e(w)
		}
		got, reason := w.Trust(at(script.now))
		if got != script.want || (reason == "") != (got == all) {
			t.Errorf("%s: trusts %v, because %q; want %v", script.name, got, reason, script.want)
		}
		if mustCheck := w.MustCheck(at(script.now)); mustCheck != script.mustCheck {
			t.Errorf("%s: MustCheck is %t", script.name, mustCheck)
		}
	}
}
