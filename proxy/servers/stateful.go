package servers

import (
	"cmp"

	"sttcp/proxy/types/conn"
)

// statefulPolicy is the policy of the stateful services: all use the same active server, and every server that is not stale.
type statefulPolicy struct {
	ledger   *ledger
	checks   *checks
	replicas *replicas
	restarts *restarts
	failover *failover
}

func (sp *statefulPolicy) noteHealth(e Health) {
	wentDown := sp.checks.noteHealth(e)
	if p := sp.checks.of(e.Service, e.Server); wentDown && p.hasFailedLast() {
		sp.restarts.suspend(e.Service, e.Server, p.answered)
	}
}

func (sp *statefulPolicy) active(int) int            { return sp.failover.activeServer() }
func (sp *statefulPolicy) refusesClients() bool      { return sp.failover.needsOperator() }
func (sp *statefulPolicy) triesDownServers(int) bool { return false }

func (sp *statefulPolicy) uses(v int) []conn.ServerState {
	states := make([]conn.ServerState, len(sp.ledger.servers))
	for i := range states {
		switch {
		case sp.replicas.isOut(i):
			states[i] = conn.ServerOut
		case sp.ledger.isDown(v, i) && !sp.ledger.program(v, i).IsExcused:
			states[i] = conn.ServerDown
		default:
			states[i] = conn.ServerUp
		}
	}
	return states
}

func (sp *statefulPolicy) status(v, i int) Status {
	s := sp.ledger.server(i)
	if why := cmp.Or(s.Stale, s.Missed); why != nil {
		return Status{State: Stale, Reason: why.Reason}
	}
	if s.Diverged != nil && !sp.ledger.isDown(v, i) {
		return Status{State: Diverged, Reason: s.Diverged.Reason}
	}
	return sp.checks.status(v, i)
}
