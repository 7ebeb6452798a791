package servers

import (
	"slices"
	"time"
)

// failover decides which server of the stateful services is primary and active, and when a server becomes stale.
type failover struct {
	step        *step
	ledger      *ledger
	checks      *checks
	proofs      *proofs
	replicas    *replicas
	restarts    *restarts
	differences *differences
	reports     *reports
	returns     *returns
	startup     *startup

	lastActive int          // server that is active, or was active last
	successor  int          // backup that will replace the primary, or None
	leaving    []AdminState // by server: a drain or maint that waits until another server can replace the server
}

// decide makes the next decision for a stateful group, such as making a backup stale or failing over. It decides nothing
// while an earlier decision is still being written to disk.
func (f *failover) decide() {
	f.proofs.advance()
	f.reports.settle()
	f.successor = None
	p := f.ledger.primary()
	if f.ledger.isStoring() {
		return
	}
	f.startup.advance()
	f.returns.advance()
	f.restarts.settleUnproven()
	f.cancelLeaving()
	if f.ledger.isStale(p) {
		return
	}
	if f.ledger.isLastInSync(p) {
		f.lastActive = p // no other server can have more data
	}
	f.differences.settle()
	for i := range f.ledger.servers {
		if i != p && !f.ledger.isStale(i) && f.mustBecomeStale(i) {
			f.makeStale(i, p)
			return
		}
	}
	switch {
	case f.reports.whyUnreliable(p) == nil && f.leaving[p] == Ready:
	case f.ledger.isLastInSync(p):
		f.replicas.keepLastServer(p)
	default:
		if f.findSuccessor(); f.successor != None && f.successor == f.lastActive { // the successor has all data
			f.makeStale(p, f.successor)
		}
	}
}

// activeServer returns the server whose responses the clients of stateful services may get now, or None if they must wait.
// The last server in sync stays active even if it has lost data, because all other servers are stale.
func (f *failover) activeServer() int {
	p := f.ledger.primary()
	switch {
	case !f.startup.isComplete(), f.ledger.mayChangePrimary(), f.ledger.isStale(p):
		return None
	case f.ledger.isLastInSync(p):
		return p
	case f.nextActive() != f.lastActive, f.ledger.server(p).Missed != nil, f.proofs.leastTrust(p) <= suspended:
		return None
	}
	return p
}

// needsOperator reports whether the primary has lost data, and only a diverged server could replace it. No server then becomes
// active by itself, so clients get an error instead of waiting.
func (f *failover) needsOperator() bool {
	p := f.ledger.primary()
	if f.ledger.server(p).Missed == nil || f.ledger.isLastInSync(p) {
		return false
	}
	isUndecided := func(i int) bool { // it may still replace the primary, or become stale so that the primary goes on
		s := f.ledger.server(i)
		return i != p && s.Stale == nil && (s.Diverged == nil || s.Missed != nil)
	}
	return !slices.ContainsFunc(f.ledger.servers, isUndecided)
}

// nextActive returns the server that is to be active: the successor if there is one, otherwise the primary.
func (f *failover) nextActive() int {
	if f.successor != None {
		return f.successor
	}
	return f.ledger.primary()
}

// setLastActive records which server has executed all that clients have seen. If that is the successor, decide makes it primary.
func (f *failover) setLastActive(i int) { f.lastActive = i }

// beginLeaving begins a drain or maint of server i.
func (f *failover) beginLeaving(i int, state AdminState) {
	f.leaving[i] = state
	f.proofs.suspectOthers(i)
}

// cancelLeaving cancels a pending drain or maint of a server that no other server can replace any more.
func (f *failover) cancelLeaving() {
	for i := range f.ledger.servers {
		if !f.isReplaceable(i) {
			f.leaving[i] = Ready
		}
	}
}

// isReplaceable reports whether another server could replace server i, as far as the group knows.
func (f *failover) isReplaceable(i int) bool {
	p := f.ledger.primary()
	if i != p {
		return f.ledger.server(p).Missed == nil && f.checks.isWorking(p)
	}
	return slices.ContainsFunc(f.ledger.servers, func(o int) bool { return o != i && f.isEligible(o, time.Time{}) })
}

// mustBecomeStale reports whether backup i must become stale, because it is unreliable or an operator is taking it out. The
// primary must have passed a check since the problem began, so that the group never gives up its only working server. If both
// servers have missed data, the backup becomes stale.
func (f *failover) mustBecomeStale(i int) bool {
	p := f.ledger.primary()
	lost := f.reports.whyUnreliable(i)
	primaryMissed := f.ledger.server(p).Missed
	switch {
	case f.proofs.isInDoubt(p), primaryMissed != nil && f.ledger.server(i).Missed == nil:
		return false
	case lost == nil:
		return f.leaving[i] != Ready && f.checks.isWorking(p)
	case primaryMissed != nil:
		return f.checks.worksSince(p, later(lost.Since.Time, primaryMissed.Since.Time))
	}
	return f.checks.worksSince(p, lost.Since.Time)
}

// makeStale makes server i stale, and `primary` the primary server. Both take effect when the decision is on disk.
func (f *failover) makeStale(i, primary int) {
	adminState := f.leaving[i]
	f.leaving[i] = Ready
	why := string(adminState) + " by the operator"
	if lost := f.reports.whyUnreliable(i); lost != nil {
		why = lost.Reason
	}
	f.ledger.changeWhenStored(func(d *Decisions) {
		d.Primary = primary
		s := &d.Servers[i]
		s.setStale(newNote(why, f.step.now))
		s.AdminState = adminState
	})
}

// findSuccessor chooses a backup to replace the primary.
func (f *failover) findSuccessor() {
	var since time.Time
	p := f.ledger.primary()
	if lost := f.reports.whyUnreliable(p); lost != nil {
		since = lost.Since.Time
	}
	for i := range f.ledger.servers {
		if i != p && f.canSucceed(i, since) {
			f.successor = i
			f.leaving[i] = Ready
			return
		}
	}
}

// canSucceed reports whether a server can become primary now.
func (f *failover) canSucceed(i int, since time.Time) bool {
	return f.isEligible(i, since) && !f.proofs.isInDoubt(i)
}

// isEligible reports whether a server is in sync and not diverged, there is no unsolved problem with it, and it has passed its checks
// since the given time.
func (f *failover) isEligible(i int, since time.Time) bool {
	r := f.ledger.server(i)
	return r.Stale == nil && r.Diverged == nil && f.reports.whyUnreliable(i) == nil && f.checks.worksSince(i, since)
}

// promote makes server i primary with the data that it has. All other servers become stale.
func (f *failover) promote(i int) {
	f.lastActive = i
	f.proofs.waiveAll(i)
	f.step.emit(Close{i})
	f.ledger.changeWhenStored(func(d *Decisions) {
		d.Primary = i
		d.BeforeEdit = nil
		for o := range d.Servers {
			if d.Servers[o].Stale == nil {
				d.Servers[o].setStale(newNote("another server was promoted by the operator and has other data", f.step.now))
			}
		}
		d.Servers[i] = f.replicas.inSync(i)
		for _, v := range f.ledger.stateful {
			d.clearLoss(v)
		}
	})
}
