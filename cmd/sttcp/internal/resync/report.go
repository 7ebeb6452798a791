package resync

import (
	"context"
	"time"

	"sttcp/proxy/operator/status"
)

// setState passes the unit's state to keepReporting.
func (r *Resync) setState(state status.ResyncState) {
	now := status.ResyncStatus{State: state, Failures: r.failures}
	if now == r.reported {
		return
	}
	r.reported = now
	select {
	case <-r.changes: // a slow daemon must not delay a copy, so the new state replaces a state that was not sent yet
	default:
	}
	r.changes <- now
}

// keepReporting tells the daemon each change of the unit's state, until that state is ResyncStopped. It repeats the report, because
// the daemon takes silence for the end of the unit, and because a reload forgets the report.
func (r *Resync) keepReporting(ctx context.Context) {
	now := status.ResyncStatus{State: status.ResyncWaiting}
	for now.State != status.ResyncStopped {
		select {
		case now = <-r.changes:
		case <-time.After(status.ResyncReportEvery):
		}
		sending, cancel := context.WithTimeout(ctx, status.ResyncReportEvery)
		_ = r.Gateway.ReportResync(sending, status.ResyncReport{Service: r.Service, ResyncStatus: now}) // Run logs a daemon's silence
		cancel()
	}
}
