package join

import (
	"cmp"
	"slices"
	"time"

	"sttcp/proxy/balance"
	"sttcp/proxy/state"
)

// This file keeps HTTP keep-alive connections from sticking to their servers (H9). They are rebalanced when a server returns,
// and give up their server between requests while other clients wait at its maxconn.

// crowdingEvery is the interval at which the daemon looks for new clients that wait at a server's maxconn.
const crowdingEvery = 50 * time.Millisecond

// hasReturn reports whether any server has come into service between two states.
func hasReturn(was, now *state.Service) bool {
	for i := range now.States {
		if isServing(now.States[i]) && !isServing(was.States[i]) {
			return true
		}
	}
	return false
}

// rebalance makes each HTTP connection choose its server anew for its next request.
func (s *service) rebalance() {
	s.schedule = balance.Schedule{} // otherwise the server that has missed turns gets two in a row, which skews a small pool
	for c := range s.conns {
		c.mustRebalance = true
	}
}

// poolHash returns a number that changes when a reload adds a server or changes a weight. All gateways compute the same number.
func (s *service) poolHash() (sum uint32) {
	for _, each := range s.Servers {
		sum += balance.ServerHash(each.Name) * uint32(each.Weight)
	}
	return sum | 1
}

// stay ends a rebalancing without a move. own is the connection's current server if that was chosen again, or nil if all
// servers are full.
func (c *tracked) stay(n need, own *server) {
	c.mustRebalance = false
	if own != nil {
		c.takeTurn(n, own)
	}
}

// watchCrowding records whether clients are queued at a maxconn. While they wait for a server, each connection gives up its
// leg after its response. It returns the time of the next check, or zero if none is needed.
func (j *Joiner) watchCrowding(now time.Time, s *service) (next time.Time) {
	hasLimit := s.Config.MaxConn > 0 || slices.ContainsFunc(s.servers, func(each *server) bool { return each.MaxConn > 0 })
	if !s.Resumes() || len(s.conns) == 0 || !hasLimit {
		return time.Time{}
	}
	hasFullServer := slices.ContainsFunc(s.servers, func(each *server) bool {
		return balance.RoomBelow(each.MaxConn, j.config.Plane.Legs(each.ID)) == 0
	})
	newClientsWait := !j.config.Plane.QueuedSince(s.ID).IsZero()
	wasCrowded, wasFull := s.isCrowded, s.isFull
	s.isCrowded = (newClientsWait || s.line.Len() > 0) && (hasFullServer || wasCrowded)
	s.isFull = newClientsWait && balance.RoomBelow(s.Config.MaxConn, len(s.conns)) == 0
	if s.isCrowded && !wasCrowded || s.isFull && !wasFull {
		j.markAllDue(s)
	}
	return now.Add(crowdingEvery)
}

// hasEarlierWaiter reports whether another client has waited longer for a server below its maxconn, and must be served first.
// Both requests on open connections and new connections count.
func (j *Joiner) hasEarlierWaiter(now time.Time, c *tracked) bool {
	s := c.service
	if s.line.Front() != c.placeInLine {
		return true
	}
	// New clients cannot take the place while the service itself is full.
	if !s.isCrowded || s.isFull {
		return false
	}
	queuedSince := j.config.Plane.QueuedSince(s.ID)
	return !queuedSince.IsZero() && queuedSince.Before(cmp.Or(c.inLineSince, now))
}

// waitInLine queues a request until a server is below its maxconn. Only the first request in the queue polls.
func (j *Joiner) waitInLine(now time.Time, c *tracked) {
	if c.placeInLine == nil {
		c.placeInLine = c.service.line.PushBack(c)
		c.inLineSince = now
	}
	if c.placeInLine == c.service.line.Front() {
		j.wakeAt(c, now.Add(recheckSoon))
	}
}

func (j *Joiner) leaveLine(c *tracked) {
	if c.placeInLine == nil {
		return
	}
	c.service.line.Remove(c.placeInLine)
	c.placeInLine = nil
	c.inLineSince = time.Time{}
	j.wakeFirstInLine(c.service)
}

func (j *Joiner) wakeFirstInLine(s *service) {
	if first := s.line.Front(); first != nil {
		j.markDue(first.Value.(*tracked))
	}
}
