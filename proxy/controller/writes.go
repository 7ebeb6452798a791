package controller

import (
	"fmt"
	"maps"
	"slices"

	"sttcp/proxy/servers"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/types/catalog"
)

// writeReporter passes the workers' reports about the writes of an FTP service to its group, see proxy/servers/writes.go. The methods run
// in the loop.
type writeReporter struct {
	service    *catalog.Service
	plane      pinnedMaps
	events     *eventSender
	leadership groupLeadership

	byPID    map[int]workerWrites
	knowsAll bool // byPID includes all workers of previous daemons
}

// workerWrites is what the loop knows about one worker's writes to one service.
type workerWrites struct {
	writes       *control.Writes // from its latest heartbeat; nil if the worker does not have the service
	hasResponded bool            // it has sent this daemon a heartbeat
	hasEnded     bool
}

func (w *writeReporter) recordWatched(pid int) { w.byPID[pid] = workerWrites{} }

// recordAdopted records that recordWatched was called for all workers that previous daemons left.
func (w *writeReporter) recordAdopted() {
	w.knowsAll = true
	w.report()
}

func (w *writeReporter) recordWrites(pid int, writes *control.Writes) {
	w.byPID[pid] = workerWrites{writes: writes, hasResponded: true}
	w.report()
}

func (w *writeReporter) recordExited(pid int) {
	last := w.byPID[pid]
	last.hasEnded = true
	w.byPID[pid] = last
	w.report()
}

// report tells the group what the workers last reported.
func (w *writeReporter) report() {
	awaitsLease := w.leadership.isPassive() && !w.leadership.firstShard.isStandby.Load()
	if !w.knowsAll || awaitsLease {
		return
	}
	for _, each := range w.byPID { // first, so that every version of the decisions contains either the mark or the intent
		w.reportChanges(each.writes)
	}
	w.reportIntents() // this includes the last heartbeat of a worker that has exited
	before := len(w.byPID)
	maps.DeleteFunc(w.byPID, func(_ int, each workerWrites) bool { return each.hasEnded })
	if len(w.byPID) < before {
		w.reportIntents()
	}
}

// reportChanges tells the group which servers have a worker's writes.
func (w *writeReporter) reportChanges(writes *control.Writes) {
	if writes.GetHasUploads() {
		w.events.step(servers.FilesChanged{Service: w.service.Index})
	}
	for _, partial := range writes.GetPartials() {
		partialWrite := servers.PartialWrite{Service: w.service.Index}
		for i, server := range w.service.Latest().Servers {
			if slices.Contains(partial.GetServers(), uint32(server.ID)) {
				partialWrite.Servers = append(partialWrite.Servers, i)
			}
		}
		w.events.step(partialWrite)
	}
}

// reportIntents passes the workers' intents to the group. A standby keeps those of the active gateway.
func (w *writeReporter) reportIntents() {
	if w.leadership.firstShard.isStandby.Load() {
		return
	}
	all := servers.LiveWorkersReported{Service: w.service.Index, Intents: servers.WriteIntents{}}
	for pid, each := range w.byPID {
		name := fmt.Sprintf("%s/%d", w.plane.Table(), pid) // the table's name differs between gateways and changes after a reboot
		if each.hasResponded {
			all.Intents[name] = each.writes.GetIntent()
		} else {
			all.Unheard = append(all.Unheard, name)
		}
	}
	w.events.step(all)
}
