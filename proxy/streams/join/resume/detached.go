package resume

import (
	"slices"
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/streams/join/pool"
	"sttcp/proxy/types/conn"
)

// This file decides how long an idle HTTP connection stays open while it is detached, that is, has no server. If no server
// could take the next request, the client must receive a FIN before it sends that request, so that no request fails (H2).

// How long an idle connection may stay detached (H1).
const (
	idleAfterClose = 10 * time.Second // its server closed it and stayed up, so the server's own idle timeout expired
	idleAfterLeave = 5 * time.Minute  // its server was lost or drained, or the gateway gave up the leg
	idleWhileFull  = time.Second      // a new client is queued at the service's maxconn
)

// ExpireDetached closes a detached connection if no server can take it any more, or if it has waited too long. Otherwise it
// schedules the next check. parkLimit is how long a request may wait for a server.
func (p *Policy) ExpireDetached(now time.Time, st *conn.StreamState, n pool.LegChange, parkLimit time.Duration) {
	isClosing := st.IsClosing || p.conn.HoldsOnlyFIN(st) || p.service.ClosesIdle
	mayGetLeg := p.service.Config.Traits().RetriesReads && p.conn.CanJoinNow()
	deadline := p.conn.Parking.Since.Add(p.detachedLimit(st, n, parkLimit))
	switch {
	case isClosing, !mayGetLeg:
		p.conn.SendFIN(now, st)
	case p.service.StopsClients():
	case now.Before(deadline):
		p.conn.WakeAt(deadline)
	default:
		p.conn.SendFIN(now, st)
	}
}

// detachedLimit returns how long a detached connection may stay idle, or how long its request may wait for a server.
func (p *Policy) detachedLimit(st *conn.StreamState, n pool.LegChange, parkLimit time.Duration) time.Duration {
	mayServeSoon := func(s *pool.Server) bool {
		mayReturn := p.service.StateOf(s.ID).IsFailing() && s.Weight > 0
		options := p.service.Server(s.ID).TCPOptions
		maySuit := !options.IsKnown() || options.Covers(st.Uses) || st.IsOwnServer(s.ID) // unknown options are not a reason to close
		return (p.choice.MayUse(s) || mayReturn) && maySuit
	}
	switch {
	case p.conn.Parking.IsAsked && p.choice.IsRefusedEverywhere(n):
		return 0
	case p.conn.Parking.IsAsked:
		return parkLimit
	case !slices.ContainsFunc(p.service.ServerStates, mayServeSoon):
		return 0
	case p.service.WaitQueue.IsFull():
		return idleWhileFull
	case p.conn.Parking.WasLeft:
		return idleAfterLeave
	}
	return idleAfterClose
}

// firstRequestTime is how long a stopping gateway waits for the first request of a new connection. Closing earlier could fail
// that request, because HTTP clients retry only on a connection that they have used before.
const firstRequestTime = time.Second

// DetachForStop drops the legs of a connection that is between two requests. ExpireDetached then sends the client a FIN.
func (p *Policy) DetachForStop(now time.Time, st *conn.StreamState, isJoining bool) {
	if st.IsClosing || st.Phase == conn.PhaseDetached {
		return
	}
	quiet := now.Sub(p.requests.exchangeProgress.since)
	p.conn.WakeAt(now.Add(reviewAfter)) // the client's last acknowledgement and the backup's progress cause no tap
	switch {
	case p.conn.Session.Position() != session.AtBoundary, isJoining, p.conn.HasHeldRequest():
	case st.IsSeqUnknown:
		p.conn.Probe(now)
	case st.Ends != p.conn.Ends(), st.ClientAcked != st.Ends[session.Responses]: // bytes are in flight
	case !st.HasAsked && quiet < firstRequestTime:
	case isBackupBehind(st) && quiet < p.service.Config.Lag.Limit: // a reset could abort a write on the backup
	default:
		p.conn.Send(conn.Command{Kind: conn.CommandDropBackup})
		p.conn.Send(conn.Detach(p.conn.Ends()))
	}
}

// isBackupBehind reports whether a backup has sent less than the client has received.
func isBackupBehind(st *conn.StreamState) bool {
	return st.BackupLeg().IsOpen() && conn.Before(st.BackupLeg().Sent, st.Ends[session.Responses])
}
