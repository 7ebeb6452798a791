package controller

import (
	"context"
	"slices"
	"time"

	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/servers"
	"sttcp/proxy/servers/health"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// probeTimeout limits the effect servers.ProbeLegs. It covers three probes of a leg, and two keep-alives of the watch.
const probeTimeout = 2500 * time.Millisecond

// legProbe inspects the legs of a service's connections to learn about its servers.
type legProbe struct {
	service *catalog.Service
	plane   connReader
}

// awaitAnswer finds out whether a server still has its older connections, which would rule out a restart. It waits until the
// server answers on one of them, or none is left to answer. It looks once more after ctx has ended, because the answer
// may have arrived during the last pause.
func (p legProbe) awaitAnswer(ctx context.Context, probe servers.ProbeLegs, monitor *health.Monitor) servers.ProbeResult {
	for {
		began, isLastLook := time.Now(), ctx.Err() != nil
		answer, isPending := p.answerOfLegs(probe)
		lastSeenAt, isOpen := monitor.Watch(probe.Server).LastSeen(probe.OpenedBy)
		if answer == servers.KeptConnection || lastSeenAt.After(probe.Since) {
			return servers.KeptConnection
		}
		if !isPending && !isOpen || isLastLook {
			return answer
		}
		inventory.Pause(ctx, began)
	}
}

// answerOfLegs returns what the old legs at a server show so far, and whether one has yet to answer.
func (p legProbe) answerOfLegs(probe servers.ProbeLegs) (answer servers.ProbeResult, isPending bool) {
	minAge := time.Since(probe.OpenedBy)
	err := p.plane.Connections(func(c conn.Conn) bool {
		if c.Service != p.service.ID || c.State == conn.StateOpening || c.Age < minAge {
			return true
		}
		for i, leg := range c.Legs {
			switch {
			case leg.Server != p.service.Servers[probe.Server].ID || !leg.Up:
			case leg.Ended && c.HasTwoLegs() && c.Legs[1-i].IsOpen():
				answer = servers.LostConnections
			case leg.Ended:
			case leg.IsSuspect:
				isPending = true
			default:
				answer = servers.KeptConnection
			}
		}
		return answer != servers.KeptConnection
	})
	return answer, isPending || err != nil
}

// hasSeenPacket implements health.MonitorFuncs.HasSeenPacket.
func (p legProbe) hasSeenPacket(server int, since time.Time) (hasResponded bool) {
	period := time.Since(since)
	isRecent := func(leg conn.Leg) bool {
		return leg.Server == p.service.Servers[server].ID && leg.IsOpen() && !leg.IsSuspect && leg.Silence < period
	}
	_ = p.plane.Connections(func(c conn.Conn) bool { // after an error, the health check's result stands
		if c.Service == p.service.ID && c.State == conn.StateOpen && c.Age > period {
			hasResponded = slices.ContainsFunc(c.Legs, isRecent)
		}
		return !hasResponded
	})
	return hasResponded
}

// hasOpenLeg implements health.MonitorFuncs.HasOpenLeg.
func (p legProbe) hasOpenLeg(server int) (isOpen bool) {
	p.plane.CountByClass(func(c conn.Conn, _ int) {
		isOpen = isOpen || c.Service == p.service.ID && c.HasOpenLeg(p.service.Servers[server].ID)
	})
	return isOpen
}
