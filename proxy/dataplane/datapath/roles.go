package datapath

import (
	"sync"
	"sync/atomic"
	"time"

	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// outdatedShards lists the service shards that this gateway has taken over with records that may be outdated.
type outdatedShards struct {
	globals *planeGlobals

	mu             sync.RWMutex // Apply holds it for reading, so that no record slips past a call of Distrust
	byServiceShard map[conn.ServiceShard]replica.TrustLevel
}

// weaken weakens a record of a distrusted service shard. The caller holds mu.
func (s *outdatedShards) weaken(e *tableEntry) {
	if trust, isDistrusted := s.byServiceShard[e.Part()]; isDistrusted {
		hasMasks := s.globals.Comparison[e.Service].HasMasks != 0
		e.Distrust(hasMasks && trust != replica.TrustVerdicts)
	}
}

func (s *outdatedShards) end(serviceShard conn.ServiceShard) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byServiceShard, serviceShard)
}

// ShardRoles tells the data plane which service shards this gateway serves, and which service shards are moving to another gateway.
type ShardRoles struct {
	table          *connTable
	services       *ServiceTable
	outdatedShards *outdatedShards
}

// SetStandby sets whether another gateway serves a service shard. The setting survives the daemon. If standby is
// false, this gateway takes over the connections. So call it before the shard's address is added to this host.
func (r *ShardRoles) SetStandby(serviceShard conn.ServiceShard, standby bool) error {
	if standby != r.table.serves(serviceShard) {
		return nil
	}
	if standby {
		r.outdatedShards.end(serviceShard)
	}
	now := monotonic()
	atomic.StoreInt64(&r.table.globals.MovedAt, now)
	if !standby {
		atomic.AddUint32(&r.table.globals.TakeoverEpoch[serviceShard], 1)
	}
	r.table.globals.Unsettled[serviceShard.Service()] = 1
	r.table.globals.Standby[serviceShard] = conn.Flag(standby)
	r.services.mu.Lock()
	defer r.services.mu.Unlock()
	r.services.shareSlots()
	return nil
}

// RecordOutage tells the data plane for how long clients may have waited for the takeover that follows (stall.h).
func (r *ShardRoles) RecordOutage(outage time.Duration) {
	ms := outage.Milliseconds()
	atomic.StoreInt64(&r.table.globals.OutageSince, planeClock()-ms)
	atomic.StoreInt64(&r.table.globals.Outage, ms)
}

// Pause makes the data plane drop the packets of a service shard until a time, in nanoseconds of CLOCK_BOOTTIME. 0 ends a pause.
func (r *ShardRoles) Pause(serviceShard conn.ServiceShard, until uint64) {
	atomic.StoreUint64(&r.table.globals.Paused[serviceShard], until)
}

// IsPaused reports whether a service shard is paused now, see Pause.
func (r *ShardRoles) IsPaused(serviceShard conn.ServiceShard) bool {
	return atomic.LoadUint64(&r.table.globals.Paused[serviceShard]) > BootTime()
}

// DeferClients makes the data plane drop the SYNs of a service shard with termination until a deadline, given as for Pause. New
// clients then retransmit their SYNs, and reach the gateway that takes over.
func (r *ShardRoles) DeferClients(serviceShard conn.ServiceShard, until uint64) {
	atomic.StoreUint64(&r.table.globals.Leaving[serviceShard], until)
}
