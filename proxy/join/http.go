package join

import (
	"container/list"
	"slices"
	"time"

	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/state"
)

// This file decides when an HTTP connection with one leg changes its server. The gateway connects to a server only when a
// request is waiting. Health checks decide where new requests go, but a failed check alone does not move a request in flight
// (doubt.go). docs/design/resume.md has the rules H1 to H11.

const (
	// reviewAfter is the delay between traffic on a connection and the check whether it is idle or its server is down. The
	// delay batches the work: a busy connection is checked ten times a second, and a short connection not at all.
	reviewAfter = 100 * time.Millisecond
	// holdPause is how long requests pass freely after a hold has timed out, as happens when a client keeps pipelining.
	holdPause = time.Second
	// longDownload is LONG_DOWNLOAD in proxy/bpf/core/limits.h.
	longDownload = 1 << 20
)

// httpState is the part of a tracked connection that only HTTP with one leg needs.
type httpState struct {
	doubt    doubt
	failover *failover // a failover that is not reported yet, or nil

	isGivenUp     bool      // the daemon has reset the client, because its leg is dead
	mustRebalance bool      // a server has returned or was added since the connection got its leg (H9)
	isDetaching   bool      // need.detaches of the last advance
	holdsFrom     time.Time // no request is held before this time, unless the connection is parked
	isRecent      bool      // it is in Joiner.recent

	placeInLine *list.Element // in service.line, or nil
	inLineSince time.Time
}

// failover is a change of server that is reported only once the new server has responded. The former server may have closed
// the connection on purpose, as nginx does with `return 444`. If the new server does the same, no request was saved.
type failover struct {
	conn.Failover
	requests int // number of repeated requests
}

// isServing reports whether a server gets new clients because it passes its checks, and not only for lack of a better server.
func isServing(s state.Server) bool { return s.Use == conn.ServerUp && !s.IsDown }

// httpNeed decides whether an HTTP connection with one leg must repeat its requests elsewhere, leave its server, or get a
// server for a new request.
func (c *tracked) httpNeed(st *conn.Progress) need {
	s := c.service
	switch {
	case !s.Config.Does().RetriesReads, s.StopsClients() && s.Task.Kind != state.Move:
		return need{}
	case st.BackupLeg().Up: // a second leg remains from before a reload, and will be dropped
		return need{}
	}
	n := need{replaces: true, repeats: c.mustRepeat(st), detaches: c.mustDetach(st)}
	n.rebalances = c.mustRebalance && !n.repeats && !n.detaches && !s.StopsClients()
	hasNewRequest := c.canJoinNow() && c.hasHeldRequest() && !s.StopsClients()
	switch {
	case n.repeats:
		n.isWanted = true
		n.servers = c.serversForRepeat(st)
	case hasNewRequest && (st.Hold == conn.HoldDetached || n.rebalances):
		n.isWanted = true
		n.servers = c.serversForRequest(st)
	}
	return n
}

// mustRepeat reports whether another server must answer the open requests (H3 to H5).
func (c *tracked) mustRepeat(st *conn.Progress) bool {
	leg := st.PrimaryLeg()
	switch {
	case !c.mayResume(st):
		return false
	case c.doubt.isConfirmed():
		return true
	case st.Hold == conn.HoldParked && leg.Ended:
		diedInLongDownload := c.parking.cause == exited && len(c.candidates(st)) > 0
		return c.isCutOff(st) || diedInLongDownload
	}
	return c.service.stateOf(leg.Server) == conn.ServerDrained && c.hasBegunResponse()
}

// endsLongDownload reports whether the server's FIN ends a long response without Content-Length. Such a FIN may be the normal
// end or a crash. Only for a long download is it delayed by a check of the server's port; otherwise it passes at once, as on
// a direct connection (H5).
func (c *tracked) endsLongDownload(st *conn.Progress) bool {
	if !c.session.EndsWithClose() || !st.PrimaryLeg().Closed || !c.mayResume(st) {
		return false
	}
	return c.offsetOf(st.Ends[session.Responses])-c.session.Flight().Open[0].Start >= longDownload
}

// mustDetach reports whether the connection's next request must not go to its present leg (H1, H9).
func (c *tracked) mustDetach(st *conn.Progress) bool {
	leg := st.PrimaryLeg()
	use := c.service.stateOf(leg.Server)
	switch {
	case c.session.Obstacle() != "":
		return false
	case st.Hold.IsParkedOrDetached() && (leg.Ended || c.parking.wasDown):
		return true
	case use == conn.ServerOut: // the data plane resets the connection
		return false
	case use == conn.ServerDrained: // keep the leg, and so the drain open, unless another server can take the connection
		return c.hasSuitableCandidate(st)
	case use != conn.ServerUp:
		return len(c.candidates(st)) > 0
	case st.IsLegUnused: // the leg is new, so let it serve a request first
		return c.service.isCrowded && st.IsIdle && c.held.isEmpty() && c.joins == 0
	}
	return c.service.isCrowded
}

// hasSuitableCandidate reports whether one of the candidates is known to have the TCP options that the connection uses.
func (c *tracked) hasSuitableCandidate(st *conn.Progress) bool {
	for i, s := range c.service.servers {
		if c.isCandidate(s, st) && c.service.States[i].TCPOptions.Covers(st.Uses) {
			return true
		}
	}
	return false
}

// noteDrain makes a connection at a drained server try another server for its next request, even if no server is known to
// have the right TCP options. If the attempt fails, the connection keeps its leg.
func (c *tracked) noteDrain(st *conn.Progress) {
	if c.service.stateOf(st.PrimaryLeg().Server) == conn.ServerDrained && len(c.candidates(st)) > 0 {
		c.mustRebalance = true
	}
}

// serversForRepeat returns the servers that may repeat the open requests. The server that has just closed the connection is
// used only if there is no other.
func (c *tracked) serversForRepeat(st *conn.Progress) []*server {
	others, own := c.candidates(st), c.service.server(st.PrimaryLeg().Server)
	hasClosed := st.Hold == conn.HoldParked && st.PrimaryLeg().Ended
	if len(others) == 0 && hasClosed && c.mayUse(own) {
		return []*server{own}
	}
	return others
}

// serversForRequest returns the servers among which a new request is balanced. They include the connection's last server, or
// `balance: source` and backup servers would not work. If all other servers have proved unusable, for example for lack of a
// TCP option, the last server is included even while drained, so that the request does not fail.
func (c *tracked) serversForRequest(st *conn.Progress) []*server {
	others, own := c.candidates(st), c.service.server(st.PrimaryLeg().Server)
	if own == nil || slices.Contains(c.retry.noRetry, own.ID) {
		return others
	}
	suitsNoOther := len(others) == 0 && len(c.retry.noRetry) > 0
	if c.mayUse(own) || suitsNoOther && c.service.stateOf(own.ID) == conn.ServerDrained {
		return append(others, own)
	}
	return others
}

// settleIdle tells the data plane that a connection is between two requests, and detaches the connection if it must give up its leg.
func (j *Joiner) settleIdle(now time.Time, c *tracked, st *conn.Progress, n need) {
	c.isDetaching = n.detaches
	switch {
	case st.IsClosing, st.IsUnsure, st.BackupLeg().Up, c.attempt != nil, !c.canJoinNow():
	case st.Hold == conn.HoldDetached:
		if j.config.StandbysKnow != nil {
			j.config.StandbysKnow(now, c.id) // ask now, so that the next request need not wait for the standbys
		}
	case st.Ends != c.ends(): // a tap is on its way
	case n.detaches:
		j.send(c, conn.Command{Kind: conn.CommandDetach, Ends: c.ends()})
		c.parking.wasLeft = c.parking.wasLeft || !st.PrimaryLeg().Ended
		j.wakeFirstInLine(c.service)
		j.wakeAt(c, now.Add(recheckAfter(now.Sub(c.phase.since))))
	case !st.IsIdle:
		j.send(c, conn.Command{Kind: conn.CommandMarkIdle, Ends: c.ends()})
		if st.ClientAcked != st.Ends[session.Responses] { // the acknowledgement causes no tap
			j.wakeAt(c, now.Add(max(reviewAfter, recheckAfter(now.Sub(c.phase.since)))))
		}
	}
}

// holdsNextRequest reports whether the client's next request must wait for the daemon, because it may go to another server. A request that
// has waited for too long, as in a pipeline, goes to the present server (J5).
func (j *Joiner) holdsNextRequest(now time.Time, c *tracked, n need) bool {
	if c.isHeldTooLong(now) {
		c.holdsFrom = now.Add(holdPause)
		c.mustRebalance = false
	}
	isUploading := c.session.Position() == session.NeedsClient // a hold would pass each chunk through the daemon
	mayMove := n.detaches || n.rebalances && c.mustRebalance && !isUploading
	if !mayMove || c.session.Obstacle() != "" {
		return false
	}
	if now.Before(c.holdsFrom) {
		j.wakeAt(c, c.holdsFrom)
		return false
	}
	return true
}

// noteHTTPTap schedules a check of an HTTP connection that has had traffic (see reviewAfter). A response also confirms a
// pending failover.
func (j *Joiner) noteHTTPTap(c *tracked, t *conn.Tap) {
	if t.Kind == conn.TapResponse {
		j.reportFailover(c)
	}
	if (c.isDetaching || c.service.isCrowded) && c.canJoinNow() {
		j.markDue(c)
	}
	if c.isRecent {
		return
	}
	c.isRecent = true
	j.recent = append(j.recent, c)
	if len(j.recent) == 1 {
		j.ring()
	}
}

// review queues the connections with recent traffic for advance, once reviewAfter has passed. It returns the time of the next
// review, or zero if no connection is waiting.
func (j *Joiner) review(now time.Time) (next time.Time) {
	switch {
	case len(j.recent) == 0:
	case j.reviewAt.IsZero():
		j.reviewAt = now.Add(reviewAfter)
	case !now.Before(j.reviewAt):
		for _, c := range j.recent {
			c.isRecent = false
			j.markDue(c)
		}
		j.recent = nil
		j.reviewAt = time.Time{}
	}
	return j.reviewAt
}

// isBalancing reports whether the running join is for a new HTTP request, and no server has failed.
func (c *tracked) isBalancing() bool {
	return c.service.Resumes() && c.resume() == nil && !c.parking.wasDown
}

// noteMoved updates the HTTP state after a successful join. Unless the join was ordinary load balancing, it records a
// failover.
func (j *Joiner) noteMoved(c *tracked) {
	a := c.attempt
	c.doubt = doubt{}
	c.mustRebalance = false
	c.failover = nil
	if !c.service.Resumes() || c.isBalancing() {
		return
	}
	c.failover = &failover{Failover: conn.Failover{Service: c.service.ID, From: a.former, To: a.server.ID}}
	if a.resume == nil {
		return
	}
	c.failover.requests = a.resume.requests
	if a.replay.received > 0 || c.ends()[session.Responses] != a.resume.goal.At {
		j.reportFailover(c)
	}
}

// reportFailover counts and reports the pending failover, if any. It is called when the new server has responded.
func (j *Joiner) reportFailover(c *tracked) {
	f := c.failover
	if f == nil {
		return
	}
	c.failover = nil
	c.service.counters.Saved[f.From] += uint64(f.requests)
	if f.From != f.To && j.config.OnFailover != nil {
		j.config.OnFailover(f.Failover)
	}
}
