package servers

import (
	"slices"
	"time"
)

// decide makes the next decision for a stateful group, such as making a backup stale or failing over. It decides nothing
// while an earlier decision is still being written to disk.
func (g *Group) decide() {
	g.settleReports()
	g.successor = None
	p := g.primary()
	if g.next != nil {
		return
	}
	if !g.fresh.IsZero() {
		g.finishStart()
	}
	g.continueReturn()
	g.settleUnproven()
	g.cancelLeaving()
	if g.stale(p) {
		return
	}
	if g.lastInSync(p) {
		g.lastActive = p // no other server can have more data
	}
	g.settleDifferences()
	for i := range g.servers {
		if i != p && !g.stale(i) && g.mustBecomeStale(i) {
			g.makeStale(i, p)
			return
		}
	}
	switch {
	case g.whyUnreliable(p) == nil && g.servers[p].leaving == Ready:
	case g.lastInSync(p):
		g.keepLastServer(p)
	default:
		if g.findSuccessor(); g.successor != None && g.successor == g.lastActive { // the successor has all data
			g.makeStale(p, g.successor)
		}
	}
}

// Deciding reports whether a decision is pending: a drain or maint waits for health checks, or a change is being written to
// disk.
func (g *Group) Deciding() bool {
	return g.next != nil || slices.ContainsFunc(g.servers, func(s server) bool { return s.leaving != Ready })
}

// cancelLeaving cancels a pending drain or maint of a server that no other server can replace any more.
func (g *Group) cancelLeaving() {
	for i := range g.servers {
		if !g.replaceable(i) {
			g.servers[i].leaving = Ready
		}
	}
}

// settleDifferences marks the backups as diverged if the servers' responses have differed. It first waits until all servers
// have passed a new check. The difference may be the last output of a dying primary, and marking the healthy backup would
// then block the failover. Waiting is safe, because the data plane withholds the differing bytes from the client.
func (g *Group) settleDifferences() {
	for v := range g.statefulServices() {
		differs := g.services[v].differs
		if differs == nil {
			continue
		}
		answered := 0
		for i := range g.servers {
			p := g.program(v, i)
			if !p.failed.Before(differs.Since) || g.stale(i) {
				g.services[v].differs = nil
			} else if !p.answered.Before(differs.Since) && !g.suspected(i) {
				answered++
			}
		}
		if g.services[v].differs != nil && answered == len(g.servers) {
			g.services[v].differs = nil
			g.demoteBackups(v, differs)
		}
	}
}

// demoteBackups marks the backups as diverged because of a difference in service v.
func (g *Group) demoteBackups(v int, why *Note) {
	g.changeNow(func(r *Decisions) {
		r.Services[v].LastDifference = why
		for i := range r.Servers {
			if s := &r.Servers[i]; i != r.Primary && s.Stale == nil && s.Diverged == nil {
				s.Diverged = why
			}
		}
	})
}

// mustBecomeStale reports whether backup i must become stale, because it is unreliable or an operator is taking it out. The
// primary must have passed a check since the problem began, so that the group never gives up its only working server. If both
// servers have missed data, the backup becomes stale.
func (g *Group) mustBecomeStale(i int) bool {
	p := g.primary()
	lost := g.whyUnreliable(i)
	primaryMissed := g.decided.Servers[p].Missed
	switch {
	case g.suspected(p), primaryMissed != nil && g.decided.Servers[i].Missed == nil:
		return false
	case lost == nil:
		return g.servers[i].leaving != Ready && g.IsWorking(p)
	case primaryMissed != nil:
		return g.worksSince(p, later(lost.Since, primaryMissed.Since))
	}
	return g.worksSince(p, lost.Since)
}

// makeStale makes server i stale, and `primary` the primary server. Both take effect when the decision is on disk.
func (g *Group) makeStale(i, primary int) {
	adminState := g.servers[i].leaving
	g.servers[i].leaving = Ready
	why := string(adminState) + " by the operator"
	if lost := g.whyUnreliable(i); lost != nil {
		why = lost.Reason
	}
	g.changeWhenStored(func(r *Decisions) {
		r.Primary = primary
		s := &r.Servers[i]
		s.Stale = &Note{why, g.now}
		s.Diverged = nil
		s.Missed = nil
		s.AdminState = adminState
	})
}

// makesStale reports whether the decision that is being written to disk makes a server stale.
func (g *Group) makesStale() bool {
	return slices.ContainsFunc(g.allServers(), func(i int) bool { return g.next.Servers[i].Stale != nil && !g.stale(i) })
}

func (g *Group) lastInSync(i int) bool {
	for o := range g.servers {
		if o != i && !g.stale(o) {
			return false
		}
	}
	return true
}

// keepLastServer puts the last server in sync back into use after it has lost data, as soon as it passes a check. All other
// servers are stale, so none could replace it.
func (g *Group) keepLastServer(i int) {
	if missed := g.decided.Servers[i].Missed; missed != nil && g.worksSince(i, missed.Since) {
		g.acceptLoss(i)
	}
}

func (g *Group) acceptLoss(i int) {
	why := g.decided.Servers[i].Missed.Reason
	g.emit(LossAccepted{i, why})
	g.changeNow(func(d *Decisions) { d.Servers[i] = g.inSync(i) })
	for v := range g.statefulServices() {
		g.noteLoss(v, i, why)
	}
}

// inSync returns fresh decisions for server i that declare its current data and process to be in sync.
func (g *Group) inSync(i int) ServerDecisions {
	r := ServerDecisions{Programs: slices.Clone(g.decided.Servers[i].Programs)}
	for v := range r.Programs {
		r.Programs[v].Identity = g.program(v, i).identity
		r.Programs[v].AwaySince = time.Time{}
		r.Programs[v].IsPrecaution = false
	}
	return r
}

// findSuccessor chooses a backup to replace the primary.
func (g *Group) findSuccessor() {
	var since time.Time
	p := g.primary()
	if lost := g.whyUnreliable(p); lost != nil {
		since = lost.Since
	}
	for i := range g.servers {
		if i != p && g.canSucceed(i, since) {
			g.successor = i
			g.servers[i].leaving = Ready
			return
		}
	}
}

// canSucceed reports whether a server can become primary now.
func (g *Group) canSucceed(i int, since time.Time) bool {
	return g.isEligible(i, since) && !g.suspected(i)
}

// isEligible reports whether a server is in sync and not diverged, there is no unsolved problem with it, and it has passed its checks
// since the given time.
func (g *Group) isEligible(i int, since time.Time) bool {
	r := &g.decided.Servers[i]
	return r.Stale == nil && r.Diverged == nil && g.whyUnreliable(i) == nil && g.worksSince(i, since)
}
