package role

import (
	"slices"
	"testing"
	"time"

	"sttcp/cluster/election"
)

// TestHoldEffects checks that a hold is renewed, and that only a gateway that stays active ends it. A standby's data plane would forward
// the packets that still arrive.
func TestHoldEffects(t *testing.T) {
	for term, want := range map[uint64][]bool{1: {true, true, false}, 2: {true, true}} {
		now := time.Unix(1e6, 0)
		c := Config{Self: "g1", Gateways: []string{"g1", "g2"}, Heartbeat: heartbeat, Timeout: leaseTime}
		m := New(c, InheritedState{HasAddress: true, Term: 1}, now)
		var got []bool
		stepAll := func() {
			for effect := m.Step(now); effect != nil; effect = m.Step(now) {
				if hold, isHold := effect.(Hold); isHold {
					got = append(got, hold.On)
				}
			}
			now = now.Add(heartbeat)
		}
		m.SetPeerState(now, "g2", election.Advertisement{Term: 1, Eligibility: election.Eligible})
		m.SetPeerLate(now, "g2")
		m.SetServersReached(now, now, false)
		stepAll()
		stepAll()
		m.SetPeerTerm(now, now, "g2", term)
		stepAll()
		stepAll()
		if !slices.Equal(got, want) {
			t.Errorf("the standby has term %d: the holds are %v, want %v", term, got, want)
		}
	}
}
