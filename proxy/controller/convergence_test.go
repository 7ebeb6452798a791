package controller

import (
	"testing"
	"time"
)

// The standbys must learn at once that the wait for the route is over. If this gateway dies before that, they take over late.
func TestEndOfRouteWaitWakesElection(t *testing.T) {
	p, _ := newFake(t, t.TempDir())
	defer p.finish(t)
	shard := p.Shard("front")
	shard.paths.services = nil // without a server to probe, the first round ends the wait
	isReported := false
	shard.SetElection(fakeElection{wake: func() { isReported = !shard.AwaitsRoute() }})
	shard.role.convergence.changeRole(true, time.Minute)
	wait, _ := shard.role.convergence.current()
	shard.route.awaitRoute(t.Context(), wait)
	if !isReported {
		t.Error("the election learns of the route only at its next tick")
	}
}
