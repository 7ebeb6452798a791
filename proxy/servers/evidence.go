package servers

import (
	"iter"
	"slices"
	"time"

	"sttcp/proxy/types/conn"
)

// report is a problem that the data plane has reported, and about which the group has not decided yet.
type report struct {
	Report
	at   time.Time // time when the data plane reported the problem first
	last time.Time // time when the data plane reported the problem last
}

// revoke cancels a promotion or a return of server i that is still being written to disk, by writing the old state again. The
// cancelled version may already be on disk. So after a cancelled promotion no server is active until the old state is stored:
// after a crash, server i would otherwise be primary without the writes made meanwhile.
func (g *Group) revoke(i int) {
	if g.next == nil {
		return
	}
	promoted := g.next.Primary == i && g.makesStale()
	if promoted || g.stale(i) && g.next.Servers[i].Stale == nil {
		g.changeWhenStored(func(*Decisions) {})
		g.revoked = promoted
	}
}

func (e Checked) apply(g *Group) {
	p := g.program(e.Service, e.Server)
	p.elsewhere = e.Elsewhere
	switch e.Result {
	case Answered:
		p.replied = later(p.replied, e.Began)
		g.identify(e)
		fallthrough
	case Accepted:
		p.answered = later(p.answered, e.Began)
		p.hasRun = true
	case Refused:
		if p.hasRun {
			g.setMissed(e.Server, "its port refused a check: the program has ended")
		}
		p.failed = later(p.failed, e.Began)
	case Silent:
		p.failed = later(p.failed, e.Began)
		g.noteSilence(e.Service, e.Server)
	}
}

func (e ReachedNowhere) apply(g *Group) { g.program(e.Service, e.Server).elsewhere = false }

// identify detects a restart by the text that health.expect captures, such as the run_id of Redis. If the text has changed,
// the server is recorded as having missed data.
func (g *Group) identify(e Checked) {
	identity := identityOf(e.Identity)
	g.program(e.Service, e.Server).identity = identity
	switch found := g.programDecisions(e.Service, e.Server); {
	case identity == "" || identity == found.Identity, g.stale(e.Server) && e.Server != g.joining:
	case found.Identity == "" && g.isSuspect(e.Service, e.Server): // the text may be that of a new process
	case found.Identity == "":
		g.changeProgram(e.Service, e.Server, func(p *ProgramDecisions) { p.Identity = identity })
	default:
		g.setMissed(e.Server, "it was restarted: health.expect captured another text than before")
	}
}

// maxReports limits the pending reports for one program. A crash causes a report for each connection, and further reports of
// the same kind add nothing. Dropping a report is safe, because the data plane repeats it while the client waits.
const maxReports = 64

func (e Report) apply(g *Group) {
	if e.Problem == HasEndedEarly {
		g.services[e.Service].hasEndedEarly = true
	}
	if !g.catalog[e.Service].Config.Stateful || g.stale(e.Server) {
		return
	}
	p := g.program(e.Service, e.Server)
	if i := slices.IndexFunc(p.reports, func(r report) bool { return r.Report == e }); i >= 0 {
		p.reports[i].last = g.now
		return
	}
	isKnownProblem := slices.ContainsFunc(p.reports, func(r report) bool { return r.Problem == e.Problem })
	if len(p.reports) >= maxReports && isKnownProblem && e.Problem != HasMissed {
		return
	}
	p.reports = append(p.reports, report{e, g.now, g.now})
	for i := range g.servers {
		g.check(i)
	}
	if e.mayBeDying() {
		g.emit(Check{e.Service, e.Server, exitTime})
	}
}

// mayBeDying reports whether the server's program may be exiting, because it has closed a connection. If the
// program has several processes, its port stays open until the last one has exited.
func (e Report) mayBeDying() bool {
	return e.Problem == HasEnded || e.Problem == HasMissed && e.Conn != conn.ID{}
}

// setMissed records that a server lacks data. decide() then decides whether it becomes stale.
func (g *Group) setMissed(i int, why string) {
	if g.stale(i) && i != g.joining || g.decided.Servers[i].Missed != nil {
		return
	}
	g.revoke(i)
	g.changeNow(func(d *Decisions) { d.Servers[i].Missed = newNote(why, g.now) })
	g.endSuspicions(i)
	for o := range g.servers {
		g.check(o)
	}
}

// distrustBackups marks the backups as diverged without waiting for health checks, because a client has received a response
// that they have not given. It also cancels a pending failover or return.
func (g *Group) distrustBackups(v int, why *Note) {
	for i, s := range g.decided.Servers {
		switch {
		case i == g.joining:
			g.setMissed(i, "it responded differently after the data was copied: "+why.Reason)
		case i != g.primary() && s.Stale == nil && s.Diverged == nil:
			g.revoke(i)
			g.demoteBackups(v, why)
		}
	}
}

// statefulServices yields the index of each stateful service.
func (g *Group) statefulServices() iter.Seq[int] { return slices.Values(g.statefulIndexes) }

// statefulPrograms yields the indexes of each stateful service and each server.
func (g *Group) statefulPrograms() iter.Seq2[int, int] {
	return func(yield func(service, server int) bool) {
		for i := range g.servers {
			for v := range g.statefulServices() {
				if !yield(v, i) {
					return
				}
			}
		}
	}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// check requests immediate health checks of all stateful services on server i.
func (g *Group) check(i int) {
	for v := range g.statefulServices() {
		if c := (Check{Service: v, Server: i}); !slices.Contains(g.out, Effect(c)) {
			g.emit(c)
		}
	}
}

func (g *Group) program(service, server int) *program { return &g.servers[server].programs[service] }

func (g *Group) stale(i int) bool { return g.decided.Servers[i].Stale != nil }

// worksSince reports whether all stateful programs of a server have passed a check that began at `since` or
// later, and have not failed one after that.
func (g *Group) worksSince(i int, since time.Time) bool {
	for v := range g.statefulServices() {
		if p := g.program(v, i); p.answered.Before(since) || !p.answered.After(p.failed) {
			return false
		}
	}
	return true
}

// whyUnreliable returns the reason why a server must not be used for clients, or nil if there is none.
func (g *Group) whyUnreliable(i int) *Note {
	if missed := g.decided.Servers[i].Missed; missed != nil {
		return missed
	}
	for v := range g.statefulServices() {
		for _, r := range g.program(v, i).reports {
			if g.confirms(r) {
				return &Note{g.describe(r), r.at}
			}
		}
	}
	return nil
}

// describe returns a problem as text. A backup that cannot complete a handshake looks as if it were slow.
func (g *Group) describe(r report) string {
	if r.Problem == Lags && r.Server != g.primary() {
		return g.explain(r.Service, problemText[Lags])
	}
	return problemText[r.Problem]
}

var problemText = [...]string{
	IsSilent: "it does not reply", Lags: "it delayed a client for longer than lag.limit",
	HasRefused: "it refuses connections", HasEnded: "it closed connections", HasEndedEarly: "it closed connections",
}

// confirms reports whether a problem that the data plane has reported justifies giving the server up. In general a health
// check must have failed too. A slow backup is given up without that, so that it does not delay clients. A slow primary stays
// if it answers its checks, and clients wait as they would without a gateway.
func (g *Group) confirms(r report) bool {
	p := g.program(r.Service, r.Server)
	if g.programDecisions(r.Service, r.Server).IsExcused {
		return false
	}
	failed := g.IsDown(r.Service, r.Server) || !p.failed.Before(r.at)
	// For a silent or slow server, a check that failed just before the report is enough. Waiting for another check to time
	// out would double the clients' pause.
	isFailing := failed || p.failed.After(p.answered)
	switch r.Problem {
	case HasMissed:
		return false // resolveMissed() decides about this problem
	case IsSilent:
		return isFailing && (!p.elsewhere || g.now.Sub(r.at) > handOverTime)
	case Lags:
		return isFailing || r.Server != g.primary() || !p.answered.Before(r.at)
	}
	return failed
}

// settleReports drops reports that no longer matter, because the server works or the data plane has stopped
// repeating the report.
func (g *Group) settleReports() {
	for v := range g.statefulServices() {
		for i := range g.servers {
			p := g.program(v, i)
			old := p.reports
			p.reports = nil
			for _, r := range old {
				if !g.resolve(r) {
					p.reports = append(p.reports, r)
				}
			}
		}
	}
}

// resolve acts on a report if the health checks have settled it. For example, if a server that closed a connection turns out
// to be healthy, it confirms the close. It returns true if the report can be removed.
func (g *Group) resolve(r report) (done bool) {
	p, i := g.program(r.Service, r.Server), r.Server
	primary := g.decided.Servers[g.primary()]
	since := r.at
	if r.mayBeDying() {
		since = since.Add(exitTime)
	}
	works := !p.answered.Before(since) && !g.suspected(i) && g.decided.Servers[i].Missed == nil
	switch {
	case g.stale(i):
		return true
	case r.Problem == HasMissed:
		return g.resolveMissed(r, works)
	case g.now.Sub(r.last) > reportTimeout:
		return true
	case r.Problem == Lags:
		// A slow backup may stay if the primary lacks data.
		return i == g.primary() && !p.replied.Before(r.at) || i != g.primary() && primary.Missed != nil
	case works && r.Problem != IsSilent:
		g.emit(ConfirmClose{r.Service, i, r.Conn})
	}
	return works
}

// resolveMissed handles the report that a server lacks data of a closed connection, so that the servers now differ. If the
// server is a backup, it is marked as Missed. If it is a working primary, the backups are marked instead, because clients
// have seen the primary's state.
//
// works means that the server has passed a check since the report, and is not suspected of lacking other data. resolveMissed
// returns true if the report can be removed.
func (g *Group) resolveMissed(r report, works bool) (done bool) {
	why := "it lacks data of a closed connection"
	if haveDiffered := g.services[r.Service].hasEndedEarly || g.decided.Servers[r.Server].Diverged != nil; haveDiffered {
		why = "one server closed a connection after the responses had differed"
	}
	why = g.explain(r.Service, why)
	if r.Server != g.primary() {
		g.setMissed(r.Server, why)
		return true
	}
	if works {
		g.setBackupsMissed(why)
	}
	return works || g.decided.Servers[r.Server].Missed != nil
}
