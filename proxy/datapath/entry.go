package datapath

import (
	"runtime"
	"sync/atomic"

	"sttcp/proxy/compare"
)

// client is the index of the client in planeEntry.End.
const client = int(planeSenderCLIENT)

// The states of a connection in the plane.
const (
	connNew      = uint8(planeConnStateCONN_NEW)
	connOpening  = uint8(planeConnStateCONN_OPENING)
	connOpen     = uint8(planeConnStateCONN_OPEN)
	connClosed   = uint8(planeConnStateCONN_CLOSED)
	connResuming = uint8(planeConnStateCONN_RESUMING)
)

func (e *planeEntry) legState(l int) planeLegState { return planeLegState(e.Conn.Leg[l].State) }

// hasLeg reports whether the server of leg l gets packets, like is_living in conn.h.
func (e *planeEntry) hasLeg(l int) bool { return e.legState(l) >= planeLegStateLEG_SYN_SENT }

// wasInSync reports whether the server of leg l was meant to get all data, like was_in_sync in conn.h.
func (e *planeEntry) wasInSync(l int) bool {
	return e.legState(l) != planeLegStateLEG_NONE && e.legState(l) != planeLegStateLEG_EVICTED
}

// isLive reports whether a connection has begun and not ended.
func (e *planeEntry) isLive() bool {
	s := e.Conn.State
	return s == connOpening || s == connOpen || s == connResuming
}

// isLiving reports whether a connection is live and its handshake is complete, like is_living_entry in slots.h.
func (e *planeEntry) isLiving() bool { return e.isLive() && !e.isHalfOpen() }

// isInUse reports whether a connection is living, or may still complete its handshake.
func (e *planeEntry) isInUse() bool {
	return e.isLiving() || e.isHalfOpen() && elapsed(planeClock(), e.SeenAt) <= halfOpenFor
}

func (e *planeEntry) differs() bool { return compare.State(e.Conn.Proof.State) != compare.Equal }

// isUncompared reports whether the answers count as different only because the gateway has missed a comparison.
func (e *planeEntry) isUncompared() bool { return e.differs() && e.Conn.Proof.Uncompared != 0 }

// awaitsVerdict reports whether the client has bytes that the process has yet to compare under the masks.
func (e *planeEntry) awaitsVerdict() bool {
	return compare.State(e.Conn.Proof.State) == compare.Disputed && e.Conn.Proof.IsOwed != 0
}

// isHalfOpen reports whether the client has not acknowledged the SYN-ACK yet, like is_half_open in table.h.
func (e *planeEntry) isHalfOpen() bool {
	return e.Conn.State == connOpening || e.Conn.State == connOpen && e.Conn.Client.Acked == e.Conn.Sent.Iss
}

// hasFlow reports whether packets of an end need an entry in the plane's map `flows`, like has_flow in open.h.
func (e *planeEntry) hasFlow(end int) bool {
	if end == client {
		return true
	}
	to := &e.End[end].To
	return to.Dport != 0 && (SourceMode(e.Source) == SourceClient || bigEndian(to.Sport) < privileged)
}

func reverse(t *planeTuple) planeTuple {
	return planeTuple{Src: t.Dst, Dst: t.Src, Sport: t.Dport, Dport: t.Sport}
}

// processLock is the value of an entry's lock while the process holds it. The plane uses 1.
const processLock = 2

// lock locks an entry against the plane. It fails if the plane does not unlock the entry in time.
func (e *planeEntry) lock() bool {
	for range 1000 {
		if atomic.CompareAndSwapUint32(&e.Lock, 0, processLock) {
			return true
		}
		runtime.Gosched()
	}
	return false
}

// read returns a consistent copy of an entry: two equal ones, between which the entry was not locked. It does not
// take the lock, because the connection would stop if the process were suspended or killed meanwhile.
func (e *planeEntry) read() planeEntry {
	for {
		first := *e
		if atomic.LoadUint32(&e.Lock) == 0 && first == *e {
			return first
		}
		runtime.Gosched()
	}
}

func (e *planeEntry) unlock() { atomic.StoreUint32(&e.Lock, 0) }

// unlockAll unlocks the entries that a killed process has left locked.
func (d *Datapath) unlockAll() {
	for i := range d.entries {
		if e := &d.entries[i]; atomic.LoadUint32(&e.Lock) == processLock {
			e.unlock()
		}
	}
}
