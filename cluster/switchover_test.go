package cluster

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"sttcp/cluster/role"
)

// beginLateSwitchover starts a switchover to a stalled standby, and returns after one lease period.
func beginLateSwitchover(t *testing.T) (g1 *fixture, resume func(), result <-chan error) {
	g1, g2 := connectPair(t, func(g1, _ *fixture) { g1.cfg.Cluster.Timing.Lease = 200 * time.Millisecond })
	eventually(t, "a successor", func() bool { return len(query(g1.elections[0], (*role.StateMachine).Successors)) > 0 })
	g2.stall.Lock()
	done := make(chan error, 1)
	go func() { done <- g1.Switchover("front", "g2") }()
	eventually(t, "the request", func() bool { return query(g1.elections[0], (*role.StateMachine).State).Successor == "g2" })
	eventually(t, "the admission of new clients", func() bool { return !g1.plane.locksClientsOut.Load() })
	return g1, g2.stall.Unlock, done
}

func TestSwitchoverWaitsForLateStandby(t *testing.T) {
	_, resume, result := beginLateSwitchover(t)
	resume()
	if err := <-result; err != nil {
		t.Error(err)
	}
}

// The standby can still read the request after the command has given up.
func TestUnansweredSwitchoverIsNotAFailure(t *testing.T) {
	g1, resume, result := beginLateSwitchover(t)
	defer resume()
	g1.cancel() // ends the wait early
	if err := <-result; !strings.Contains(fmt.Sprint(err), "the outcome is unknown") {
		t.Errorf("the result is %v", err)
	}
}
