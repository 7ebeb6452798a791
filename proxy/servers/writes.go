package servers

import (
	"maps"
	"slices"
	"time"
)

// This file keeps the books of the writes that the workers send to the servers of an FTP service.
//
// A worker that dies in the middle of a write cannot say which servers have executed it. So the decisions record beforehand
// that the worker writes, like the dirty flag of a RAID. That record is called an intent. It covers a whole burst of writes, so
// that a busy service does not wait for the disk. If an intent outlives its worker, one server goes on, and the others become
// stale. Any server in use will do, because each has all confirmed writes.

// Intents contains the ID of each worker's intent, by the worker's name. No two workers have the same name, even on different
// gateways. A map is never changed once the decisions have it.
type Intents map[string]uint64

// Executed reports a write that only some servers of an FTP service have executed. Its client has no confirmation yet.
type Executed struct {
	Service int
	Servers []int
}

// Writers reports all workers that can still account for their writes to an FTP service.
type Writers struct {
	Service int
	Intents Intents  // 0: the worker has no write in flight
	Unheard []string // workers that run, but have not reported to this daemon yet
}

// apply makes the other servers stale. If only servers that are out already have the write, an earlier write has won. These
// servers then need a copy of this service's files too, and the client gets an error.
func (e Executed) apply(g *Group) {
	stands := slices.ContainsFunc(e.Servers, func(i int) bool { return !g.isOut(e.Service, i) })
	losers := e.Servers
	if stands {
		losers = slices.DeleteFunc(g.allServers(), func(i int) bool { return slices.Contains(e.Servers, i) })
	}
	for _, i := range losers {
		MissedUpload{Service: e.Service, Server: i}.apply(g)
	}
}

func (e Writers) apply(g *Group) {
	v := e.Service
	next := Intents{}
	maps.Copy(next, e.Intents)
	isInterrupted := false
	for worker, id := range g.Intents(v) {
		if slices.Contains(e.Unheard, worker) {
			next[worker] = id
		} else if _, runs := e.Intents[worker]; !runs {
			isInterrupted = true
		}
	}
	if isInterrupted && g.catalog[v].Config.Does().MirrorsFiles {
		g.keepOneServer(v)
	}
	maps.DeleteFunc(next, func(_ string, id uint64) bool { return id == 0 })
	if !maps.Equal(next, g.Intents(v)) {
		g.changeNow(func(d *Decisions) { d.Services[v].Intents = next })
		g.intents[v] = g.newRecord()
	}
}

// keepOneServer makes all servers of service v stale but one. It prefers a server that works.
func (g *Group) keepOneServer(v int) {
	kept := g.preferred(v)
	if g.isOut(v, kept) {
		kept = slices.IndexFunc(g.allServers(), func(i int) bool { return !g.isOut(v, i) })
	}
	if kept == None {
		return
	}
	g.emit(WritesInterrupted{Service: v, Kept: kept})
	Executed{Service: v, Servers: []int{kept}}.apply(g)
}

// Intents returns the intents of service v. The caller must not change them.
func (g *Group) Intents(v int) Intents { return g.decided.Services[v].Intents }

// IntentsStoredAt returns since when the disk has the Intents of service v, or the zero time if it does not have them yet.
func (g *Group) IntentsStoredAt(v int) time.Time {
	if !g.intents[v].exists() { // they are those of a former daemon
		return g.began
	}
	return g.intents[v].storedAt
}

// record follows a change of the decisions on its way to the disk. The zero value means that this Group has made no such change.
type record struct {
	number   uint64    // of the first version that has the change
	storedAt time.Time // zero until that version is on disk
}

// newRecord returns the record of a change in the current step.
func (g *Group) newRecord() record { return record{number: g.decided.Number + 1} }

func (r *record) exists() bool { return r.number != 0 }

func (r *record) noteStored(number uint64, now time.Time) {
	if r.exists() && r.number <= number && r.storedAt.IsZero() {
		r.storedAt = now
	}
}

// noteStoredRecords notes which intents and misses are on disk with the version that has a number.
func (g *Group) noteStoredRecords(number uint64) {
	for v := range g.catalog {
		g.intents[v].noteStored(number, g.now)
		for i := range g.servers {
			g.program(v, i).miss.noteStored(number, g.now)
		}
	}
}
