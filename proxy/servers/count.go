package servers

// This file makes the decisions that need a count, that is, a scan of the data plane's connections: whether a new primary has
// all data, and whether a stale server can return.

// need contains the reasons why connections must be counted.
type need struct {
	catchUp int // server that must get missing data before it becomes active, or None
	joining int // stale server that is returning, or None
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

// activeServer returns the server whose responses the clients of stateful services may get now, or None if they must wait.
// The last server in sync stays active even if it has lost data, because all other servers are stale.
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

// needs returns the reasons why connections must be counted now.
func (g *Group) needs() need {
	n := nothing
	if g.next != nil {
		return n
	}
	n.joining = g.joining
	if g.stateful && g.nextActive() != g.lastActive {
		n.catchUp = g.nextActive()
	}
	return n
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
	g.reportMissed(e.Loads)
	if s := g.counting.catchUp; s != None && g.hasCaughtUp(s, e.Loads) {
		g.lastActive = s // decide() then makes this server the primary
	}
	if s := g.counting.joining; s != None && s == g.joining {
		g.finishReturn(e.Loads)
	}
}

// reportMissed records which servers lack data of closed connections.
func (g *Group) reportMissed(loads [][]Load) {
	for v, i := range g.statefulPrograms() {
		if loads[v][i].Missed > 0 {
			Report{Service: v, Server: i, Problem: HasMissed}.apply(g)
		}
	}
	g.settleReports()
}

// hasCaughtUp reports whether server i has executed all requests whose responses clients already have. It must have received
// all of them, and normally have sent as many bytes as the clients have got. The second condition ends after catchUpTimeout,
// or a server with a shorter response would block the failover for ever.
func (g *Group) hasCaughtUp(i int, loads [][]Load) bool {
	l := g.sum(i, loads)
	return g.decided.Servers[i].Missed == nil && l.Lacking+l.Missed == 0 && (l.Behind == 0 || g.now.Sub(g.countedFrom) >= catchUpTimeout)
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
	l.Lacking += o.Lacking
	l.Behind += o.Behind
	l.Missed += o.Missed
	l.Unsettled = l.Unsettled || o.Unsettled
}
