package servers

import (
	"maps"
	"slices"
	"time"

	"sttcp/proxy/types/catalog"
)

// writeTracker tracks file changes made through FTP and SSH, and marks each server that misses such a write as stale.
//
// A worker that dies in the middle of a write cannot report which servers executed it. The decisions therefore record in
// advance that the worker is writing, like the dirty flag of a RAID array. This record is called an intent. It covers a whole
// burst of writes, so that a busy service does not wait for the disk. If an intent outlives its worker, one server is kept and
// the others become stale. Any server in use can be the one that is kept, because each has all confirmed writes.
type writeTracker struct {
	catalog   catalog.Group
	step      *currentEvent
	hardState *hardState
	replicas  *replicaTracker
	staleness *staleMarkIndex
	failover  *primarySelector
	stateless *statelessPolicy

	gateway string               // name of this gateway
	began   time.Time            // when the group was created
	intents []pendingDiskWrite   // by service: the latest change to its WriteIntents
	misses  [][]pendingDiskWrite // by service and server: the record of a missed upload
}

func (w *writeTracker) onFilesChanged(e FilesChanged) {
	if !w.hardState.service(e.Service).HasUploads {
		w.hardState.changeNow(func(d *Decisions) { d.Services[e.Service].HasUploads = true })
	}
}

// onDrifted makes the server stale if the service keeps data. The last server in sync stays in use, and so does a server of any
// other service. Then the drift is only recorded, and the first reason is kept until an operator runs `ready --copied`.
func (w *writeTracker) onDrifted(e ReplicaDrifted) {
	if w.catalog[e.Service].Config.KeepsData && !w.staleness.areOthersMarked(e.Server) {
		w.recordMiss(e.Service, e.Server)
		return
	}
	if w.hardState.program(e.Service, e.Server).Drift == nil {
		w.hardState.updateServiceServer(e.Service, e.Server, func(p *ServiceServerDecisions) { p.Drift = newTimedReason(e.Reason, w.step.now) })
	}
}

// onPartialWrite makes the other servers stale. If the write reached only servers that are already out of service, an earlier
// write takes precedence. These servers then need a copy of this service's files too, and the client receives an error.
func (w *writeTracker) onPartialWrite(e PartialWrite) {
	stands := slices.ContainsFunc(e.Servers, func(srv int) bool { return !w.staleness.isOut(e.Service, srv) })
	losers := e.Servers
	if stands {
		losers = slices.DeleteFunc(slices.Clone(w.hardState.servers), func(srv int) bool { return slices.Contains(e.Servers, srv) })
	}
	for _, srv := range losers {
		w.recordMiss(e.Service, srv)
	}
}

func (w *writeTracker) onWorkersListed(e LiveWorkersReported) {
	svc := e.Service
	next := WriteIntents{}
	maps.Copy(next, e.Intents)
	isInterrupted := false
	for worker, id := range w.hardState.service(svc).Intents {
		if slices.Contains(e.Unheard, worker) {
			next[worker] = id
		} else if _, runs := e.Intents[worker]; !runs {
			isInterrupted = true
		}
	}
	if isInterrupted && w.catalog[svc].Config.Traits().MirrorsFiles {
		w.keepOneServer(svc)
	}
	maps.DeleteFunc(next, func(_ string, id uint64) bool { return id == 0 })
	if !maps.Equal(next, w.hardState.service(svc).Intents) {
		w.hardState.changeNow(func(d *Decisions) { d.Services[svc].Intents = next })
		w.intents[svc] = w.hardState.newRecord()
	}
}

// keepOneServer makes all but one server of service svc stale. It prefers to keep a working server.
func (w *writeTracker) keepOneServer(svc int) {
	kept := w.stateless.active(svc)
	if w.staleness.isOut(svc, kept) {
		kept = slices.IndexFunc(w.hardState.servers, func(srv int) bool { return !w.staleness.isOut(svc, srv) })
	}
	if kept == None {
		return
	}
	w.step.emit(WritesInterrupted{Service: svc, Kept: kept})
	w.onPartialWrite(PartialWrite{Service: svc, Servers: []int{kept}})
}

// recordMiss marks a server as having missed a write. Each Group records a miss once, even if the mark already exists: another
// gateway may have cleared that mark after a copy while this gateway was away, and this write is newer than the copy.
func (w *writeTracker) recordMiss(svc, srv int) {
	isLast := !w.staleness.isOut(svc, srv) && w.staleness.areOthersMarked(srv)
	isRecorded := w.hardState.decided.whyStale(svc, srv) != nil && w.misses[svc][srv].exists()
	if w.catalog[svc].Config.Stateful || isRecorded {
		return
	}
	if isLast {
		w.step.emit(DataLossAccepted{srv, "it has missed part of an upload, and the other servers have missed earlier writes"})
	}
	w.misses[svc][srv] = w.hardState.newRecord()
	version := max(w.step.now.UnixNano(), w.hardState.program(svc, srv).History.misses()[w.gateway].Version+1)
	w.hardState.changeNow(func(d *Decisions) {
		p := &d.Servers[srv].Programs[svc]
		p.History = p.History.with(map[string]MissedWrite{w.gateway: {Version: version}})
		d.Services[svc].HasUploads = true
		d.makeStale(svc, srv, newTimedReason(missedUpload, w.step.now))
	})
	w.markStatefulToo()
}

func (w *writeTracker) unite(e StaleMarks) {
	if trial := w.hardState.decided.clone(); trial.Unite(e, w.step.now) {
		w.hardState.changeNow(func(d *Decisions) { d.Unite(e, w.step.now) })
		w.markStatefulToo()
	}
}

// onExternalState passes a missed upload of another group on to the stateful services only once. Otherwise two groups would
// mark each other again after each copy.
func (w *writeTracker) onExternalState(e ExternalState) {
	prev := w.staleness.externalState
	w.staleness.setExternalState(e)
	for srv := range w.hardState.servers {
		if why := e.MarkedElsewhere[srv]; why != nil && why.Reason == missedUpload && prev.MarkedElsewhere[srv] == nil {
			w.markStateful(srv, why)
		}
	}
}

// markStatefulToo takes a server that has missed an upload out of the stateful services, if the other server can replace it.
func (w *writeTracker) markStatefulToo() {
	for srv := range w.hardState.servers {
		w.markStateful(srv, w.hardState.decided.markOf(srv))
	}
}

// markStateful takes server srv out of the stateful services because of a mark, which may be nil.
func (w *writeTracker) markStateful(srv int, why *TimedReason) {
	if why == nil || !w.hardState.isStateful() || w.hardState.isStale(srv) {
		return
	}
	if hasSuccessor := !w.staleness.areOthersMarked(srv) && w.failover.isReplaceable(srv); hasSuccessor {
		w.replicas.setMissed(srv, why.Reason)
	}
}

// onDecisionsStored records which intents and misses are on disk now that the given version has been stored.
func (w *writeTracker) onDecisionsStored(number uint64) {
	for svc := range w.catalog {
		w.intents[svc].onDecisionsStored(number, w.step.now)
		for srv := range w.hardState.servers {
			w.misses[svc][srv].onDecisionsStored(number, w.step.now)
		}
	}
}
