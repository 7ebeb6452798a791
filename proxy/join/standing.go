package join

import (
	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
)

// Standing is what a session has against a move to another server. The zero value means nothing. Few sessions differ in
// it, so a service counts them by it, and the status need not visit each one.
type Standing struct {
	Obstacle session.Obstacle
	IsBound  bool   // a request is under way that another server could not repeat
	Failure  Reason // of the last join, if that has failed, or of the next join, if that is expected to fail
}

// Standing returns what the connection's session has against a move.
func (r Report) Standing() Standing {
	standing := Standing{Obstacle: r.Obstacle, IsBound: r.Position != session.AtBoundary && !r.Resumable, Failure: r.Failure}
	if r.SuitsNoOther {
		standing.Failure = OptionsDiffer
	}
	return standing
}

// noteSuitability records whether TCP options keep the connection from moving. That happens if the connection has opened before
// the gateway knew the present options of the other servers.
func (c *tracked) noteSuitability(st *conn.Progress) {
	c.suitsNoOther = !c.hasSuitableCandidate(st) && len(c.candidates(st)) > 0
}

// noteStanding makes a connection count for its present standing. Only services with one leg count them. It follows each
// tap, so it does not read the data plane's state, which adds obstacles only after a server has failed.
func (c *tracked) noteStanding() {
	if !c.service.hasLateLegs() {
		return
	}
	const hasGap = false
	c.setStanding(c.describe(c.ends()[session.Responses], hasGap).Standing())
}

func (c *tracked) setStanding(standing Standing) {
	if standing == c.standing {
		return
	}
	c.service.countStanding(c.standing, -1)
	c.service.countStanding(standing, 1)
	c.standing = standing
}

// countStanding changes the number of sessions that have something against a move.
func (s *service) countStanding(standing Standing, change int) {
	if standing == (Standing{}) {
		return
	}
	s.counters.Standings[standing] += change
	if s.counters.Standings[standing] == 0 {
		delete(s.counters.Standings, standing)
	}
}
