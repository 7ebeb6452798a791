package servers

import (
	"maps"
	"slices"
	"time"

	"sttcp/proxy/types/catalog"
)

// writes keeps the books of the changes of files by FTP and SSH, and marks each server that has missed such a write.
//
// A worker that dies in the middle of a write cannot say which servers have executed it. So the decisions record beforehand
// that the worker writes, like the dirty flag of a RAID. That record is called an intent. It covers a whole burst of writes, so
// that a busy service does not wait for the disk. If an intent outlives its worker, one server goes on, and the others become
// stale. Any server in use will do, because each has all confirmed writes.
type writes struct {
	catalog   catalog.Group
	step      *step
	ledger    *ledger
	replicas  *replicas
	marks     *marks
	failover  *failover
	stateless *statelessPolicy

	gateway string     // name of this gateway
	began   time.Time  // when the group was made
	intents []record   // of the latest change of each service's Intents
	misses  [][]record // of each program's missed upload
}

func (w *writes) noteUploaded(e Uploaded) {
	if !w.ledger.service(e.Service).HasUploads {
		w.ledger.changeNow(func(d *Decisions) { d.Services[e.Service].HasUploads = true })
	}
}

// noteDrifted records the drift. The first reason is kept until an operator runs `ready --copied`.
func (w *writes) noteDrifted(e Drifted) {
	if w.ledger.program(e.Service, e.Server).Drift == nil {
		w.ledger.changeProgram(e.Service, e.Server, func(p *ProgramDecisions) { p.Drift = newNote(e.Reason, w.step.now) })
	}
}

// noteExecuted makes the other servers stale. If only servers that are out already have the write, an earlier write has won. These
// servers then need a copy of this service's files too, and the client gets an error.
func (w *writes) noteExecuted(e Executed) {
	stands := slices.ContainsFunc(e.Servers, func(i int) bool { return !w.marks.isOut(e.Service, i) })
	losers := e.Servers
	if stands {
		losers = slices.DeleteFunc(slices.Clone(w.ledger.servers), func(i int) bool { return slices.Contains(e.Servers, i) })
	}
	for _, i := range losers {
		w.noteMiss(e.Service, i)
	}
}

func (w *writes) noteWriters(e Writers) {
	v := e.Service
	next := Intents{}
	maps.Copy(next, e.Intents)
	isInterrupted := false
	for worker, id := range w.ledger.service(v).Intents {
		if slices.Contains(e.Unheard, worker) {
			next[worker] = id
		} else if _, runs := e.Intents[worker]; !runs {
			isInterrupted = true
		}
	}
	if isInterrupted && w.catalog[v].Config.Does().MirrorsFiles {
		w.keepOneServer(v)
	}
	maps.DeleteFunc(next, func(_ string, id uint64) bool { return id == 0 })
	if !maps.Equal(next, w.ledger.service(v).Intents) {
		w.ledger.changeNow(func(d *Decisions) { d.Services[v].Intents = next })
		w.intents[v] = w.ledger.newRecord()
	}
}

// keepOneServer makes all servers of service v stale but one. It prefers a server that works.
func (w *writes) keepOneServer(v int) {
	kept := w.stateless.active(v)
	if w.marks.isOut(v, kept) {
		kept = slices.IndexFunc(w.ledger.servers, func(i int) bool { return !w.marks.isOut(v, i) })
	}
	if kept == None {
		return
	}
	w.step.emit(WritesInterrupted{Service: v, Kept: kept})
	w.noteExecuted(Executed{Service: v, Servers: []int{kept}})
}

// noteMiss marks the server. Each Group records a miss once, even if the mark exists: another gateway may have ended that mark by a
// copy while this gateway was away, and this write is later than the copy.
func (w *writes) noteMiss(v, i int) {
	isLast := !w.marks.isOut(v, i) && w.marks.areOthersMarked(i)
	isRecorded := w.ledger.decided.whyStale(v, i) != nil && w.misses[v][i].exists()
	if w.catalog[v].Config.Stateful || isRecorded {
		return
	}
	if isLast {
		w.step.emit(LossAccepted{i, "it has missed part of an upload, and the other servers have missed earlier writes"})
	}
	w.misses[v][i] = w.ledger.newRecord()
	version := max(w.step.now.UnixNano(), w.ledger.program(v, i).History.misses()[w.gateway].Version+1)
	w.ledger.changeNow(func(d *Decisions) {
		p := &d.Servers[i].Programs[v]
		p.History = p.History.with(map[string]Miss{w.gateway: {Version: version}})
		d.Services[v].HasUploads = true
		d.makeStale(v, i, newNote(missedUpload, w.step.now))
	})
	w.markStatefulToo()
}

func (w *writes) unite(e Marks) {
	if trial := w.ledger.decided.clone(); trial.Unite(e, w.step.now) {
		w.ledger.changeNow(func(d *Decisions) { d.Unite(e, w.step.now) })
		w.markStatefulToo()
	}
}

// noteSurroundings passes a missed upload of another group on to the stateful services only once. Otherwise two groups would
// mark each other again after each copy.
func (w *writes) noteSurroundings(e Surroundings) {
	former := w.marks.surroundings
	w.marks.setSurroundings(e)
	for i := range w.ledger.servers {
		if why := e.MarkedElsewhere[i]; why != nil && why.Reason == missedUpload && former.MarkedElsewhere[i] == nil {
			w.markStateful(i, why)
		}
	}
}

// markStatefulToo takes a server that has missed an upload out of the stateful services, if the other server can replace it.
func (w *writes) markStatefulToo() {
	for i := range w.ledger.servers {
		w.markStateful(i, w.ledger.decided.markOf(i))
	}
}

// markStateful takes server i out of the stateful services because of a mark, which may be nil.
func (w *writes) markStateful(i int, why *Note) {
	if why == nil || !w.ledger.isStateful() || w.ledger.isStale(i) {
		return
	}
	if hasSuccessor := !w.marks.areOthersMarked(i) && w.failover.isReplaceable(i); hasSuccessor {
		w.replicas.setMissed(i, why.Reason)
	}
}

// noteStored notes which intents and misses are on disk with the version that has a number.
func (w *writes) noteStored(number uint64) {
	for v := range w.catalog {
		w.intents[v].noteStored(number, w.step.now)
		for i := range w.ledger.servers {
			w.misses[v][i].noteStored(number, w.step.now)
		}
	}
}
