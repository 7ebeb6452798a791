package controller

import (
	"context"
	"slices"
	"time"

	"sttcp/proxy/operator/survey"
	"sttcp/proxy/servers"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/types/conn"
)

// probeTimeout limits the effect servers.Probe. It covers three probes of a leg, and two keep-alives of the watch.
const probeTimeout = 2500 * time.Millisecond

// doubtStateful has the legs of all stateful services probed, because their servers may have restarted while no daemon ran.
func (g *group) doubtStateful() {
	for _, s := range g.catalog.Stateful() {
		for i := range s.Servers {
			g.services[s.Index].doubt(i)
		}
	}
}

// doubt carries out the effect servers.Doubt. A standby skips it, because a takeover probes all legs anyway.
func (s *service) doubt(server int) {
	if s.c.datapath.Serves(s.ID) {
		s.c.datapath.Doubt(s.serverID(server))
	}
}

// challengeAll asks the programs of all servers for a sign of life.
func (s *service) challengeAll() {
	for i := range s.Servers {
		s.health.Challenge(i)
	}
}

// startProbe carries out the effect servers.Probe. It runs in the loop; another goroutine waits for the answers.
func (g *group) startProbe(probe servers.Probe) {
	requester := g.machine
	g.c.loop.start(func(ctx context.Context) {
		ctx, cancel := wait.WithRunningTimeout(ctx, probeTimeout)
		defer cancel()
		g.postResult(requester, servers.Probed{Probe: probe, Answer: g.services[probe.Service].awaitAnswer(ctx, probe)})
	})
}

// awaitAnswer finds out whether a server still has its older connections, which would rule out a restart. It waits until the
// server answers on one of them, or none is left to answer.
func (s *service) awaitAnswer(ctx context.Context, probe servers.Probe) servers.Answer {
	for {
		began := time.Now()
		answer, isPending := s.answerOfLegs(probe)
		heardAt, isOpen := s.health.LastHeard(probe.Server, probe.OpenedBy)
		if answer == servers.KeptConnection || heardAt.After(probe.Since) {
			return servers.KeptConnection
		}
		if !isPending && !isOpen || !survey.Pause(ctx, began) {
			return answer
		}
	}
}

// answerOfLegs returns what the old legs at a server show so far, and whether one has yet to answer.
func (s *service) answerOfLegs(probe servers.Probe) (answer servers.Answer, isPending bool) {
	minAge := time.Since(probe.OpenedBy)
	err := s.c.datapath.Connections(func(c conn.Conn) bool {
		if c.Service != s.ID || c.State == conn.StateOpening || c.Age < minAge {
			return true
		}
		for i, leg := range c.Legs {
			switch {
			case leg.Server != s.Servers[probe.Server].ID || !leg.Up:
			case leg.Ended && c.HasTwoLegs() && c.Legs[1-i].IsOpen():
				answer = servers.LostConnections
			case leg.Ended:
			case leg.Unheard:
				isPending = true
			default:
				answer = servers.KeptConnection
			}
		}
		return answer != servers.KeptConnection
	})
	return answer, isPending || err != nil
}

// hasHeardLeg implements health.Gateway.HasHeardLeg.
func (s *service) hasHeardLeg(server int, since time.Time) (isHeard bool) {
	period := time.Since(since)
	isRecent := func(leg conn.Leg) bool {
		return leg.Server == s.Servers[server].ID && leg.IsOpen() && !leg.Unheard && leg.Silence < period
	}
	_ = s.c.datapath.Connections(func(c conn.Conn) bool { // after an error, the health check counts
		if c.Service == s.ID && c.State == conn.StateOpen && c.Age > period {
			isHeard = slices.ContainsFunc(c.Legs, isRecent)
		}
		return !isHeard
	})
	return isHeard
}

// hasOpenLeg implements health.Gateway.HasOpenLeg.
func (s *service) hasOpenLeg(server int) (isOpen bool) {
	s.c.datapath.Census(func(c conn.Conn, _ int) { isOpen = isOpen || c.Service == s.ID && c.HasOpenLeg(s.Servers[server].ID) })
	return isOpen
}
