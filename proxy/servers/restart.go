package servers

import (
	"slices"
	"time"
)

// This file decides whether a stateful program was restarted. A restarted program passes its health checks, but may have lost
// its data, so it must not count as in sync. Each of these signs makes the program a suspect:
//   - A FIN on the connection that the daemon keeps open to it. The program is cleared if it still has its clients'
//     connections.
//   - An unanswered check, a new daemon, or a drain of the other server. The program's connections are probed first, and a
//     RST shows a restart.
//   - It was down, or has reset the daemon's connection. The program is then "away", and counts as restarted unless it proves
//     otherwise, by answering on an old connection or by an unchanged identity (health.expect).

// suspicion records that a program may have been restarted.
type suspicion struct {
	since  time.Time // zero: there is no suspicion
	active bool      // the server stays active until the group knows whether it was restarted
	// identity is the program's identity from before the daemon started. It is empty if there is an actual sign of a restart,
	// so that an unchanged identity cannot overrule that sign.
	identity  string
	probe     probeState
	wasReset  bool      // the server has reset the daemon's connection
	isOfStart bool      // suspected only because of a new daemon or a takeover, which needs no extra Doubt
	openedBy  time.Time // an answer on a connection older than this proves that there was no restart

	wasCounted bool // the program is away, and a count of its connections has not shown a restart
}

type probeState uint8

const (
	needsNoProbe probeState = iota
	mustBeProbed            // the probe starts when the program passes a check
	isBeingProbed
)

func (e Disconnected) apply(g *Group) {
	if e.WasReset {
		g.beginAbsence(e.Service, e.Server)
		g.program(e.Service, e.Server).suspect.wasReset = true
	} else {
		g.suspect(e.Service, e.Server, needsNoProbe)
	}
	g.check(e.Server)
}

// suspect records that the program of service v on server i may have been restarted. Clients get no responses from the server
// until that is settled. If the server was just returning with a copy of the data, it needs a new copy.
func (g *Group) suspect(v, i int, probe probeState) {
	g.renewSuspicion(v, i, suspicion{probe: probe})
	g.revoke(i)
	if g.returnsToStateful(i) {
		g.setMissed(i, "it may have been restarted after the data was copied")
	}
}

// renewSuspicion replaces a program's suspicion with next. An unfinished probe starts again, and keeps its earlier openedBy.
func (g *Group) renewSuspicion(v, i int, next suspicion) {
	p := g.program(v, i)
	next.since = g.now
	next.openedBy = p.seen
	next.wasReset = p.suspect.wasReset
	if p.suspect.probe != needsNoProbe {
		next.probe = mustBeProbed
		next.openedBy = earlier(p.seen, p.suspect.openedBy)
	}
	if g.isAway(v, i) {
		next.probe = mustBeProbed
		next.openedBy = g.programDecisions(v, i).AwaySince
	}
	p.suspect = next
}

func earlier(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

// noteSilence handles an unanswered check. The program becomes a suspect, but keeps serving clients until it is marked down.
func (g *Group) noteSilence(v, i int) {
	p := g.program(v, i)
	switch {
	case p.answered.After(p.failed), !g.countsOn(v, i):
	case g.IsDown(v, i):
		g.beginAbsence(v, i)
	default:
		g.examine(v, i)
	}
}

// examine requires a program to pass a new check and a probe before the group gives up another server in its favour. The
// program keeps serving clients meanwhile.
func (g *Group) examine(v, i int) {
	former := g.program(v, i).suspect
	g.renewSuspicion(v, i, suspicion{active: former.active || former.since.IsZero(), identity: former.identity, probe: mustBeProbed})
}

// examineOthers rechecks the other servers before server i is taken out. One of them may have lost power since its last
// check, and the drain would then remove the only server with the data.
func (g *Group) examineOthers(i int) {
	for v, o := range g.statefulPrograms() {
		if o != i && g.countsOn(v, o) {
			g.examine(v, o)
			g.check(o)
		}
	}
}

// countsOn reports whether a program has been seen running, and is believed to have all data.
func (g *Group) countsOn(v, i int) bool {
	return !g.stale(i) && g.decided.Servers[i].Missed == nil && !g.program(v, i).seen.IsZero()
}

// beginAbsence marks a program as away: it must prove that it was not restarted. The mark is stored, so it outlasts the
// daemon.
func (g *Group) beginAbsence(v, i int) {
	if p := g.program(v, i); g.countsOn(v, i) && !g.isAway(v, i) {
		since := p.seen
		if p.suspect.probe != needsNoProbe {
			since = earlier(since, p.suspect.openedBy)
		}
		g.changeProgram(v, i, func(p *ProgramDecisions) { p.AwaySince = since })
	}
	g.suspect(v, i, needsNoProbe)
}

func (g *Group) isAway(v, i int) bool { return !g.programDecisions(v, i).AwaySince.IsZero() }

// endAbsence clears AwaySince for all stateful programs of server i.
func (g *Group) endAbsence(i int) {
	for v := range g.statefulServices() {
		g.changeProgram(v, i, func(p *ProgramDecisions) { p.AwaySince = time.Time{} })
	}
}

// isBack reports whether a suspected program has passed a check since it became a suspect.
func (p *program) isBack() bool {
	return !p.suspect.since.IsZero() && !p.answered.Before(p.suspect.since)
}

// requestProbes emits a Probe for each suspected program that needs one, and has passed a check again.
func (g *Group) requestProbes() {
	for v, i := range g.statefulPrograms() {
		if p := g.program(v, i); p.suspect.probe == mustBeProbed && p.isBack() {
			p.suspect.probe = isBeingProbed
			if !p.suspect.isOfStart {
				g.emit(Doubt{v, i})
			}
			g.emit(Probe{Service: v, Server: i, Since: p.suspect.since, OpenedBy: p.suspect.openedBy})
		}
	}
}

func (e Probed) apply(g *Group) {
	v, i := e.Service, e.Server
	p := g.program(v, i)
	if p.suspect.probe != isBeingProbed || !p.suspect.since.Equal(e.Since) {
		return
	}
	p.suspect.probe = needsNoProbe
	switch {
	case e.Answer == LostConnections:
		g.setMissed(i, "it was restarted: it has reset its connections")
	case e.Answer == KeptConnection, g.hasSameIdentity(v, i, g.programDecisions(v, i).Identity):
		g.changeProgram(v, i, func(p *ProgramDecisions) { p.AwaySince = time.Time{} })
	case p.suspect.wasReset:
		g.setMissed(i, "it was restarted: it has reset the daemon's connection")
	}
	if e.Answer == KeptConnection && !p.suspect.isOfStart { // after a daemon's start, the connection may postdate a restart
		p.suspect = suspicion{}
	}
}

// settleAbsences handles programs that are reachable again, but could not prove that they were not restarted. Such a server
// is marked as Missed, unless no other server is in a better state. If all servers were away, the primary continues, but only
// when no pending check can still show its restart.
func (g *Group) settleAbsences() {
	const why = "it was away, and cannot show that it was not restarted"
	primary := g.primary()
	for v, i := range g.statefulPrograms() {
		if !g.isAway(v, i) || g.program(v, i).suspect.probe != needsNoProbe {
			continue
		}
		switch {
		case g.stale(i):
			g.endAbsence(i)
		case i != primary && g.decided.Servers[primary].Missed != nil:
			g.endAbsence(i)
		case i != primary && g.suspected(primary), i == primary && slices.ContainsFunc(g.allServers(), g.isBeingProbed):
		case i == primary && g.wereBackupsAway() && g.mayYetShowRestart(primary):
		case i == primary && g.wereBackupsAway():
			g.endAbsence(i)
			g.setBackupsMissed("it was away together with the primary, which has gone on without it")
		default:
			g.setMissed(i, why)
		}
	}
}

func (g *Group) isBeingProbed(i int) bool {
	return slices.ContainsFunc(g.servers[i].programs, func(p program) bool { return p.suspect.probe == isBeingProbed })
}

// mayYetShowRestart reports whether a check, a probe or a count of one of a server's programs is outstanding.
func (g *Group) mayYetShowRestart(i int) bool {
	return slices.ContainsFunc(g.servers[i].programs, func(p program) bool { return !p.suspect.since.IsZero() && !p.suspect.wasCounted })
}

// wereBackupsAway reports whether any backup that is not stale is marked as away.
func (g *Group) wereBackupsAway() bool {
	for v, i := range g.statefulPrograms() {
		if i != g.primary() && !g.stale(i) && g.isAway(v, i) {
			return true
		}
	}
	return false
}

// suspended reports whether a server cannot be active now, because it may have been restarted.
func (g *Group) suspended(i int) bool {
	return slices.ContainsFunc(g.servers[i].programs, func(p program) bool { return !p.suspect.since.IsZero() && !p.suspect.active })
}

func (g *Group) suspected(i int) bool {
	return slices.ContainsFunc(g.servers[i].programs, func(p program) bool { return !p.suspect.since.IsZero() })
}

// awaitsCount reports whether a suspected program has passed its check and probe, so that only the count of its connections
// remains.
func (g *Group) awaitsCount(v, i int) bool {
	p := g.program(v, i)
	needsCount := !g.isAway(v, i) || i == g.primary() && !p.suspect.wasCounted
	return p.isBack() && p.suspect.probe == needsNoProbe && needsCount
}

// checkRestart settles a suspicion from the count of connections. A program was restarted if it has no open connection while
// another server has some. The exception is a program that was merely the first to close them: it has sent a FIN on each, and
// its identity is unchanged.
func (g *Group) checkRestart(v, i int, loads []Load) {
	if !g.awaitsCount(v, i) {
		return
	}
	p := g.program(v, i)
	others := 0
	for o, l := range loads {
		if o != i {
			others += l.Legs
		}
	}
	closedFirst := loads[i].Closed >= others && g.hasSameIdentity(v, i, p.suspect.identity)
	if loads[i].Legs == 0 && others > 0 && !closedFirst {
		g.setMissed(i, "it was restarted: all its connections have ended")
	}
	if g.isAway(v, i) {
		p.suspect.wasCounted = true // settleAbsences decides
		return
	}
	p.suspect = suspicion{}
}

// hasSameIdentity reports whether a check since the suspicion began has captured the identity `former`, which proves that the
// process is the same. A text that another server may share, such as a version number, proves nothing.
func (g *Group) hasSameIdentity(v, i int, former string) bool {
	p := g.program(v, i)
	isUnchanged := p.identity != "" && p.identity == former && !p.replied.Before(p.suspect.since)
	mayShareText := func(o int) bool {
		text := g.programDecisions(v, o).Identity
		return o != i && (text == "" || text == p.identity)
	}
	return isUnchanged && !slices.ContainsFunc(g.allServers(), mayShareText)
}
