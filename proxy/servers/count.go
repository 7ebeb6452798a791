package servers

import "time"

const (
	countInterval  = 20 * time.Millisecond // time between two counts of connections
	catchUpTimeout = 3 * time.Second       // time after which a new primary may be active although its responses are shorter
)

// counter requests counts, that is, scans of the data plane's connections. They show whether a new primary has all data, and
// whether a stale server can return.
type counter struct {
	step     *step
	ledger   *ledger
	replicas *replicas
	reports  *reports
	returns  *returns
	failover *failover

	counting    need // reasons for the count that is in progress
	countID     uint64
	countedFrom time.Time     // time when the count with this ID was first requested
	pause       time.Duration // time to wait before the next count with the same ID; 0: a count is in progress
}

// need contains the reasons why connections must be counted.
type need struct {
	catchUp int // server that must get missing data before it becomes active, or None
	joining int // stale server that is returning, or None
}

// nothing is the value of need if no count is necessary.
var nothing = need{catchUp: None, joining: None}

// needs returns the reasons why connections must be counted now.
func (c *counter) needs() need {
	n := nothing
	if c.ledger.isStoring() {
		return n
	}
	n.joining = c.replicas.joining
	if c.ledger.isStateful() && c.failover.nextActive() != c.failover.lastActive {
		n.catchUp = c.failover.nextActive()
	}
	return n
}

// request requests a count of the connections if there is a reason. If the reasons have changed, the count
// gets a new ID, and results of older counts are ignored.
func (c *counter) request() {
	n := c.needs()
	if n != c.counting {
		c.counting = n
		c.countID++
		c.countedFrom = c.step.now
	} else if c.pause == 0 {
		return // a count for the same reasons is in progress
	}
	if n != nothing {
		c.step.emit(Count{c.countID, c.pause})
	}
	c.pause = 0
}

func (c *counter) noteCounted(e Counted) {
	if e.ID != c.countID {
		return
	}
	c.pause = countInterval
	c.reports.addMissed(e.Loads)
	if s := c.counting.catchUp; s != None && c.hasCaughtUp(s, e.Loads) {
		c.failover.setLastActive(s)
	}
	if s := c.counting.joining; s != None && s == c.replicas.joining {
		c.returns.finish(totalLoad(e.Loads, c.ledger.stateful, s))
	}
}

// hasCaughtUp reports whether server i has executed all requests whose responses clients already have. It must have received
// all of them, and normally have sent as many bytes as the clients have got. The second condition ends after catchUpTimeout,
// or a server with a shorter response would block the failover for ever.
func (c *counter) hasCaughtUp(i int, loads [][]Load) bool {
	l := totalLoad(loads, c.ledger.stateful, i)
	hasAllRequests := c.ledger.server(i).Missed == nil && l.Lacking == 0
	isOverdue := c.step.now.Sub(c.countedFrom) >= catchUpTimeout
	return hasAllRequests && (l.Behind == 0 || isOverdue)
}

// totalLoad returns the load of server i for some services together.
func totalLoad(loads [][]Load, services []int, i int) (all Load) {
	for _, v := range services {
		all.add(loads[v][i])
	}
	return all
}

func (l *Load) add(o Load) {
	l.Legs += o.Legs
	l.Without += o.Without
	l.Lacking += o.Lacking
	l.Behind += o.Behind
	l.Unsettled = l.Unsettled || o.Unsettled
}
