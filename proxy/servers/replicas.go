package servers

import (
	"slices"

	"sttcp/takeover/clock"
)

// replicas records which servers have the data of the stateful services. The parts that find a loss of data report it here.
type replicas struct {
	step   *step
	ledger *ledger
	checks *checks
	proofs *proofs

	joining int // server that is still stale, but has a copy of the data and is returning, or None
}

// isOut reports whether a server gets no packets. A returning server is still stale, but must get packets.
func (rs *replicas) isOut(i int) bool { return rs.ledger.isStale(i) && i != rs.joining }

// setMissed records that a server lacks data. failover.decide then decides whether it becomes stale.
func (rs *replicas) setMissed(i int, why string) {
	if rs.isOut(i) || rs.ledger.server(i).Missed != nil {
		return
	}
	rs.ledger.revoke(i)
	rs.ledger.changeNow(func(d *Decisions) { d.Servers[i].Missed = newNote(why, rs.step.now) })
	rs.proofs.waiveAll(i)
	rs.checks.requestAll()
}

func (rs *replicas) setBackupsMissed(why string) {
	for i := range rs.ledger.servers {
		if i != rs.ledger.primary() {
			rs.setMissed(i, why)
		}
	}
}

// distrustBackups marks the backups as diverged without waiting for health checks, because a client has received a response
// that they have not given. It also cancels a pending failover or return.
func (rs *replicas) distrustBackups(v int, why *Note) {
	for i, s := range rs.ledger.decided.Servers {
		switch {
		case i == rs.joining:
			rs.setMissed(i, "it responded differently after the data was copied: "+why.Reason)
		case i != rs.ledger.primary() && s.Stale == nil && s.Diverged == nil:
			rs.ledger.revoke(i)
			rs.demoteBackups(v, why)
		}
	}
}

// demoteBackups marks the backups as diverged because of a difference in service v.
func (rs *replicas) demoteBackups(v int, why *Note) {
	rs.ledger.changeNow(func(d *Decisions) {
		d.Services[v].LastDifference = why
		for i := range d.Servers {
			if s := &d.Servers[i]; i != d.Primary && s.Stale == nil && s.Diverged == nil {
				s.Diverged = why
			}
		}
	})
}

// noteLoss records that server i stays in use although it may have lost data of service v. That cancels the return of another
// server, whose copy may be from before or after the loss.
func (rs *replicas) noteLoss(v, i int, why string) {
	rs.endJoin()
	note := newNote(why, rs.step.now)
	rs.ledger.changeProgram(v, i, func(p *ProgramDecisions) { p.Loss = note })
}

// keepLastServer puts the last server in sync back into use after it has lost data, as soon as it passes a check. All other
// servers are stale, so none could replace it.
func (rs *replicas) keepLastServer(i int) {
	if missed := rs.ledger.server(i).Missed; missed != nil && rs.checks.worksSince(i, missed.Since.Time) {
		rs.acceptLoss(i)
	}
}

func (rs *replicas) acceptLoss(i int) {
	why := rs.ledger.server(i).Missed.Reason
	rs.step.emit(LossAccepted{i, why})
	rs.ledger.changeNow(func(d *Decisions) { d.Servers[i] = rs.inSync(i) })
	for _, v := range rs.ledger.stateful {
		rs.noteLoss(v, i, why)
	}
}

// inSync returns fresh decisions for server i that declare its current data and process to be in sync.
func (rs *replicas) inSync(i int) ServerDecisions {
	r := ServerDecisions{Programs: slices.Clone(rs.ledger.server(i).Programs)}
	for v := range r.Programs {
		r.Programs[v].Identity = rs.checks.of(v, i).identity
		r.Programs[v].AwaySince = clock.Time{}
		r.Programs[v].IsPrecaution = false
	}
	return r
}

// beginJoin records that the stale server i has got a copy. From now on, a failure of the server spoils that copy.
func (rs *replicas) beginJoin(i int) {
	rs.joining = i
	rs.proofs.waiveAll(i)
	rs.ledger.changeNow(func(d *Decisions) {
		d.Servers[i].Missed = nil
		d.Servers[i].Programs = rs.inSync(i).Programs
	})
}

func (rs *replicas) endJoin() { rs.joining = None }
