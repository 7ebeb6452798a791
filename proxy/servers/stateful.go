package servers

import (
	"cmp"

	"sttcp/proxy/types/conn"
)

// statefulPolicy is the policy of the stateful services: they share one active server, and send requests to every server that
// is not stale.
type statefulPolicy struct {
	hardState *hardState
	checks    *checkScheduler
	replicas  *replicaTracker
	restarts  *restartDetector
	failover  *primarySelector
}

func (sp *statefulPolicy) onHealthChanged(e HealthChanged) {
	wentDown := sp.checks.onHealthChanged(e)
	if p := sp.checks.of(e.Service, e.Server); wentDown && p.hasFailedLast() {
		sp.restarts.suspend(e.Service, e.Server, p.answered)
	}
}

func (sp *statefulPolicy) active(int) int            { return sp.failover.activeServer() }
func (sp *statefulPolicy) refusesClients() bool      { return sp.failover.needsOperator() }
func (sp *statefulPolicy) triesDownServers(int) bool { return false }

func (sp *statefulPolicy) uses(svc int) []conn.ServerState {
	states := make([]conn.ServerState, len(sp.hardState.servers))
	for srv := range states {
		switch {
		case sp.replicas.isOut(srv):
			states[srv] = conn.ServerOut
		case sp.hardState.isDown(svc, srv) && !sp.hardState.program(svc, srv).IsExcused:
			states[srv] = conn.ServerDown
		default:
			states[srv] = conn.ServerUp
		}
	}
	return states
}

func (sp *statefulPolicy) status(svc, srv int) Status {
	s := sp.hardState.server(srv)
	if why := cmp.Or(s.Stale, s.Missed); why != nil {
		return Status{State: Stale, Reason: why.Reason}
	}
	if s.Diverged != nil && !sp.hardState.isDown(svc, srv) {
		return Status{State: Diverged, Reason: s.Diverged.Reason}
	}
	return sp.checks.status(svc, srv)
}
