package datapath

import (
	"runtime"
	"sync/atomic"

	"sttcp/proxy/types/conn"
)

// planeEntry is an entry of the connection table. It adds the methods that only this package needs.
type planeEntry struct{ conn.RawEntry }

// wasInSync reports whether the server of leg l was meant to get all data, like was_in_sync in conn.h.
func (e *planeEntry) wasInSync(l int) bool {
	return e.Conn.Leg[l].State != conn.LegNone && e.Conn.Leg[l].State != conn.LegEvicted
}

// isEstablished reports whether a connection is live and its handshake is complete, like is_established_entry in slots.h.
func (e *planeEntry) isEstablished() bool { return e.IsLive() && !e.IsHalfOpen() }

// isInUse reports whether a connection is established, or may still complete its handshake.
func (e *planeEntry) isInUse() bool {
	return e.isEstablished() || e.IsHalfOpen() && conn.Elapsed(planeClock(), e.SeenAt) <= halfOpenFor
}

// hasFlow reports whether packets of an end need an entry in the data plane's map `flows`, like has_flow in open.h.
func (e *planeEntry) hasFlow(end int) bool {
	if end == conn.Client {
		return true
	}
	to := &e.End[end].To
	return to.Dport != 0 && (SourceMode(e.Source) == SourceClient || conn.BigEndian(to.Sport) < privileged)
}

// daemonLock is the value of an entry's lock while the daemon holds it. The data plane uses PLANE_LOCK.
const daemonLock = 2

// lock locks an entry against the data plane, which holds the lock only while it handles one packet.
func (e *planeEntry) lock() {
	for !atomic.CompareAndSwapUint32(&e.Lock, 0, daemonLock) {
		runtime.Gosched()
	}
}

// read returns a consistent copy of an entry. It retries until two reads are equal and the entry was unlocked between them.
// It does not take the lock, because the connection would stall if the daemon were suspended or killed while holding it.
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
