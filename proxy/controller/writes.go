package controller

import (
	"fmt"
	"maps"
	"slices"

	"sttcp/proxy/servers"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/types/catalog"
)

// writers passes the workers' reports about the writes of an FTP service to its group, see proxy/servers/writes.go. The methods run
// in the loop.
type writers struct {
	service   *catalog.Service
	plane     kernel
	events    *events
	authority authority

	byPID    map[int]writer
	knowsAll bool // byPID includes all workers of former daemons
}

// writer is what the loop knows about one worker's writes to one service.
type writer struct {
	writes   *control.Writes // of its latest heartbeat; nil if the worker lacks the service
	isHeard  bool            // it has sent this daemon a heartbeat
	hasEnded bool
}

func (w *writers) noteWatched(pid int) { w.byPID[pid] = writer{} }

// noteAdopted records that noteWatched was called for all workers that former daemons have left.
func (w *writers) noteAdopted() {
	w.knowsAll = true
	w.report()
}

func (w *writers) noteWrites(pid int, writes *control.Writes) {
	w.byPID[pid] = writer{writes: writes, isHeard: true}
	w.report()
}

func (w *writers) noteExited(pid int) {
	last := w.byPID[pid]
	last.hasEnded = true
	w.byPID[pid] = last
	w.report()
}

// report tells the group what the workers have last reported.
func (w *writers) report() {
	awaitsLease := w.authority.isPassive() && !w.authority.firstShard.isStandby.Load()
	if !w.knowsAll || awaitsLease {
		return
	}
	for _, each := range w.byPID { // first, so that no version of the decisions lacks both a mark and the intent
		w.reportChanges(each.writes)
	}
	w.reportIntents() // the last heartbeat of a worker that has ended counts too
	before := len(w.byPID)
	maps.DeleteFunc(w.byPID, func(_ int, each writer) bool { return each.hasEnded })
	if len(w.byPID) < before {
		w.reportIntents()
	}
}

// reportChanges tells the group which servers have a worker's writes.
func (w *writers) reportChanges(writes *control.Writes) {
	if writes.GetHasUploads() {
		w.events.step(servers.Uploaded{Service: w.service.Index})
	}
	for _, partial := range writes.GetPartials() {
		executed := servers.Executed{Service: w.service.Index}
		for i, server := range w.service.Latest().Servers {
			if slices.Contains(partial.GetServers(), uint32(server.ID)) {
				executed.Servers = append(executed.Servers, i)
			}
		}
		w.events.step(executed)
	}
}

// reportIntents tells the group the workers' intents. A standby keeps those of the active gateway.
func (w *writers) reportIntents() {
	if w.authority.firstShard.isStandby.Load() {
		return
	}
	all := servers.Writers{Service: w.service.Index, Intents: servers.Intents{}}
	for pid, each := range w.byPID {
		name := fmt.Sprintf("%s/%d", w.plane.Table(), pid) // the table has another name after a reboot, and on each gateway
		if each.isHeard {
			all.Intents[name] = each.writes.GetIntent()
		} else {
			all.Unheard = append(all.Unheard, name)
		}
	}
	w.events.step(all)
}
