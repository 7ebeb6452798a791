package pool

import (
	"container/list"
	"net/netip"
	"time"

	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

const (
	// maxLogins limits the concurrent joins that are connecting or replaying to one server. Otherwise a restarted server would
	// receive the logins of all connections at once.
	maxLogins = 32
	// maxServerPause limits the backoff after failed joins at a server.
	maxServerPause = 2 * time.Second
)

// Server is a server of a service, together with the joiner's state for it.
type Server struct {
	catalog.Server
	IsGone bool // the server was last seen down, or its port refused a connection

	direct   map[netip.AddrPort]conn.ID // the last result of DataPlane.DirectConnections
	directAt time.Time

	logins   int       // joins that are connecting or replaying
	failures int       // consecutive failures; while not 0, only one join runs at a time
	pausedTo time.Time // no join begins before this time
	queue    list.List // of *ServerChoice: connections waiting for their turn
}

// Room returns how many more joins may begin at the server now.
func (s *Server) Room(now time.Time) int {
	switch {
	case now.Before(s.pausedTo):
		return 0
	case s.failures > 0:
		return 1 - s.logins
	}
	return maxLogins - s.logins
}

// RecordLogin records that a join has completed its replay, which makes room for the next join.
func (s *Server) RecordLogin() {
	s.logins--
	s.failures = 0
}

// CancelLogin records that a join has ended before its replay was complete.
func (s *Server) CancelLogin() { s.logins-- }

// RecordFailure backs off from joining at a server. Joins that fail during the same pause count as one failure.
func (s *Server) RecordFailure(now time.Time) {
	if !now.Before(s.pausedTo) {
		s.pausedTo = now.Add(follow.Backoff(s.failures, maxServerPause))
		s.failures++
	}
}

// EndPause ends the server's backoff.
func (s *Server) EndPause() {
	s.failures = 0
	s.pausedTo = time.Time{}
}

// hasFailedLately reports whether a join has recently failed at this server, so that other servers are preferred. The condition
// expires; otherwise no request would ever try the server again.
func (s *Server) hasFailedLately(now time.Time) bool {
	return s.failures > 0 && now.Sub(s.pausedTo) < maxServerPause
}

// Admit wakes as many queued connections as may start a join at the server. It returns the end of the server's backoff, or
// zero if no timer is needed.
func (s *Server) Admit(now time.Time, scheduler *follow.Scheduler) (next time.Time) {
	if s.queue.Len() > 0 && now.Before(s.pausedTo) {
		return s.pausedTo
	}
	if scheduler.HasDue() {
		return time.Time{} // connections woken by the last call may not be counted in logins yet
	}
	s.wakeQueued(s.Room(now))
	return time.Time{}
}

// wakeQueued takes up to n connections from the head of the queue and wakes them.
func (s *Server) wakeQueued(n int) {
	for range min(n, s.queue.Len()) {
		c := s.queue.Front().Value.(*ServerChoice)
		c.LeaveQueue()
		c.conn.MarkDue()
	}
}
