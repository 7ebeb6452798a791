package control

import (
	"math/bits"
	"net/netip"

	"sttcp/proxy/servers/balance"
)

// The methods in this file accept a nil receiver, like the generated methods.

// ShardOf returns the shard of a new connection from a client to an address, like choose_shard in proxy/dataplane/bpf/tc/shard.h.
func (s *Service) ShardOf(client netip.AddrPort, to netip.Addr) uint8 {
	switch {
	case len(s.GetBuckets()) != balance.Buckets:
		return 0
	case client.Addr() == to:
		return uint8(bits.TrailingZeros64(^s.StandbyShards))
	}
	return s.Buckets[balance.Bucket(client)]
}

// HasLost reports whether this gateway can no longer serve a connection that was opened in shard. Either another gateway now
// serves that shard, or a configuration change has moved the client to another shard.
func (s *Service) HasLost(shard uint8, client netip.AddrPort, to netip.Addr) bool {
	followsHash := s != nil && client.Addr() != to
	return s.IsStandby(shard) || followsHash && s.ShardOf(client, to) != shard
}

// FirstShard is the shard of all connections of a service without `spread`.
const FirstShard = 0

// IsStandby reports whether another gateway serves a shard.
func (s *Service) IsStandby(shard uint8) bool { return hasBit(s.GetStandbyShards(), shard) }

// IsLeaving reports whether a planned handover of a shard is imminent.
func (s *Service) IsLeaving(shard uint8) bool { return hasBit(s.GetLeavingShards(), shard) }

func hasBit(shards uint64, shard uint8) bool { return shards>>shard&1 != 0 }

// Mark sets or clears the bit of a shard in StandbyShards or LeavingShards.
func Mark(shards *uint64, shard uint8, on bool) {
	*shards &^= 1 << shard
	if on {
		*shards |= 1 << shard
	}
}
