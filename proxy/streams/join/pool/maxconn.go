package pool

import (
	"cmp"
	"container/list"
	"slices"
	"time"

	"sttcp/proxy/servers/balance"
	"sttcp/proxy/streams/join/follow"
)

// This file divides the capacity under a maxconn limit between new clients, which wait in package queue, and requests on open HTTP
// connections. While any of them are waiting, keep-alive connections give up their servers between requests (H9).

// crowdingEvery is the interval at which the daemon looks for new clients that are queued at a server's maxconn.
const crowdingEvery = 50 * time.Millisecond

// MaxconnQueue tracks the requests and clients that are waiting because of a service's maxconn limits.
type MaxconnQueue struct {
	service   *Service
	waiting   list.List // of *follow.Conn: HTTP connections with a waiting request, oldest first
	isCrowded bool
	isFull    bool
}

// IsCrowded reports whether clients are waiting for room on a server.
func (q *MaxconnQueue) IsCrowded() bool { return q.isCrowded }

// IsFull reports whether new clients are queued at the service's own maxconn.
func (q *MaxconnQueue) IsFull() bool { return q.isFull }

// CheckOverload records whether clients are queued at a maxconn. While they wait for a server, each connection gives up its
// leg after its response. conns is the number of the service's connections. next is the time of the next check, or zero if
// none is needed. hasWorsened means that clients have begun to wait, so that all connections must be checked.
func (q *MaxconnQueue) CheckOverload(now time.Time, conns int) (next time.Time, hasWorsened bool) {
	s := q.service
	hasLimit := s.Config.MaxConn > 0 || slices.ContainsFunc(s.ServerStates, func(each *Server) bool { return each.MaxConn > 0 })
	if !s.Resumes() || conns == 0 || !hasLimit {
		return time.Time{}, false
	}
	hasFullServer := slices.ContainsFunc(s.ServerStates, func(each *Server) bool {
		return balance.RoomBelow(each.MaxConn, s.plane.Legs(each.ID)) == 0
	})
	newClientsWait := !s.plane.QueuedSince(s.ID).IsZero()
	wasCrowded, wasFull := q.isCrowded, q.isFull
	q.isCrowded = (newClientsWait || q.waiting.Len() > 0) && (hasFullServer || wasCrowded)
	q.isFull = newClientsWait && balance.RoomBelow(s.Config.MaxConn, conns) == 0
	hasWorsened = q.isCrowded && !wasCrowded || q.isFull && !wasFull
	return now.Add(crowdingEvery), hasWorsened
}

// HasEarlierWaiter reports whether another client has waited longer for a server below its maxconn, and must be served first.
// Both requests on open connections and new connections count.
func (c *ServerChoice) HasEarlierWaiter(now time.Time) bool {
	s, l := c.service, &c.service.WaitQueue
	if l.waiting.Front() != c.placeInMaxconnQueue {
		return true
	}
	// New clients cannot take the place while the service itself is full.
	if !l.isCrowded || l.isFull {
		return false
	}
	queuedSince := s.plane.QueuedSince(s.ID)
	return !queuedSince.IsZero() && queuedSince.Before(cmp.Or(c.queuedSince, now))
}

// WaitInLine queues a request until a server drops below its maxconn. Only the first request in the queue polls.
func (c *ServerChoice) WaitInLine(now time.Time) {
	if c.placeInMaxconnQueue == nil {
		c.placeInMaxconnQueue = c.service.WaitQueue.waiting.PushBack(c.conn)
		c.queuedSince = now
	}
	if c.placeInMaxconnQueue == c.service.WaitQueue.waiting.Front() {
		c.conn.WakeAt(now.Add(follow.RecheckSoon))
	}
}

// IsInLine reports whether the connection's request is queued at a maxconn.
func (c *ServerChoice) IsInLine() bool { return c.placeInMaxconnQueue != nil }

// LeaveLine removes the connection from the maxconn queue, if it is queued.
func (c *ServerChoice) LeaveLine() {
	if c.placeInMaxconnQueue == nil {
		return
	}
	c.service.WaitQueue.waiting.Remove(c.placeInMaxconnQueue)
	c.placeInMaxconnQueue = nil
	c.queuedSince = time.Time{}
	c.service.WaitQueue.WakeFirst()
}

// WakeFirst lets the request that has waited longest look for a server again.
func (q *MaxconnQueue) WakeFirst() {
	if first := q.waiting.Front(); first != nil {
		first.Value.(*follow.Conn).MarkDue()
	}
}
