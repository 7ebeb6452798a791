package servers

import (
	"cmp"
	"iter"
	"slices"
	"time"
)

// hardState holds a group's decisions and tracks which of their versions have been written to disk. Other components change the
// decisions only through its methods.
type hardState struct {
	servers  []int // indexes of all servers
	stateful []int // indexes of the stateful services

	// decided is the version currently in effect. next is a version that is being written to disk. It replaces decided when the
	// version with the number `awaited`, or a later one, is on disk.
	decided    Decisions
	next       *Decisions
	awaited    uint64
	revoked    bool // next cancels a primary change that may already be on disk
	dirty      bool // decided or next has changed and must be written to disk
	divergence divergenceProgress
	marks      []*TimedReason // by server; nil after a change of decided. See markOf.
}

func newHardState(decided Decisions) *hardState {
	l := &hardState{decided: decided.clone(), stateful: decided.servicesThatAre(true), divergence: loadedDivergence(&decided)}
	for srv := range decided.Servers {
		l.servers = append(l.servers, srv)
	}
	return l
}

// perProgram returns a table with an entry for each program, indexed by service and server.
func perProgram[T any](l *hardState, initial T) (table [][]T) {
	for range l.decided.Services {
		table = append(table, slices.Repeat([]T{initial}, len(l.servers)))
	}
	return table
}

func (s *hardState) isStateful() bool                 { return len(s.stateful) > 0 }
func (s *hardState) primary() int                     { return s.decided.Primary }
func (s *hardState) service(svc int) ServiceDecisions { return s.decided.Services[svc] }
func (s *hardState) server(srv int) ServerDecisions   { return s.decided.Servers[srv] }
func (s *hardState) program(svc, srv int) ServiceServerDecisions {
	return s.decided.Servers[srv].Programs[svc]
}
func (s *hardState) isStale(srv int) bool     { return s.server(srv).Stale != nil }
func (s *hardState) isDown(svc, srv int) bool { return s.program(svc, srv).Down != "" }

func (s *hardState) adminState(svc, srv int) AdminState {
	return cmp.Or(s.program(svc, srv).AdminState, s.server(srv).AdminState)
}

// markOf returns why server srv is stale for any service, or nil. The answer is cached, because finding it visits all services, and a
// step asks once for each service.
func (s *hardState) markOf(srv int) *TimedReason {
	if s.marks == nil {
		for each := range s.servers {
			s.marks = append(s.marks, s.decided.markOf(each))
		}
	}
	return s.marks[srv]
}

// lacksData reports whether server srv is stale, or has missed data and is not stale yet.
func (s *hardState) lacksData(srv int) bool { return s.isStale(srv) || s.server(srv).Missed != nil }

// needsCopy reports whether server srv is stale, has missed data or has diverged for service svc.
func (s *hardState) needsCopy(svc, srv int) bool { return s.decided.whyMayLackData(svc, srv) != nil }

func (s *hardState) isLastInSync(srv int) bool {
	return !slices.ContainsFunc(s.servers, func(o int) bool { return o != srv && !s.isStale(o) })
}

// statefulPrograms yields every pair of a stateful service and a server, as indexes.
func (s *hardState) statefulPrograms() iter.Seq2[int, int] {
	return func(yield func(service, server int) bool) {
		for srv := range s.servers {
			for _, svc := range s.stateful {
				if !yield(svc, srv) {
					return
				}
			}
		}
	}
}

// changeNow applies a change to the current decisions immediately, without waiting for the disk.
func (s *hardState) changeNow(change func(d *Decisions)) {
	change(&s.decided)
	s.marks = nil
	if s.next != nil {
		change(s.next)
	}
	s.dirty = true
}

// updateServiceServer changes the decisions about service svc on server srv, both in decided and in next.
func (s *hardState) updateServiceServer(svc, srv int, change func(p *ServiceServerDecisions)) {
	was := s.program(svc, srv)
	now := was
	change(&now)
	if now != was {
		s.changeNow(func(d *Decisions) { change(&d.Servers[srv].Programs[svc]) })
	}
}

// changeWhenStored prepares a change of the decisions that takes effect when it is on disk.
func (s *hardState) changeWhenStored(change func(d *Decisions)) {
	next := s.decided.clone()
	change(&next)
	s.next = &next
	s.dirty = true
	s.awaited = s.decided.Number + 1
}

// isStoring reports whether a change is waiting to be written to disk.
func (s *hardState) isStoring() bool { return s.next != nil }

// mayChangePrimary reports whether the primary recorded on disk may differ from the primary in the current decisions.
func (s *hardState) mayChangePrimary() bool {
	return s.revoked || s.isStoring() && s.next.Primary != s.primary()
}

// makesStale reports whether the decision that is being written to disk makes a server stale.
func (s *hardState) makesStale() bool {
	return slices.ContainsFunc(s.servers, func(srv int) bool { return s.next.Servers[srv].Stale != nil && !s.isStale(srv) })
}

// revoke cancels a promotion or a return of server srv that is still being written to disk, by writing the old state again. The
// cancelled version may already be on disk. After a cancelled promotion, no server is therefore active until the old state is
// stored. Otherwise a crash could leave server srv as the primary, without the writes made in the interim.
func (s *hardState) revoke(srv int) {
	if s.next == nil {
		return
	}
	promoted := s.next.Primary == srv && s.makesStale()
	if promoted || s.isStale(srv) && s.next.Servers[srv].Stale == nil {
		s.changeWhenStored(func(*Decisions) {})
		s.revoked = promoted
	}
}

// flush returns the newest decisions with a new number, to be written to disk.
func (s *hardState) flush() WriteDecisions {
	s.dirty = false
	s.decided.Number++
	newest := cmp.Or(s.next, &s.decided)
	newest.Number = s.decided.Number
	s.divergence.recordWrite(newest)
	return WriteDecisions{newest.clone()}
}

func (s *hardState) onDecisionsStored(e DecisionsStored) {
	s.divergence.onDecisionsStored(e.Number)
	if s.next == nil || e.Number < s.awaited {
		return
	}
	s.decided = *s.next
	s.marks = nil
	s.next = nil
	s.revoked = false
}

// pendingDiskWrite tracks a change to the decisions until it is on disk. The zero value means that this Group has made no such
// change.
type pendingDiskWrite struct {
	number   uint64    // the first version that includes the change
	storedAt time.Time // zero until that version is on disk
}

// newRecord returns a pendingDiskWrite for a change made in the current step.
func (s *hardState) newRecord() pendingDiskWrite {
	return pendingDiskWrite{number: s.decided.Number + 1}
}

func (w pendingDiskWrite) exists() bool    { return w.number != 0 }
func (w pendingDiskWrite) isPending() bool { return w.exists() && w.storedAt.IsZero() }

func (w *pendingDiskWrite) onDecisionsStored(number uint64, now time.Time) {
	if w.isPending() && w.number <= number {
		w.storedAt = now
	}
}
