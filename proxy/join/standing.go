package join

import (
	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
)

// Standing is the reason why a session could not move to another server now. The zero value means that it could. There are
// few distinct values, so each service keeps a count per value, and the status need not visit every session.
type Standing struct {
	Obstacle session.Obstacle
	IsBound  bool   // a request is under way that another server could not repeat
	Failure  Reason // of the last join, if that has failed, or of the next join, if that is expected to fail
}

// Standing returns why the connection could not move to another server now.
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

// noteStanding updates Counters.Standings for a connection of a service with one leg. It runs after every tap, so it avoids
// reading the data plane's state. That state would add obstacles only after a server has failed.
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

// countStanding adds change to the number of sessions with this standing. Sessions that can move are not counted.
func (s *service) countStanding(standing Standing, change int) {
	if standing == (Standing{}) {
		return
	}
	s.counters.Standings[standing] += change
	if s.counters.Standings[standing] == 0 {
		delete(s.counters.Standings, standing)
	}
}
