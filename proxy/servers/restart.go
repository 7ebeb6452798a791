package servers

import (
	"slices"
	"time"
)

// This file decides whether a stateful program was restarted, and so may have lost data.
//
//	sign                                 the program is suspected, and
//	a FIN on the daemon's connection     is cleared if it still has connections
//	a silent check; a new daemon; drain  is probed first; a RST shows a restart
//	it was down; a RST on that one       is away: it must show that it is the same process

// suspicion records that a program may have been restarted.
type suspicion struct {
	since  time.Time // zero: there is no suspicion
	active bool      // the server stays active until the group knows whether it was restarted
	// identity is the text that health checks had captured before the daemon started. It is empty if there is a
	// sign of a restart, which the same text must not outweigh.
	identity  string
	probe     probeState
	wasReset  bool      // the server has reset the daemon's connection
	isOfStart bool      // the only reason is a new daemon or a takeover, at which the data plane has doubted all legs
	openedBy  time.Time // a connection that is older, and answers the probe, shows the same process

	wasCounted bool // the program is away, and a count of its connections has not shown a restart
}

type probeState uint8

const (
	needsNoProbe probeState = iota
	mustBeProbed            // when it passes a check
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

// suspect records that the program of service v on server i may have been restarted. The server is not active
// until the group knows that. If it was just returning with a copy of the data, it needs a new copy.
func (g *Group) suspect(v, i int, probe probeState) {
	g.renewSuspicion(v, i, suspicion{probe: probe})
	g.revoke(i)
	if g.returnsToStateful(i) {
		g.setMissed(i, "it may have been restarted after the data was copied")
	}
}

// renewSuspicion replaces a program's suspicion. A probe that has not ended begins again.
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

// noteSilence handles a check without a reply. One such check does not stop the clients.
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

// examine makes a program pass a check and a probe before the group relies on it. It goes on serving clients.
func (g *Group) examine(v, i int) {
	former := g.program(v, i).suspect
	g.renewSuspicion(v, i, suspicion{active: former.active || former.since.IsZero(), identity: former.identity, probe: mustBeProbed})
}

// examineOthers examines the servers that would have the only data without server i. Their last checks may be out of date.
func (g *Group) examineOthers(i int) {
	for v, o := range g.statefulPrograms() {
		if o != i && g.countsOn(v, o) {
			g.examine(v, o)
			g.check(o)
		}
	}
}

// countsOn reports whether the group counts on the data of a program that it has seen.
func (g *Group) countsOn(v, i int) bool {
	return !g.stale(i) && g.decided.Servers[i].Missed == nil && !g.program(v, i).seen.IsZero()
}

// beginAbsence suspects a program, and records that it must show that it is still the same process.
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

// endAbsence records that a server's programs need not show anything any more.
func (g *Group) endAbsence(i int) {
	for v := range g.statefulServices() {
		g.changeProgram(v, i, func(p *ProgramDecisions) { p.AwaySince = time.Time{} })
	}
}

// isBack reports whether a suspected program has passed a check since.
func (p *program) isBack() bool {
	return !p.suspect.since.IsZero() && !p.answered.Before(p.suspect.since)
}

// requestProbes requests the probes of the suspected programs that are back.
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
	if e.Answer == KeptConnection && !p.suspect.isOfStart { // at a start, the connection may be younger than a restart
		p.suspect = suspicion{}
	}
}

// settleAbsences decides about the programs that are back, but have not shown that they are the same process. Such a server
// goes on only if no other one is known to be better.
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

// wereBackupsAway reports whether a backup that counts is away too.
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

// awaitsCount reports whether only a count of its connections is missing to decide about a suspected program.
func (g *Group) awaitsCount(v, i int) bool {
	p := g.program(v, i)
	needsCount := !g.isAway(v, i) || i == g.primary() && !p.suspect.wasCounted
	return p.isBack() && p.suspect.probe == needsNoProbe && needsCount
}

// checkRestart decides whether a program was restarted. It was if it has no open connection, although another
// server has some. A program that was merely the first to close them has sent a FIN on each, and is in the same run.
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

// hasSameIdentity reports whether a check since the suspicion has captured a former text. A text that another
// server has too, such as a version number, does not identify a run.
func (g *Group) hasSameIdentity(v, i int, former string) bool {
	p := g.program(v, i)
	isUnchanged := p.identity != "" && p.identity == former && !p.replied.Before(p.suspect.since)
	mayShareText := func(o int) bool {
		text := g.programDecisions(v, o).Identity
		return o != i && (text == "" || text == p.identity)
	}
	return isUnchanged && !slices.ContainsFunc(g.allServers(), mayShareText)
}
