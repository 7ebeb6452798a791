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

// keepReporting reports each change of the unit's state to the daemon, until that state is ResyncStopped. It also repeats the report
// periodically, because the daemon interprets silence as the unit having stopped, and because a reload discards the report.
func (r *Resync) keepReporting(ctx context.Context) {
	now := status.ResyncStatus{State: status.ResyncWaiting}
	for now.State != status.ResyncStopped {
		select {
		case now = <-r.changes:
		case <-time.After(status.ResyncReportEvery):
		}
		sending, cancel := context.WithTimeout(ctx, status.ResyncReportEvery)
		_ = r.Gateway.ReportResync(sending, status.ResyncReport{Service: r.Service, ResyncStatus: now}) // Run logs it if the daemon is unreachable
		cancel()
	}
}
