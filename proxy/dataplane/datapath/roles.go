package datapath

import (
	"sync"
	"sync/atomic"
	"time"

	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// This file switches the gateway between active and standby, one service shard at a time.

// outdatedShards lists the service shards that this gateway took over with replicated records that may be out of date, for example because
// it had lost contact with the active gateway. Such a record may claim that a connection's gate is closed although it has opened since, and
// a failover would then mix two different responses. The records are therefore weakened, including those that arrive after the takeover.
type outdatedShards struct {
	globals *planeGlobals

	mu             sync.RWMutex // Apply holds it for reading, so that no record slips past a call of Distrust
	byServiceShard map[conn.ServiceShard]replica.TrustLevel
}

// weaken removes the guarantees from a record if its service shard is listed: the record no longer claims that both servers sent the same
// bytes. If the service has masks and the last verdicts may be missing, the alignment of the two streams is also marked as doubtful. The
// caller holds mu.
func (s *outdatedShards) weaken(e *tableEntry) {
	if trust, isDistrusted := s.byServiceShard[e.Part()]; isDistrusted {
		hasMasks := s.globals.Comparison[e.Service].HasMasks != 0
		e.Distrust(hasMasks && trust != replica.TrustVerdicts)
	}
}

// end stops weakening the records of a service shard, because this gateway is a standby for it again.
func (s *outdatedShards) end(serviceShard conn.ServiceShard) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byServiceShard, serviceShard)
}

// ShardRoles tells the data plane for which service shards this gateway is active, for which it is a standby, and which are being handed
// over. A service shard is the unit that moves between gateways: the connections of one service in one shard.
type ShardRoles struct {
	table          *connTable
	services       *ServiceTable
	outdatedShards *outdatedShards
}

// SetStandby makes this gateway a standby for a service shard or, if standby is false, its active gateway. The setting survives a restart
// of the daemon.
//
// Becoming active increments the takeover epoch, which makes the data plane recover each replicated connection at its next packet. Call
// SetStandby before the shard's address is added to this host, so that the first packets find the gateway ready.
func (r *ShardRoles) SetStandby(serviceShard conn.ServiceShard, standby bool) error {
	if standby != r.table.serves(serviceShard) {
		return nil // the gateway already has this role
	}
	if standby {
		r.outdatedShards.end(serviceShard)
	}
	now := monotonic()
	atomic.StoreInt64(&r.table.globals.MovedAt, now) // records may still be in flight, so unknown connections get no RST for a moment
	if !standby {
		atomic.AddUint32(&r.table.globals.TakeoverEpoch[serviceShard], 1)
	}
	r.table.globals.Unsettled[serviceShard.Service()] = 1 // another gateway may change a frozen service's data
	r.table.globals.Standby[serviceShard] = conn.Flag(standby)
	r.services.mu.Lock()
	defer r.services.mu.Unlock()
	r.services.shareSlots() // only the active gateway opens connections in a shard's slots
	return nil
}

// RecordOutage tells the data plane how long the service was without an active gateway before the upcoming takeover. The data plane uses
// this only to measure how long clients stalled (stall.h).
func (r *ShardRoles) RecordOutage(outage time.Duration) {
	ms := outage.Milliseconds()
	atomic.StoreInt64(&r.table.globals.OutageSince, planeClock()-ms)
	atomic.StoreInt64(&r.table.globals.Outage, ms)
}

// Pause makes the data plane drop a service shard's packets, so that its connections do not change while a handover copies them. until is
// the deadline in nanoseconds of CLOCK_BOOTTIME (see BootTime); 0 ends the pause.
func (r *ShardRoles) Pause(serviceShard conn.ServiceShard, until uint64) {
	atomic.StoreUint64(&r.table.globals.Paused[serviceShard], until)
}

// IsPaused reports whether a service shard is currently paused; see Pause.
func (r *ShardRoles) IsPaused(serviceShard conn.ServiceShard) bool {
	return atomic.LoadUint64(&r.table.globals.Paused[serviceShard]) > BootTime()
}

// DeferClients makes the data plane drop the SYNs for a terminated service until a deadline, given as for Pause. Terminated connections
// cannot be handed over, so it is better for new clients to retransmit their SYNs and reach the gateway that takes over.
func (r *ShardRoles) DeferClients(serviceShard conn.ServiceShard, until uint64) {
	atomic.StoreUint64(&r.table.globals.Leaving[serviceShard], until)
}
