package election

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
)

// askRivals does for one step what a cluster.LocalNode does for a hold.
func (s *simulation) askRivals(g *gateway) {
	for name, seenAt := range g.lastSeen {
		if s.now.Sub(seenAt) == heartbeat {
			g.SetPeerLate(s.now, name)
		}
	}
	for name := range g.Rivals() {
		if p := s.all[name]; p.daemon && reach(p, g) && !p.MayBeTakingOver() {
			g.SetPeerTerm(s.now, s.now, name, p.State().Term)
		}
	}
	if len(g.Rivals()) > 0 {
		g.SetServersReached(s.now, s.now, !g.cut)
	}
}

// TestRandomOutages cuts the active gateway off for a random time, perhaps with others. It must hold its packets before another gateway
// takes over, and must never forward beside a successor. If nobody has taken over, it must resume as soon as the others can answer.
func TestRandomOutages(t *testing.T) {
	for _, seed := range labtest.Seeds(t, *schedules) {
		r := rand.New(rand.NewPCG(seed, 0))
		s := started(t, []string{"g1", "g2", "g3"}[:2+r.IntN(2)]...)
		for range 10 {
			first := s.all[s.active()[0]]
			require := func(holds bool, otherwise string) {
				if !holds {
					t.Fatalf("seed %d: %s %s\n%s", seed, first.name, otherwise, strings.Join(s.log, "\n"))
				}
			}
			for _, name := range s.names {
				s.all[name].cut = name == first.name || r.IntN(3) == 0
			}
			for i := range r.IntN(int(3 * timeout / step)) {
				if i == int(checkTime/step) {
					first.SetEligibility(s.now, Impaired, nil)
				}
				s.pass(step)
				require(len(s.active()) == 1 || first.MustHold(), "would forward beside its successor")
			}
			isReplaced := len(s.active()) > 1
			for _, g := range s.all {
				g.cut = false
			}
			first.SetEligibility(s.now, Eligible, nil)
			s.pass(2 * step)
			require(!first.MustHold(), "still holds")
			require(first.address != isReplaced, "has the wrong role")
			s.pass(settled)
		}
	}
}

// TestHoldScripts plays the events after a standby has fallen silent, a heartbeat apart. An event in capitals must leave the gateway holding.
func TestHoldScripts(t *testing.T) {
	for name, script := range map[string]string{
		"only the standby has died":                  "late reply gone reply silence",
		"gossip notices the outage first":            "gone SILENCE answer",
		"a short outage ends during the check":       "late answer silence",
		"an old state is not an answer":              "late SILENCE STATE OLD-ANSWER answer",
		"a check from before the silence":            "late old-silence reply",
		"nobody answers for a lease":                 "late SILENCE REPLY TICK TICK TICK TICK tick",
		"the outage returns":                         "late SILENCE REPLY TICK TICK SILENCE REPLY TICK TICK TICK TICK tick",
		"the standby could not have taken over":      "impaired-standby late silence",
		"a firewall drops only this host's checks":   "late SILENCE TICK TICK TICK TICK TICK TICK TICK TICK TICK tick",
		"a long outage fails the health checks too":  "late SILENCE IMPAIRED TICK TICK TICK TICK TICK TICK TICK TICK TICK TICK",
		"the successor answers before its new state": "late SILENCE successor",
	} {
		now := time.Unix(1e9, 0)
		m := New(Config{Self: "g1", Gateways: []string{"g1", "g2"}, Heartbeat: heartbeat, Timeout: timeout, CheckTime: checkTime}, true, 1, now)
		standby := Advertisement{Term: 1, Eligibility: Eligible, Synced: true}
		m.SetPeerState(now, "g2", standby)
		before := now
		events := map[string]func(){
			"late":             func() { m.SetPeerLate(now, "g2") },
			"gone":             func() { m.RemovePeer(now, "g2") },
			"reply":            func() { m.SetServersReached(now, now, true) },
			"silence":          func() { m.SetServersReached(now, now, false) },
			"old-silence":      func() { m.SetServersReached(now, before, false) },
			"answer":           func() { m.SetPeerTerm(now, now, "g2", 1) },
			"old-answer":       func() { m.SetPeerTerm(now, before, "g2", 1) },
			"successor":        func() { m.SetPeerTerm(now, now, "g2", 2) },
			"state":            func() { m.SetPeerState(now, "g2", standby) },
			"impaired-standby": func() { m.SetPeerState(now, "g2", Advertisement{Term: 1, Eligibility: Impaired}) },
			"impaired":         func() { m.SetEligibility(now, Impaired, nil) },
			"tick":             func() { m.Tick(now) },
		}
		for i, event := range strings.Fields(script) {
			now = now.Add(heartbeat)
			events[strings.ToLower(event)]()
			if want := event == strings.ToUpper(event); m.MustHold() != want {
				t.Errorf("%s: after event %d, %s, holding is %t", name, i, event, !want)
			}
		}
		if isReplaced := strings.HasSuffix(script, "successor"); m.State().Active == isReplaced || m.State().Synced == isReplaced {
			t.Errorf("%s: the state is %+v", name, m.State())
		}
	}
}
