package servers

import (
	"slices"
	"time"
)

// primarySelector decides which server of the stateful services is primary and active, and when a server becomes stale.
type primarySelector struct {
	step          *currentEvent
	hardState     *hardState
	checks        *checkScheduler
	restartChecks *restartChecks
	replicas      *replicaTracker
	restarts      *restartDetector
	differences   *differenceTracker
	reports       *pendingReports
	readmission   *staleReadmission
	startup       *startupRecovery

	lastActive int          // the currently or most recently active server
	successor  int          // backup that will replace the primary, or None
	leaving    []AdminState // by server: a drain or maint that waits until another server can replace the server
}

// decide makes the next decision for a stateful group, such as making a backup stale or failing over. It decides nothing
// while an earlier decision is still being written to disk.
func (ps *primarySelector) decide() {
	ps.restartChecks.advance()
	ps.reports.prune()
	ps.successor = None
	p := ps.hardState.primary()
	if ps.hardState.isStoring() {
		return
	}
	ps.startup.advance()
	ps.readmission.advance()
	ps.restarts.decideUnproven()
	ps.cancelLeaving()
	if ps.hardState.isStale(p) {
		return
	}
	if ps.hardState.isLastInSync(p) {
		ps.lastActive = p // no other server can have more data
	}
	ps.differences.decide()
	for srv := range ps.hardState.servers {
		if srv != p && !ps.hardState.isStale(srv) && ps.mustBecomeStale(srv) {
			ps.makeStale(srv, p)
			return
		}
	}
	switch {
	case ps.reports.whyUnreliable(p) == nil && ps.leaving[p] == Ready:
	case ps.hardState.isLastInSync(p):
		ps.replicas.keepLastServer(p)
	default:
		if ps.findSuccessor(); ps.successor != None && ps.successor == ps.lastActive { // the successor has all data
			ps.makeStale(p, ps.successor)
		}
	}
}

// activeServer returns the server whose responses the clients of stateful services may get now, or None if they must wait.
// The last server in sync stays active even if it has lost data, because all other servers are stale.
func (ps *primarySelector) activeServer() int {
	p := ps.hardState.primary()
	switch {
	case !ps.startup.isComplete(), ps.hardState.mayChangePrimary(), ps.hardState.isStale(p):
		return None
	case ps.hardState.isLastInSync(p):
		return p
	case ps.nextActive() != ps.lastActive, ps.hardState.server(p).Missed != nil, ps.restartChecks.leastTrust(p) <= suspended:
		return None
	}
	return p
}

// needsOperator reports whether the primary has lost data, and only a diverged server could replace it. In that case no server
// becomes active automatically, so clients receive an error instead of waiting.
func (ps *primarySelector) needsOperator() bool {
	p := ps.hardState.primary()
	if ps.hardState.server(p).Missed == nil || ps.hardState.isLastInSync(p) {
		return false
	}
	isUndecided := func(srv int) bool { // it may still replace the primary, or become stale and let the primary continue
		s := ps.hardState.server(srv)
		return srv != p && s.Stale == nil && (s.Diverged == nil || s.Missed != nil)
	}
	return !slices.ContainsFunc(ps.hardState.servers, isUndecided)
}

// nextActive returns the server that is to be active: the successor if there is one, otherwise the primary.
func (ps *primarySelector) nextActive() int {
	if ps.successor != None {
		return ps.successor
	}
	return ps.hardState.primary()
}

// setLastActive records which server has executed everything that clients have seen. If that is the successor, decide makes it
// primary.
func (ps *primarySelector) setLastActive(srv int) { ps.lastActive = srv }

// beginLeaving begins a drain or maint of server srv.
func (ps *primarySelector) beginLeaving(srv int, state AdminState) {
	ps.leaving[srv] = state
	ps.restartChecks.suspectOthers(srv)
}

// cancelLeaving cancels a pending drain or maint of a server that no other server can replace any more.
func (ps *primarySelector) cancelLeaving() {
	for srv := range ps.hardState.servers {
		if !ps.isReplaceable(srv) {
			ps.leaving[srv] = Ready
		}
	}
}

// isReplaceable reports whether another server could replace server srv, as far as the group knows.
func (ps *primarySelector) isReplaceable(srv int) bool {
	p := ps.hardState.primary()
	if srv != p {
		return ps.hardState.server(p).Missed == nil && ps.checks.isWorking(p)
	}
	return slices.ContainsFunc(ps.hardState.servers, func(o int) bool { return o != srv && ps.isEligible(o, time.Time{}) })
}

// mustBecomeStale reports whether backup srv must become stale, because it is unreliable or an operator is taking it out. The
// primary must have passed a check since the problem began, so that the group never gives up its only working server. If both
// servers have missed data, the backup becomes stale.
func (ps *primarySelector) mustBecomeStale(srv int) bool {
	p := ps.hardState.primary()
	lost := ps.reports.whyUnreliable(srv)
	primaryMissed := ps.hardState.server(p).Missed
	switch {
	case ps.restartChecks.isInDoubt(p), primaryMissed != nil && ps.hardState.server(srv).Missed == nil:
		return false
	case lost == nil:
		return ps.leaving[srv] != Ready && ps.checks.isWorking(p)
	case primaryMissed != nil:
		return ps.checks.worksSince(p, later(lost.Since.Time, primaryMissed.Since.Time))
	}
	return ps.checks.worksSince(p, lost.Since.Time)
}

// makeStale makes server srv stale, and `primary` the primary server. Both take effect when the decision is on disk.
func (ps *primarySelector) makeStale(srv, primary int) {
	adminState := ps.leaving[srv]
	ps.leaving[srv] = Ready
	why := string(adminState) + " by the operator"
	if lost := ps.reports.whyUnreliable(srv); lost != nil {
		why = lost.Reason
	}
	ps.hardState.changeWhenStored(func(d *Decisions) {
		d.Primary = primary
		s := &d.Servers[srv]
		s.setStale(newTimedReason(why, ps.step.now))
		s.AdminState = adminState
	})
}

// findSuccessor chooses a backup to replace the primary.
func (ps *primarySelector) findSuccessor() {
	var since time.Time
	p := ps.hardState.primary()
	if lost := ps.reports.whyUnreliable(p); lost != nil {
		since = lost.Since.Time
	}
	for srv := range ps.hardState.servers {
		if srv != p && ps.canSucceed(srv, since) {
			ps.successor = srv
			ps.leaving[srv] = Ready
			return
		}
	}
}

// canSucceed reports whether a server can become primary now.
func (ps *primarySelector) canSucceed(srv int, since time.Time) bool {
	return ps.isEligible(srv, since) && !ps.restartChecks.isInDoubt(srv)
}

// isEligible reports whether a server is in sync and not diverged, there is no unresolved problem with it, and it has passed
// its checks since the given time.
func (ps *primarySelector) isEligible(srv int, since time.Time) bool {
	r := ps.hardState.server(srv)
	return r.Stale == nil && r.Diverged == nil && ps.reports.whyUnreliable(srv) == nil && ps.checks.worksSince(srv, since)
}

// promote makes server srv primary with the data that it has. All other servers become stale.
func (ps *primarySelector) promote(srv int) {
	ps.lastActive = srv
	ps.restartChecks.waiveAll(srv)
	ps.step.emit(CloseConnections{srv})
	ps.hardState.changeWhenStored(func(d *Decisions) {
		d.Primary = srv
		d.BeforeEdit = nil
		for o := range d.Servers {
			if d.Servers[o].Stale == nil {
				d.Servers[o].setStale(newTimedReason("another server was promoted by the operator and has different data", ps.step.now))
			}
		}
		d.Servers[srv] = ps.replicas.inSync(srv)
		for _, svc := range ps.hardState.stateful {
			d.clearLoss(svc)
		}
	})
}
