package datapath

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// A successor trusts a backup only if the connection's record says that the gate is closed. This file has both sides of the
// agreement that makes such a record reliable: see docs/design/cluster.md.

// Pledge tells the data plane that a standby relies on its records until a time. Until then, a gate opens or lets masked text
// pass only after conn.CommandConfirm. An earlier time than that of a former call has no effect. The setting survives the daemon.
func (r *Replication) Pledge(until time.Time) {
	remaining := time.Until(until)
	next := uint64(max(0, exactClock()+remaining))
	pledged := &r.d.table.globals.PledgedUntil
	for {
		former := atomic.LoadUint64(pledged)
		if former >= next || atomic.CompareAndSwapUint64(pledged, former, next) {
			return
		}
	}
}

// distrust lists the parts that this gateway has taken over with records that may be outdated.
type distrust struct {
	mu     sync.RWMutex // Apply holds it for reading, so that no record slips past a call of Distrust
	byPart map[conn.Part]replica.Trust
}

// Distrust prepares the takeover of parts whose records deserve only so much trust. It also affects records that arrive later.
// Call it before SetStandby. It ignores parts that this gateway serves already.
func (r *Replication) Distrust(parts []conn.Part, trust replica.Trust) {
	if trust == replica.TrustAll {
		return
	}
	t := r.d.table
	parts = slices.DeleteFunc(slices.Clone(parts), t.serves)
	r.distrust.mu.Lock()
	defer r.distrust.mu.Unlock()
	for _, part := range parts {
		r.distrust.byPart[part] = trust
	}
	for slot := range r.d.index.liveSlots().all() {
		e := &t.entries[slot]
		e.lock()
		if slices.Contains(parts, e.Part()) {
			r.applyDistrust(e)
		}
		e.unlock()
	}
}

// applyDistrust weakens a record of a distrusted part. The caller holds distrust.mu.
func (r *Replication) applyDistrust(e *planeEntry) {
	if trust, isDistrusted := r.distrust.byPart[e.Part()]; isDistrusted {
		hasMasks := r.d.table.globals.Comparison[e.Service].HasMasks != 0
		e.Distrust(hasMasks && trust != replica.TrustVerdicts)
	}
}

func (r *Replication) endDistrust(part conn.Part) {
	r.distrust.mu.Lock()
	defer r.distrust.mu.Unlock()
	delete(r.distrust.byPart, part)
}
