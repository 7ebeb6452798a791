package servers

import "slices"

// This file contains the decisions for which the connections must be counted: whether a new primary has all
// data, whether a server was restarted, and whether a stale server can return.

// need contains the reasons why connections must be counted.
type need struct {
	catchUp   int  // server that must get missing data before it becomes active, or None
	suspicion bool // a server may have been restarted, and its connections show whether it was
	joining   int  // stale server that is returning, or None
}

// nothing is the value of need if no count is necessary.
var nothing = need{catchUp: None, joining: None}

// nextActive returns the server that is to be active: the successor if there is one, otherwise the primary.
func (g *Group) nextActive() int {
	if g.successor != None {
		return g.successor
	}
	return g.primary()
}

// activeServer returns the server whose responses the clients of stateful services get now, or None. The last
// server in sync stays active even if it has lost data, because no other server has more.
func (g *Group) activeServer() int {
	p := g.primary()
	switch {
	case !g.mayHaveConnections(), !g.fresh.IsZero(), g.revoked, g.stale(p), g.next != nil && g.next.Primary != g.decided.Primary:
		return None
	case g.lastInSync(p):
		return p
	case g.nextActive() != g.lastActive, g.decided.Servers[p].Missed != nil, g.suspended(p):
		return None
	}
	return p
}

// suspended reports whether a server cannot be active now, because it may have been restarted.
func (g *Group) suspended(i int) bool {
	for v := range g.statefulServices() {
		if s := g.program(v, i).suspect; !s.since.IsZero() && !s.active {
			return true
		}
	}
	return false
}

func (g *Group) suspected(i int) bool {
	for v := range g.statefulServices() {
		if !g.program(v, i).suspect.since.IsZero() {
			return true
		}
	}
	return false
}

// needs returns the reasons why connections must be counted now.
func (g *Group) needs() need {
	n := nothing
	if g.next != nil {
		return n
	}
	n.joining = g.joining
	if g.nextActive() != g.lastActive {
		n.catchUp = g.nextActive()
	}
	for i := range g.servers {
		for v := range g.statefulServices() {
			n.suspicion = n.suspicion || g.program(v, i).answersSuspicion()
		}
	}
	return n
}

// answersSuspicion reports whether a program that may have been restarted accepts connections again. Then a
// count of its connections shows whether it was restarted.
func (p *program) answersSuspicion() bool {
	return !p.suspect.since.IsZero() && !p.answered.Before(p.suspect.since)
}

// requestCount requests a count of the connections if there is a reason. If the reasons have changed, the count
// gets a new ID, and results of older counts are ignored.
func (g *Group) requestCount() {
	n := g.needs()
	if n != g.counting {
		g.counting = n
		g.countID++
		g.countedFrom = g.now
	} else if g.pause == 0 {
		return // a count for the same reasons is in progress
	}
	if n != nothing {
		g.emit(Count{g.countID, g.pause})
	}
}

func (e Counted) apply(g *Group) {
	if e.ID != g.countID {
		return
	}
	g.pause = countInterval
	for i := range g.servers {
		for v := range g.statefulServices() {
			g.checkRestart(v, i, e.Loads[v])
		}
	}
	g.reportMissed(e.Loads)
	if s := g.counting.catchUp; s != None && g.hasCaughtUp(s, e.Loads) {
		g.lastActive = s // decide() then makes this server the primary
	}
	if s := g.counting.joining; s != None && s == g.joining && g.sum(s, e.Loads).Without == 0 && !g.suspected(s) {
		g.changeWhenStored(func(d *Decisions) { d.Servers[s] = g.inSync(s); clear(d.Frozen) })
	}
}

// checkRestart decides whether a program was restarted. It was if it has no open connection, although another
// server has some. A program that was merely the first to close them has sent a FIN on each, and is in the same run.
func (g *Group) checkRestart(v, i int, loads []Load) {
	p := g.program(v, i)
	if !p.answersSuspicion() {
		return
	}
	others := 0
	for o, l := range loads {
		if o != i {
			others += l.Legs
		}
	}
	closedFirst := loads[i].Closed >= others && g.isSameRun(v, i)
	if loads[i].Legs == 0 && others > 0 && !closedFirst {
		g.setMissed(i, "it was restarted: all its connections have ended")
	}
	p.suspect = suspicion{}
}

// isSameRun reports whether a check since the suspicion has captured the same text as before it. A text that another
// server has too, such as a version number, does not identify a run.
func (g *Group) isSameRun(v, i int) bool {
	p := g.program(v, i)
	isUnchanged := p.identity != "" && p.identity == p.suspect.identity && !p.replied.Before(p.suspect.since)
	mayShareText := func(o int) bool {
		text := g.programDecisions(v, o).Identity
		return o != i && (text == "" || text == p.identity)
	}
	return isUnchanged && !slices.ContainsFunc(g.allServers(), mayShareText)
}

// reportMissed records which servers lack data of closed connections.
func (g *Group) reportMissed(loads [][]Load) {
	for i := range g.servers {
		for v := range g.statefulServices() {
			if loads[v][i].Missed > 0 {
				Report{Service: v, Server: i, Problem: HasMissed}.apply(g)
			}
		}
	}
	g.settleReports()
}

// hasCaughtUp reports whether server i has executed all requests whose responses clients already have. Different
// responses can have different lengths, so after catchUpTimeout it need not have sent as much.
func (g *Group) hasCaughtUp(i int, loads [][]Load) bool {
	l := g.sum(i, loads)
	return g.decided.Servers[i].Missed == nil && l.Lacking+l.Missed == 0 && (l.Behind == 0 || g.now.Sub(g.countedFrom) >= catchUpTimeout)
}

// continueReturn cancels the return of a stale server if its copy of the data is no longer up to date. It also
// ends the return when the server is in sync.
func (g *Group) continueReturn() {
	i := g.joining
	if i == None {
		return
	}
	valid := g.stale(i) && g.decided.Servers[i].Missed == nil
	for v := range g.statefulServices() {
		valid = valid && g.Frozen(v)
	}
	if !valid {
		g.joining = None
	}
}

// sum returns the load of server i for all stateful services together.
func (g *Group) sum(i int, loads [][]Load) (all Load) {
	for v := range g.statefulServices() {
		all.add(loads[v][i])
	}
	return all
}

func (l *Load) add(o Load) {
	l.Legs += o.Legs
	l.Without += o.Without
	l.Closed += o.Closed
	l.Lacking += o.Lacking
	l.Behind += o.Behind
	l.Missed += o.Missed
}
