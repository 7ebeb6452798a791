package servers

import (
	"slices"
	"time"
)

// StartupState describes the state of the data plane when the daemon starts. Ballot, Plane, Active and SeenAt apply only to
// stateful services.
type StartupState struct {
	Ballot uint64 // ballot with which this gateway obtained its lease; 0 without a cluster
	// Plane is the name of the data plane's connection table. Each new table must have a new, non-empty name.
	Plane string
	// Active is the active server that the data plane still uses from a previous daemon, or None.
	Active int
	// SeenAt is the last time at which a previous daemon with this connection table watched the stateful programs.
	SeenAt time.Time
	// Gateway is the name of this gateway.
	Gateway string
	// ExternalState applies until an event replaces it.
	ExternalState ExternalState
	// Health overrides the stored health of some servers, for example with Untested for a server that a reload added.
	Health []HealthChanged
	// Prev is the Group that the new Group replaces while the connections stay open, or nil. The differences that it has seen
	// between the servers' responses are carried over.
	Prev *Group
}

// startupRecovery decides what the stateful services can rely on from a previous daemon, and when they may begin to serve clients.
type startupRecovery struct {
	step          *currentEvent
	hardState     *hardState
	checks        *checkScheduler
	restartChecks *restartChecks
	replicas      *replicaTracker
	restarts      *restartDetector

	plane  string // see StartupState
	ballot uint64
	fresh  time.Time // time of a start after a clean stop; zero when all servers have been checked
}

// resume continues from the decisions that a previous daemon stored. It returns the server that was last active, or None.
func (su *startupRecovery) resume(start StartupState) (lastActive int) {
	lastActive = su.hardState.primary()
	su.checks.requestAll()
	seenAt := LongAgo
	switch su.hardState.decided.Plane {
	case su.plane:
		lastActive = start.Active
		seenAt = start.SeenAt
	case "":
		su.fresh = su.step.now
	default:
		su.replicas.setBackupsMissed("a gateway has crashed or was replaced, and its connections were lost")
	}
	for svc, srv := range su.hardState.statefulPrograms() {
		if !su.hardState.service(svc).IsNew {
			su.checks.recordPrevRun(svc, srv)
		}
		su.restartChecks.require(svc, srv, suspected, seenAt)
		if srv == su.hardState.primary() && lastActive == None { // the data plane has seen all its connections end
			su.restarts.suspend(svc, srv, seenAt)
		}
	}
	hasNewService := slices.ContainsFunc(su.hardState.decided.Services, func(s ServiceDecisions) bool { return s.IsNew })
	if !su.mayHaveConnections() || hasNewService {
		su.hardState.changeWhenStored(func(d *Decisions) {
			d.Plane, d.Ballot = su.plane, su.ballot
			for svc := range d.Services {
				d.Services[svc].IsNew = false
			}
		})
	}
	return lastActive
}

// mayHaveConnections reports whether the decisions on disk name this gateway's connection table and ballot. No server may be
// active before that. Otherwise a crash could look like a clean stop, and the next daemon would trust a backup that has
// missed writes.
func (su *startupRecovery) mayHaveConnections() bool {
	return su.hardState.decided.Plane == su.plane && su.hardState.decided.Ballot == su.ballot
}

func (su *startupRecovery) isComplete() bool { return su.mayHaveConnections() && su.fresh.IsZero() }

// advance completes a start after a clean stop, once every server has been checked. Until then no server is active. If the
// primary was restarted while the gateway was stopped, and no other server has all data, all servers that are not stale are
// considered in sync again. No client has received a response since the stop, so none of these servers has missed a write.
func (su *startupRecovery) advance() {
	if su.fresh.IsZero() {
		return
	}
	more := false
	for srv := range su.hardState.servers {
		if su.hardState.isStale(srv) {
			continue
		}
		for _, svc := range su.hardState.stateful {
			if p := su.checks.of(svc, srv); p.answered.IsZero() && p.failed.IsZero() {
				return
			}
		}
		more = more || su.hardState.server(srv).Missed == nil
	}
	began := su.fresh
	su.fresh = time.Time{}
	if missed := su.hardState.server(su.hardState.primary()).Missed; more || missed == nil || missed.Since.Before(began) {
		return
	}
	for srv := range su.hardState.servers {
		if missed := su.hardState.server(srv).Missed; missed != nil && !su.hardState.isStale(srv) {
			su.replicas.acceptLoss(srv)
		}
	}
}
