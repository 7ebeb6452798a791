package controller

import (
	"slices"

	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/dataplane/intercept"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/types/conn"
)

// refusalWatcher tells the refusals by the services' access keys from the drops by the host's firewall. The data plane counts both as
// not_admitted. One goroutine uses it.
type refusalWatcher struct {
	services serviceList
	table    *intercept.Interceptor
	refusals *status.RefusalLog
	firewall *status.FirewallMonitor

	traffic     map[uint16]datapath.Traffic // at the last update
	notAdmitted uint64                      // the same
	early       uint64                      // refusals that the table had counted at the last update, but the data plane had not
}

// follow reports the services that have accepted a connection since the last call, and returns the growth of not_admitted. At
// the first call, every service that has had clients counts, because a reload must not turn a stranger's SYN into an outage.
func (w *refusalWatcher) follow(counters datapath.Counters) (notAdmitted uint64) {
	for _, s := range w.services {
		if counters.Services[s.ID].Connections > w.traffic[s.ID].Connections {
			w.firewall.Admitted(s.Name)
		}
	}
	before := w.notAdmitted
	w.traffic, w.notAdmitted = counters.Services, counters.Dropped[conn.DropReasonNames[conn.DropNotAdmitted]]
	return w.notAdmitted - before
}

// update compares the counters with those of the last call. The caller has just read them.
func (w *refusalWatcher) update(counters datapath.Counters) error {
	notAdmitted := w.follow(counters)
	refused, err := w.table.TakeRefused()
	var own uint64
	for _, r := range refused {
		w.refusals.Add(r.Service, r.Reason, r.Count, r.Client)
		if slices.ContainsFunc(w.services, func(s *service) bool { return s.Name == r.Service && !s.Config.HasTermination() }) {
			own += r.Count
		}
	}
	explained := own + w.early
	w.early = min(own, explained-min(explained, notAdmitted))
	if notAdmitted > explained {
		w.reportDrops()
	}
	return err
}

// reportDrops reports the services whose SYNs the host has dropped. Without the table, it may be any service of the data plane.
func (w *refusalWatcher) reportDrops() {
	dropped, err := w.table.TakeDropped()
	var names []string
	for _, s := range w.services {
		if dropped[s.Name] || err != nil && !s.Config.HasTermination() {
			names = append(names, s.Name)
		}
	}
	if len(names) > 0 {
		w.firewall.Dropped(names)
	}
}

func judgesSYNs(s *service) bool { return s.Config.JudgesSYNs() }
