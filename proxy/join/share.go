package join

import (
	"cmp"
	"slices"
	"time"

	"sttcp/proxy/balance"
	"sttcp/proxy/state"
)

// This file shares the servers among the kept-alive connections of an HTTP service (H9): after a server's return, and at a maxconn.

// crowdingEvery is the interval at which the daemon looks for new clients that wait at a server's maxconn.
const crowdingEvery = 50 * time.Millisecond

// hasReturn reports whether a server serves now that did not before.
func hasReturn(was, now *state.Service) bool {
	for i := range now.States {
		if isServing(now.States[i]) && !isServing(was.States[i]) {
			return true
		}
	}
	return false
}

// rebalance lets the method of balancing choose the server for the next request of each HTTP connection.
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

// stay ends a rebalancing that has chosen the connection's own server, or nil because all servers are full.
func (c *tracked) stay(n need, own *server) {
	c.mustRebalance = false
	if own != nil {
		c.takeTurn(n, own)
	}
}

// watchCrowding notes whether clients wait at a maxconn. While they wait for a server, each connection gives up its leg after its response.
// It returns when to call it again; zero: after the next tap.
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

// hasEarlierWaiter reports whether a free place belongs to a client that has waited for longer, on an open connection or on a new one.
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

// waitInLine makes a request wait for a place at a server. Only the first request in the line polls for one.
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
