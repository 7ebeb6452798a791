package servers

import (
	"cmp"
	"iter"
	"slices"
	"time"
)

// ledger keeps the decisions, and follows their versions to the disk. Other parts change the decisions only through its methods.
type ledger struct {
	servers  []int // indexes of all servers
	stateful []int // indexes of the stateful services

	// decided is the version that is in force. next is a version that is being written to disk.
	// It replaces decided when the version with the number `awaited`, or a later one, is on disk.
	decided    Decisions
	next       *Decisions
	awaited    uint64
	revoked    bool // next cancels a change of the primary that may already be on disk
	dirty      bool // decided or next has changed and must be written to disk
	divergence divergenceProgress
}

func newLedger(decided Decisions) *ledger {
	l := &ledger{decided: decided.clone(), stateful: decided.servicesThatAre(true), divergence: loadedDivergence(&decided)}
	for i := range decided.Servers {
		l.servers = append(l.servers, i)
	}
	return l
}

// perProgram returns a table with an entry for each program, indexed by service and server.
func perProgram[T any](l *ledger, initial T) (table [][]T) {
	for range l.decided.Services {
		table = append(table, slices.Repeat([]T{initial}, len(l.servers)))
	}
	return table
}

func (l *ledger) isStateful() bool                  { return len(l.stateful) > 0 }
func (l *ledger) primary() int                      { return l.decided.Primary }
func (l *ledger) service(v int) ServiceDecisions    { return l.decided.Services[v] }
func (l *ledger) server(i int) ServerDecisions      { return l.decided.Servers[i] }
func (l *ledger) program(v, i int) ProgramDecisions { return l.decided.Servers[i].Programs[v] }
func (l *ledger) isStale(i int) bool                { return l.server(i).Stale != nil }
func (l *ledger) isDown(v, i int) bool              { return l.program(v, i).Down != "" }

func (l *ledger) adminState(v, i int) AdminState {
	return cmp.Or(l.program(v, i).AdminState, l.server(i).AdminState)
}

// lacksData reports whether server i is stale, or has missed data and is not stale yet.
func (l *ledger) lacksData(i int) bool { return l.isStale(i) || l.server(i).Missed != nil }

// needsCopy reports whether server i is stale, has missed data or has diverged for service v.
func (l *ledger) needsCopy(v, i int) bool { return l.decided.whyMayLackData(v, i) != nil }

func (l *ledger) isLastInSync(i int) bool {
	return !slices.ContainsFunc(l.servers, func(o int) bool { return o != i && !l.isStale(o) })
}

// statefulPrograms yields the indexes of each stateful service and each server.
func (l *ledger) statefulPrograms() iter.Seq2[int, int] {
	return func(yield func(service, server int) bool) {
		for i := range l.servers {
			for _, v := range l.stateful {
				if !yield(v, i) {
					return
				}
			}
		}
	}
}

// changeNow changes the decisions in force at once, before the change is on disk.
func (l *ledger) changeNow(change func(d *Decisions)) {
	change(&l.decided)
	if l.next != nil {
		change(l.next)
	}
	l.dirty = true
}

// changeProgram changes the decisions about service v on server i, both in decided and in next.
func (l *ledger) changeProgram(v, i int, change func(p *ProgramDecisions)) {
	was := l.program(v, i)
	now := was
	change(&now)
	if now != was {
		l.changeNow(func(d *Decisions) { change(&d.Servers[i].Programs[v]) })
	}
}

// changeWhenStored prepares a change of the decisions that takes effect when it is on disk.
func (l *ledger) changeWhenStored(change func(d *Decisions)) {
	next := l.decided.clone()
	change(&next)
	l.next = &next
	l.dirty = true
	l.awaited = l.decided.Number + 1
}

// isStoring reports whether a change waits for the disk.
func (l *ledger) isStoring() bool { return l.next != nil }

// mayChangePrimary reports whether the disk may name another primary than the decisions in force.
func (l *ledger) mayChangePrimary() bool {
	return l.revoked || l.isStoring() && l.next.Primary != l.primary()
}

// makesStale reports whether the decision that is being written to disk makes a server stale.
func (l *ledger) makesStale() bool {
	return slices.ContainsFunc(l.servers, func(i int) bool { return l.next.Servers[i].Stale != nil && !l.isStale(i) })
}

// revoke cancels a promotion or a return of server i that is still being written to disk, by writing the old state again. The
// cancelled version may already be on disk. So after a cancelled promotion no server is active until the old state is stored:
// after a crash, server i would otherwise be primary without the writes made meanwhile.
func (l *ledger) revoke(i int) {
	if l.next == nil {
		return
	}
	promoted := l.next.Primary == i && l.makesStale()
	if promoted || l.isStale(i) && l.next.Servers[i].Stale == nil {
		l.changeWhenStored(func(*Decisions) {})
		l.revoked = promoted
	}
}

// flush returns the newest decisions with a new number, to be written to disk.
func (l *ledger) flush() Write {
	l.dirty = false
	l.decided.Number++
	newest := cmp.Or(l.next, &l.decided)
	newest.Number = l.decided.Number
	l.divergence.noteWrite(newest)
	return Write{newest.clone()}
}

func (l *ledger) noteStored(e Stored) {
	l.divergence.noteStored(e.Number)
	if l.next == nil || e.Number < l.awaited {
		return
	}
	l.decided = *l.next
	l.next = nil
	l.revoked = false
}

// record follows a change of the decisions on its way to the disk. The zero value means that this Group has made no such change.
type record struct {
	number   uint64    // of the first version that has the change
	storedAt time.Time // zero until that version is on disk
}

// newRecord returns the record of a change in the current step.
func (l *ledger) newRecord() record { return record{number: l.decided.Number + 1} }

func (r *record) exists() bool { return r.number != 0 }

func (r *record) noteStored(number uint64, now time.Time) {
	if r.exists() && r.number <= number && r.storedAt.IsZero() {
		r.storedAt = now
	}
}
