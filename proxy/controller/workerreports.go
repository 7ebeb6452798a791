package controller

import (
	"log/slog"
	"net/netip"
	"time"

	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/support/requestlog"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/termination/supervisor"
	"sttcp/proxy/types/conn"
)

// workerReports passes what the workers report to the logs, the groups and the standbys.
type workerReports struct {
	services serviceList // only the services with termination
	loop     *loop
	table    *datapath.ConnTableSync
	log      *slog.Logger
	ends     *status.ConnectionLog
	refusals *status.RefusalLog
	requests *requestlog.Log // nil without log.requests
}

// callbacks returns a supervisor's configuration in which only the report callbacks are set.
func (w *workerReports) callbacks() supervisor.Config {
	return supervisor.Config{
		Ended: w.logEnd, MissedUpload: w.reportMissedUpload, Drift: w.reportDrift, Transfer: w.recordTransfer, Request: w.logRequest,
		Watched: func(pid int) { w.postToFTP(func(s *service) { s.writers.recordWatched(pid) }) },
		Exited:  func(pid int) { w.postToFTP(func(s *service) { s.writers.recordExited(pid) }) },
		Writes: func(pid int, byService map[string]*control.Writes) {
			w.postToFTP(func(s *service) { s.writers.recordWrites(pid, byService[s.Key]) })
		},
	}
}

// postToFTP makes the loop call f for each FTP service.
func (w *workerReports) postToFTP(f func(*service)) {
	for _, s := range w.services {
		if s.Config.IsFTP() {
			w.loop.post(func() { f(s) })
		}
	}
}

func (w *workerReports) recordTransfer(leg netip.AddrPort, clientPort, gatewayPort uint16) {
	if err := w.table.RecordTransfer(leg, clientPort, gatewayPort); err != nil {
		w.log.Warn("the standbys do not know about an FTP data connection", "error", err)
	}
}

func (w *workerReports) logRequest(r *control.Request) {
	s := w.services.withKey(r.GetService())
	if s == nil { // a reload removed the service
		return
	}
	if r.Refusal != "" {
		client, _ := netip.ParseAddrPort(r.Client) // the zero value stands for an unknown client
		w.ends.AddFailedUpload(s.Name, client, r.Path, r.Refusal)
	}
	if w.requests == nil {
		return
	}
	w.requests.Add(&requestlog.Line{
		Service: s.Name, Client: r.Client, Server: r.Server, Method: r.Method, Path: r.Path,
		Status: int(r.Status), Bytes: r.Bytes, FirstByte: time.Duration(r.FirstByteNanos), LastByte: time.Duration(r.LastByteNanos),
		Outcome: requestlog.Outcome(r.Outcome), IsUpload: r.IsUpload, WasRetried: r.WasRetried, WasResumed: r.WasResumed,
	})
}

// refusalOf contains the ends that are refusals. They stay out of the connection log, which a stranger could otherwise fill.
var refusalOf = map[conn.EndReason]clientnet.Refusal{conn.EndDenied: clientnet.Denied, conn.EndRateLimited: clientnet.RateLimited}

func (w *workerReports) logEnd(service string, finalState conn.FinalState) {
	s := w.services.withKey(service)
	if reason, isRefusal := refusalOf[finalState.End]; s != nil && isRefusal {
		w.refusals.Add(s.Name, reason, 1, finalState.Client.Addr())
	} else if s != nil {
		finalState.Service = s.ID
		w.ends.Add(s.Latest(), finalState)
		if finalState.HasAgreed {
			s.events.report(servers.ResponsesCompared{Service: s.Index, Equal: true})
		}
	}
}

// findOwnServer returns the service with the given key, and the index of its server with the given ID. ok is false unless both exist, and
// the service is SSH or FTP.
func (w *workerReports) findOwnServer(key string, id uint16) (s *service, server int, ok bool) {
	s = w.services.withKey(key)
	if s == nil || !s.Config.HasOwnLegs() {
		return nil, 0, false
	}
	server = s.Latest().Find(id)
	return s, server, server >= 0
}

func (w *workerReports) reportMissedUpload(service string, id uint16) {
	if s, server, ok := w.findOwnServer(service, id); ok {
		s.events.report(servers.MissedUpload{Service: s.Index, Server: server})
	}
}

func (w *workerReports) reportDrift(service string, id uint16, reason string) {
	if s, server, ok := w.findOwnServer(service, id); ok {
		s.events.report(servers.ReplicaDrifted{Service: s.Index, Server: server, Reason: reason})
	}
}
