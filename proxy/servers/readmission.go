package servers

import (
	"slices"

	"sttcp/proxy/types/catalog"
)

// staleReadmission brings back a stale server that has received a copy of the data. The stateful services stay frozen, and the
// server stays stale, until each connection has a leg at the server or is closed. Otherwise the server would miss the next
// write. A stateless service takes a server back immediately; see acceptCopies.
type staleReadmission struct {
	catalog       catalog.Group
	step          *currentEvent
	hardState     *hardState
	restartChecks *restartChecks
	replicas      *replicaTracker
	staleness     *staleMarkIndex
	freezes       *freezeManager

	heldFreezes []string // IDs of the FTP and SSH freezes that end with the current return
}

// server returns the server that may join connections now, or None. See Group.Returning.
func (r *staleReadmission) server() int {
	isThawed := func(svc int) bool { return !r.freezes.isFrozen(svc) }
	if slices.ContainsFunc(r.hardState.stateful, isThawed) {
		return None
	}
	return r.replicas.joining
}

// includes reports whether a server is returning to service svc.
func (r *staleReadmission) includes(svc int) bool {
	return r.replicas.joining != None && r.catalog[svc].Config.Stateful
}

func (r *staleReadmission) begin(c command) {
	r.replicas.beginJoin(c.Target)
	r.step.emit(JoinServer{c.Target})
	r.heldFreezes = r.freezes.ofFiles(c)
	r.acceptCopies(c)
}

// willThaw reports whether the freeze of service svc ends when the current return is complete.
func (r *staleReadmission) willThaw(svc int) bool {
	return r.includes(svc) || r.replicas.joining != None && slices.Contains(r.heldFreezes, r.freezes.id(svc))
}

// advance ends a return that cannot or need not continue: the server has failed, the freeze has ended so that the copy may be
// outdated, or the server is in sync.
func (r *staleReadmission) advance() {
	srv := r.replicas.joining
	if srv == None {
		return
	}
	hasFailed := r.hardState.server(srv).Missed != nil
	if hasFailed || !r.hardState.isStale(srv) || r.server() == None {
		r.replicas.endJoin()
	}
}

// finish puts the returning server in sync when all connections include it, unless its copy is out of date.
func (r *staleReadmission) finish(load ConnCounts) {
	switch {
	case load.Unsettled:
		r.replicas.endJoin()
	case load.Without > 0:
	case !r.restartChecks.isInDoubt(r.hardState.primary()) && r.hardState.server(r.replicas.joining).Missed == nil:
		r.hardState.changeWhenStored(r.putInSync)
	}
}

// putInSync changes d so that the returning server is in sync, and its services are thawed.
func (r *staleReadmission) putInSync(d *Decisions) {
	srv := r.replicas.joining
	d.Servers[srv] = r.replicas.inSync(srv)
	d.BeforeEdit = nil
	if d.Servers[d.Primary].Stale != nil {
		d.Primary = srv
	}
	for _, svc := range r.hardState.stateful {
		r.copyAcceptor(svc, srv)(d)
	}
	for svc := range r.catalog {
		if r.willThaw(svc) {
			d.thaw(svc)
		}
	}
}

// acceptCopies applies `ready --copied` to the stateless services. It clears the server's Drift and Loss. A stale server is
// put back into use at once.
func (r *staleReadmission) acceptCopies(c command) {
	for _, s := range c.stateless {
		svc := s.Index
		if !r.freezes.coversCopy(c, svc) {
			continue
		}
		r.hardState.updateServiceServer(svc, c.Target, func(p *ServiceServerDecisions) {
			p.Drift = nil
			p.Loss = nil
		})
		if r.hardState.decided.whyStale(svc, c.Target) == nil {
			continue
		}
		r.hardState.changeNow(r.copyAcceptor(svc, c.Target))
		if !r.willThaw(svc) {
			r.hardState.changeNow(func(d *Decisions) { d.thaw(svc) })
		}
	}
}

// copyAcceptor returns a change that records that server srv has the data of service svc. If the server in use has a mark too,
// the operator has merged the files, so that mark is cleared as well.
func (r *staleReadmission) copyAcceptor(svc, srv int) func(*Decisions) {
	copied := []int{srv}
	if r.staleness.isLastResort(svc, r.hardState.primary()) {
		copied = append(copied, r.hardState.primary())
	}
	return func(d *Decisions) {
		for _, each := range copied {
			p := &d.Servers[each].Programs[svc]
			p.Stale = nil
			p.History = p.History.copied()
		}
		d.clearLoss(svc)
	}
}
