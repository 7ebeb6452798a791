package datapath

import (
	"sync"
	"sync/atomic"
	"time"

	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// distrust lists the parts that this gateway has taken over with records that may be outdated.
type distrust struct {
	globals *planeGlobals

	mu     sync.RWMutex // Apply holds it for reading, so that no record slips past a call of Distrust
	byPart map[conn.Part]replica.Trust
}

// weaken weakens a record of a distrusted part. The caller holds mu.
func (d *distrust) weaken(e *planeEntry) {
	if trust, isDistrusted := d.byPart[e.Part()]; isDistrusted {
		hasMasks := d.globals.Comparison[e.Service].HasMasks != 0
		e.Distrust(hasMasks && trust != replica.TrustVerdicts)
	}
}

func (d *distrust) end(part conn.Part) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.byPart, part)
}

// Roles tells the data plane which parts this gateway serves, and which parts are moving to another gateway.
type Roles struct {
	table    *table
	services *ServiceBook
	distrust *distrust
}

// SetStandby sets whether another gateway serves a part. The setting survives the daemon. If standby is
// false, this gateway takes over the connections. So call it before the shard's address is added to this host.
func (r *Roles) SetStandby(part conn.Part, standby bool) error {
	if standby != r.table.serves(part) {
		return nil
	}
	if standby {
		r.distrust.end(part)
	}
	now := monotonic()
	atomic.StoreInt64(&r.table.globals.MovedAt, now)
	if !standby {
		atomic.AddUint32(&r.table.globals.Tenure[part], 1)
	}
	r.table.globals.Unsettled[part.Service()] = 1
	r.table.globals.Standby[part] = conn.Flag(standby)
	r.services.mu.Lock()
	defer r.services.mu.Unlock()
	r.services.shareSlots()
	return nil
}

// NoteOutage tells the data plane for how long clients may have waited for the takeover that follows (stall.h).
func (r *Roles) NoteOutage(outage time.Duration) {
	ms := outage.Milliseconds()
	atomic.StoreInt64(&r.table.globals.OutageSince, planeClock()-ms)
	atomic.StoreInt64(&r.table.globals.Outage, ms)
}

// Pause makes the data plane drop the packets of a part until a time, in nanoseconds of CLOCK_BOOTTIME. 0 ends a pause.
func (r *Roles) Pause(part conn.Part, until uint64) {
	atomic.StoreUint64(&r.table.globals.Paused[part], until)
}

// IsPaused reports whether a part is paused now, see Pause.
func (r *Roles) IsPaused(part conn.Part) bool {
	return atomic.LoadUint64(&r.table.globals.Paused[part]) > BootTime()
}

// DeferClients makes the data plane drop the SYNs of a part with termination until a deadline, given as for Pause. New
// clients then retransmit their SYNs, and reach the gateway that takes over.
func (r *Roles) DeferClients(part conn.Part, until uint64) {
	atomic.StoreUint64(&r.table.globals.Leaving[part], until)
}
