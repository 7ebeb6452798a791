package hang

import (
	"time"

	"sttcp/proxy/types/conn"
)

// This file decides when a stateful backup's lone reset counts. The backup has missed a write if the primary continues the connection.
// But a stopped primary looks like one that awaits more input, and would have ended the connection too, for example at its idle timeout.
// If the backup then became stale, nobody would be served.

// followTime is how long a primary that has just resumed may need to end the connection too.
const followTime = 500 * time.Millisecond

// loneReset is the state of the clients that wait for a primary because its backup has reset their connections.
type loneReset struct {
	since, reportedAt time.Time // the first and the last report
	countsAt          time.Time // zero until the primary has shown life
}

func (r *loneReset) recordLife(now, livedAt time.Time) {
	if r.countsAt.IsZero() && livedAt.After(r.since) {
		r.countsAt = now.Add(followTime)
	}
}

// countsReset reports whether the reset of ofBackup.Server counts now. Until then, the client is waiting for the primary.
//
// A primary that awaits input and cannot be asked never shows life. So the reset also counts if the time for a verdict has passed, and
// nothing was found against the primary.
func (d *Detector) countsReset(now time.Time, ofBackup conn.Wait) bool {
	primary := d.service.Latest().Find(ofBackup.Other)
	if primary < 0 {
		return true
	}
	s := &d.servers[primary]
	if now.Sub(s.reset.reportedAt) > repeatedWithin || s.isHung() {
		s.reset = loneReset{since: now}
	}
	s.reset.reportedAt = now
	s.reset.recordLife(now, d.livedAt(s))
	if !s.reset.countsAt.IsZero() {
		return !now.Before(s.reset.countsAt)
	}
	d.RecordWait(now, conn.Wait{Server: ofBackup.Other, Other: ofBackup.Server})
	return now.Sub(s.reset.since) > d.Limit()+repeatedWithin+answerTime
}
