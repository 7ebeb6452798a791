package status

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"sttcp/proxy/servers"
	"sttcp/proxy/servers/state"
)

// This file tracks the state of `sttcp resync`, which runs as a separate process.

// ResyncState is what `sttcp resync` is doing for a service.
type ResyncState string

// The values of ResyncState.
const (
	ResyncWaiting ResyncState = "waiting" // no copy is needed, or the servers are not ready for a copy
	ResyncCopying ResyncState = "copying"
	ResyncFailed  ResyncState = "failed"  // a copy is needed, but the unit has given up for now
	ResyncStopped ResyncState = "stopped" // the unit has ended, or no longer reports
)

const (
	// ResyncReportEvery is the interval at which `sttcp resync` repeats its report.
	ResyncReportEvery = time.Second
	resyncSilence     = 3 * ResyncReportEvery // after this long without a report, the unit is considered stopped
)

// ResyncStatus is the status of the unit that restores a service's servers.
type ResyncStatus struct {
	State    ResyncState `json:"state"`
	Failures int         `json:"failures"` // consecutive failed attempts
}

// ResyncReport is a message from `sttcp resync` to its daemon.
type ResyncReport struct {
	Service string `json:"service"`
	ResyncStatus
}

// resyncReports contains the latest report for each service. The zero value is empty.
type resyncReports struct{ byService sync.Map }

type receivedReport struct {
	ResyncStatus
	at time.Time
}

// of returns the status of a service's unit, or the zero value if no unit has reported to this daemon.
func (r *resyncReports) of(service string) ResyncStatus {
	stored, exists := r.byService.Load(service)
	if !exists {
		return ResyncStatus{}
	}
	report := stored.(receivedReport)
	if time.Since(report.at) > resyncSilence {
		return ResyncStatus{State: ResyncStopped}
	}
	return report.ResyncStatus
}

// RecordResync stores a report from `sttcp resync`.
func (r *Reporter) RecordResync(report ResyncReport) error {
	if !slices.ContainsFunc(r.reporterInputs.States(), func(s *state.Service) bool { return s.Name == report.Service }) {
		return fmt.Errorf("service %q is not configured", report.Service)
	}
	r.resyncs.byService.Store(report.Service, receivedReport{report.ResyncStatus, time.Now()})
	return nil
}

// resyncAdvice returns a sentence to append to a service's remedy if its resync unit would conflict with a manual copy. Otherwise it
// returns "".
func resyncAdvice(s *state.Service, unit ResyncStatus) string {
	isLeftToUnit := func(server state.Server) bool { return server.CopyFrom != "" && server.AdminState == servers.Ready }
	if s.Redundancy.Out || s.Redundancy.Help == "" || !slices.ContainsFunc(s.States, isLeftToUnit) {
		return ""
	}
	switch {
	case unit.State == ResyncFailed, unit.Failures > 0:
		return fmt.Sprintf(". The unit sttcp-resync@%s has failed; see its log for the reason. It will try again, "+
			"so drain the server before you copy manually", s.Name)
	case unit.State == ResyncWaiting, unit.State == ResyncCopying:
		return fmt.Sprintf(". The unit sttcp-resync@%s is running: leave the copy to it", s.Name)
	}
	return ""
}
