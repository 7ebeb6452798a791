package join

import (
	"time"

	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
)

// firstRequestTime is how long a stopping gateway waits for the first request of a new connection. Closing earlier could fail
// that request, because HTTP clients retry only on a connection that they have used before.
const firstRequestTime = time.Second

// CloseIdle begins a graceful stop: from now on, each HTTP connection is closed as soon as it is between two requests.
func (j *Joiner) CloseIdle() {
	for id := range j.services {
		j.change(id, func(s *service) bool {
			s.closesIdle = s.Config.Does().RetriesReads
			return s.closesIdle
		})
	}
}

// detachForStop takes the legs from a connection that is between two requests. settleDetached then sends the client a FIN.
func (j *Joiner) detachForStop(now time.Time, c *tracked, st *conn.Progress) {
	if st.IsClosing || st.Hold == conn.HoldDetached {
		return
	}
	quiet := now.Sub(c.phase.since)
	j.wakeAt(c, now.Add(reviewAfter)) // the client's last acknowledgement and the backup's progress cause no tap
	switch {
	case c.session.Position() != session.AtBoundary, c.attempt != nil, c.hasHeldRequest():
	case st.IsUnsure:
		j.probe(now, c)
	case st.Ends != c.ends(), st.ClientAcked != st.Ends[session.Responses]: // bytes are in flight
	case st.Ends == c.first && quiet < firstRequestTime:
	case isBackupBehind(st) && quiet < c.service.Config.Lag.Limit: // a reset could abort a write on the backup
	default:
		j.send(c, conn.Command{Kind: conn.CommandDropBackup})
		j.send(c, conn.Command{Kind: conn.CommandDetach, Ends: c.ends()})
	}
}

// isBackupBehind reports whether a backup has sent less than the client has got.
func isBackupBehind(st *conn.Progress) bool {
	return st.BackupLeg().IsOpen() && conn.Before(st.BackupLeg().Sent, st.Ends[session.Responses])
}
