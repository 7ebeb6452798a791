package resume

import (
	"time"

	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/types/conn"
)

// reviewAfter is the delay between traffic on a connection and the check whether it is idle or its server is down. The
// delay batches the work: a busy connection is checked ten times a second, and a short connection not at all.
const reviewAfter = 100 * time.Millisecond

// SharedState is the state shared by all HTTP connections of a gateway.
type SharedState struct {
	Scheduler *follow.Scheduler
	// StandbysKnow is join.Config.StandbysKnow. It may be nil.
	StandbysKnow func(now time.Time, id conn.ID) bool
	// OnFailover is called when a new leg has responded in place of a lost leg, with the number of repeated requests. Both
	// legs may be at the same server.
	OnFailover func(f conn.Failover, requests int)

	catchUps int       // number of running resumes, which share allRoom
	recent   []*Policy // connections that have had a tap since the last review
	reviewAt time.Time // when Tick next checks the recent connections; zero if not scheduled
}

// recordRecent includes a connection in the next review.
func (s *SharedState) recordRecent(p *Policy) {
	if p.isRecent {
		return
	}
	p.isRecent = true
	s.recent = append(s.recent, p)
	if len(s.recent) == 1 {
		s.Scheduler.Ring()
	}
}

// Tick queues the connections with recent traffic for a check, once reviewAfter has passed. It returns the time of the next
// review, or zero if no connection is waiting.
func (s *SharedState) Tick(now time.Time) (next time.Time) {
	switch {
	case len(s.recent) == 0:
	case s.reviewAt.IsZero():
		s.reviewAt = now.Add(reviewAfter)
	case !now.Before(s.reviewAt):
		for _, p := range s.recent {
			p.isRecent = false
			p.conn.MarkDue()
		}
		s.recent = nil
		s.reviewAt = time.Time{}
	}
	return s.reviewAt
}
