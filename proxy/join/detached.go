package join

import (
	"slices"
	"time"

	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
)

// This file decides how long an idle HTTP connection stays open while it is detached, that is, has no server. If no server
// could take the next request, the client must get a FIN before it sends that request, so that no request fails (H2).

// How long an idle connection may stay detached (H1).
const (
	idleAfterClose = 10 * time.Second // its server has closed it and has stayed up, so the server's own idle timeout has expired
	idleAfterLeave = 5 * time.Minute  // its server was lost or drained, or the gateway has given the leg up
	idleWhileFull  = time.Second      // a new client waits for its place at the service's maxconn
)

// settleDetached closes a detached connection if it can no longer get a server, or has waited too long. Otherwise it
// schedules the next check.
func (j *Joiner) settleDetached(now time.Time, c *tracked, st *conn.Progress, n need) {
	c.heldSince = time.Time{}
	isClosing := st.IsClosing || c.holdsOnlyFIN(st) || c.service.closesIdle
	mayGetLeg := c.service.Config.Does().RetriesReads && c.canJoinNow()
	deadline := c.parking.since.Add(c.detachedLimit(st, n))
	switch {
	case isClosing, !mayGetLeg:
		j.sendFIN(now, c, st)
	case c.service.StopsClients():
	case now.Before(deadline):
		j.wakeAt(c, deadline)
	default:
		j.sendFIN(now, c, st)
	}
}

// detachedLimit returns how long a detached connection may stay idle, or how long its request may wait for a server.
func (c *tracked) detachedLimit(st *conn.Progress, n need) time.Duration {
	mayServeSoon := func(s *server) bool {
		mayReturn := c.service.stateOf(s.ID).IsFailing() && s.Weight > 0
		options := c.service.Server(s.ID).TCPOptions
		maySuit := !options.IsKnown() || options.Covers(st.Uses) || st.HasLegAt(s.ID) // unknown options are no reason to close
		return (c.mayUse(s) || mayReturn) && maySuit
	}
	switch {
	case c.parking.isAsked && c.isRefusedEverywhere(n):
		return 0
	case c.parking.isAsked:
		return c.parkLimit(n)
	case !slices.ContainsFunc(c.service.servers, mayServeSoon):
		return 0
	case c.service.isFull:
		return idleWhileFull
	case c.parking.wasLeft:
		return idleAfterLeave
	}
	return idleAfterClose
}

// sendFIN closes a detached connection. There is no server to retransmit the FIN, so the daemon does. After as many tries as
// Linux makes for a closed socket, it resets the client.
func (j *Joiner) sendFIN(now time.Time, c *tracked, st *conn.Progress) {
	const maxFINs = 8
	p := &c.parking
	switch clientHasFIN := st.IsClosing && st.ClientAcked == st.Ends[session.Responses]; {
	case clientHasFIN:
	case now.Before(p.finAt):
		j.wakeAt(c, p.finAt)
	case p.fins == maxFINs:
		j.send(c, conn.Command{Kind: conn.CommandKill})
	default:
		j.send(c, conn.Command{Kind: conn.CommandClose})
		p.fins++
		p.finAt = now.Add(pause(p.fins, maxConnPause))
		j.wakeAt(c, p.finAt)
	}
}
