package servers

import "time"

const (
	countInterval  = 20 * time.Millisecond // interval between connection counts
	catchUpTimeout = 3 * time.Second       // after this, a new primary may become active even if its responses are shorter
)

// connCounter requests counts, that is, scans of the data plane's connections. They show whether a new primary has all data, and
// whether a stale server can return.
type connCounter struct {
	step        *currentEvent
	hardState   *hardState
	replicas    *replicaTracker
	reports     *pendingReports
	readmission *staleReadmission
	failover    *primarySelector

	counting    countReasons // reasons for the count that is in progress
	countID     uint64
	countedFrom time.Time     // time when the count with this ID was first requested
	pause       time.Duration // time to wait before the next count with the same ID; 0: a count is in progress
}

// countReasons contains the reasons why connections must be counted.
type countReasons struct {
	catchUp int // server that must receive missing data before it becomes active, or None
	joining int // stale server that is returning, or None
}

// nothing is what needs returns if no count is necessary.
var nothing = countReasons{catchUp: None, joining: None}

// needs returns the reasons why connections must be counted now.
func (c *connCounter) needs() countReasons {
	n := nothing
	if c.hardState.isStoring() {
		return n
	}
	n.joining = c.replicas.joining
	if c.hardState.isStateful() && c.failover.nextActive() != c.failover.lastActive {
		n.catchUp = c.failover.nextActive()
	}
	return n
}

// request requests a count of the connections if there is a reason. If the reasons have changed, the count is given a new ID,
// and results of older counts are ignored.
func (c *connCounter) request() {
	n := c.needs()
	if n != c.counting {
		c.counting = n
		c.countID++
		c.countedFrom = c.step.now
	} else if c.pause == 0 {
		return // a count for the same reasons is in progress
	}
	if n != nothing {
		c.step.emit(CountConnections{c.countID, c.pause})
	}
	c.pause = 0
}

func (c *connCounter) onConnectionsCounted(e ConnectionsCounted) {
	if e.ID != c.countID {
		return
	}
	c.pause = countInterval
	c.reports.addMissed(e.Loads)
	if s := c.counting.catchUp; s != None && c.hasCaughtUp(s, e.Loads) {
		c.failover.setLastActive(s)
	}
	if s := c.counting.joining; s != None && s == c.replicas.joining {
		c.readmission.finish(totalLoad(e.Loads, c.hardState.stateful, s))
	}
}

// hasCaughtUp reports whether server srv has executed all requests whose responses clients already have. It must have received
// all of them, and normally have sent as many bytes as the clients have received. The second condition is waived after
// catchUpTimeout; otherwise a server with a shorter response would block the failover forever.
func (c *connCounter) hasCaughtUp(srv int, loads [][]ConnCounts) bool {
	l := totalLoad(loads, c.hardState.stateful, srv)
	hasAllRequests := c.hardState.server(srv).Missed == nil && l.Lacking == 0
	isOverdue := c.step.now.Sub(c.countedFrom) >= catchUpTimeout
	return hasAllRequests && (l.Behind == 0 || isOverdue)
}

// totalLoad returns the load of server srv, summed over the given services.
func totalLoad(loads [][]ConnCounts, services []int, srv int) (all ConnCounts) {
	for _, svc := range services {
		all.add(loads[svc][srv])
	}
	return all
}

func (c *ConnCounts) add(o ConnCounts) {
	c.Legs += o.Legs
	c.Without += o.Without
	c.Lacking += o.Lacking
	c.Behind += o.Behind
	c.Unsettled = c.Unsettled || o.Unsettled
}
