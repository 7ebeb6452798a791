package servers

import (
	"slices"

	"sttcp/takeover/clock"
)

// replicaTracker records which servers have the data of the stateful services. Components that detect a data loss report it here.
type replicaTracker struct {
	step          *currentEvent
	hardState     *hardState
	checks        *checkScheduler
	restartChecks *restartChecks

	joining int // server that is still stale, but has a copy of the data and is returning, or None
}

// isOut reports whether a server is excluded from all traffic. A returning server is still stale, but must receive packets.
func (rs *replicaTracker) isOut(srv int) bool { return rs.hardState.isStale(srv) && srv != rs.joining }

// setMissed records that a server is missing data. primarySelector.decide then decides whether it becomes stale.
func (rs *replicaTracker) setMissed(srv int, why string) {
	if rs.isOut(srv) || rs.hardState.server(srv).Missed != nil {
		return
	}
	rs.hardState.revoke(srv)
	rs.hardState.changeNow(func(d *Decisions) { d.Servers[srv].Missed = newTimedReason(why, rs.step.now) })
	rs.restartChecks.waiveAll(srv)
	rs.checks.requestAll()
}

func (rs *replicaTracker) setBackupsMissed(why string) {
	for srv := range rs.hardState.servers {
		if srv != rs.hardState.primary() {
			rs.setMissed(srv, why)
		}
	}
}

// distrustBackups marks the backups as diverged without waiting for health checks, because a client has received a response
// that they did not send. It also cancels a pending failover or return.
func (rs *replicaTracker) distrustBackups(svc int, why *TimedReason) {
	for srv, s := range rs.hardState.decided.Servers {
		switch {
		case srv == rs.joining:
			rs.setMissed(srv, "it responded differently after the data was copied: "+why.Reason)
		case srv != rs.hardState.primary() && s.Stale == nil && s.Diverged == nil:
			rs.hardState.revoke(srv)
			rs.demoteBackups(svc, why)
		}
	}
}

// demoteBackups marks the backups as diverged because of a difference in service svc.
func (rs *replicaTracker) demoteBackups(svc int, why *TimedReason) {
	rs.hardState.changeNow(func(d *Decisions) {
		d.Services[svc].LastDifference = why
		for srv := range d.Servers {
			if s := &d.Servers[srv]; srv != d.Primary && s.Stale == nil && s.Diverged == nil {
				s.Diverged = why
			}
		}
	})
}

// recordLoss records that server srv stays in use although it may have lost data of service svc. That cancels the return of another
// server, whose copy may be from before or after the loss.
func (rs *replicaTracker) recordLoss(svc, srv int, why string) {
	rs.endJoin()
	timedReason := newTimedReason(why, rs.step.now)
	rs.hardState.updateServiceServer(svc, srv, func(p *ServiceServerDecisions) { p.Loss = timedReason })
}

// keepLastServer puts the last server in sync back into use after it has lost data, as soon as it passes a check. All other
// servers are stale, so none could replace it.
func (rs *replicaTracker) keepLastServer(srv int) {
	if missed := rs.hardState.server(srv).Missed; missed != nil && rs.checks.worksSince(srv, missed.Since.Time) {
		rs.acceptLoss(srv)
	}
}

func (rs *replicaTracker) acceptLoss(srv int) {
	why := rs.hardState.server(srv).Missed.Reason
	rs.step.emit(DataLossAccepted{srv, why})
	rs.hardState.changeNow(func(d *Decisions) { d.Servers[srv] = rs.inSync(srv) })
	for _, svc := range rs.hardState.stateful {
		rs.recordLoss(svc, srv, why)
	}
}

// inSync returns fresh decisions for server srv that declare its current data and process to be in sync.
func (rs *replicaTracker) inSync(srv int) ServerDecisions {
	r := ServerDecisions{Programs: slices.Clone(rs.hardState.server(srv).Programs)}
	for svc := range r.Programs {
		r.Programs[svc].Identity = rs.checks.of(svc, srv).identity
		r.Programs[svc].AwaySince = clock.Time{}
		r.Programs[svc].IsPrecaution = false
	}
	return r
}

// beginJoin records that the stale server srv has received a copy. From now on, a failure of the server invalidates that copy.
func (rs *replicaTracker) beginJoin(srv int) {
	rs.joining = srv
	rs.restartChecks.waiveAll(srv)
	rs.hardState.changeNow(func(d *Decisions) {
		d.Servers[srv].Missed = nil
		d.Servers[srv].Programs = rs.inSync(srv).Programs
	})
}

func (rs *replicaTracker) endJoin() { rs.joining = None }
