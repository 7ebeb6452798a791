package control

import (
	"math/bits"
	"net/netip"

	"sttcp/proxy/servers/balance"
)

// The methods in this file accept a nil receiver, like the generated methods.

// ShardOf returns the shard of a new connection from a client to an address, like choose_shard in proxy/dataplane/bpf/tc/shard.h.
func (x *Service) ShardOf(client netip.AddrPort, to netip.Addr) uint8 {
	switch {
	case len(x.GetBuckets()) != balance.Buckets:
		return 0
	case client.Addr() == to:
		return uint8(bits.TrailingZeros64(^x.StandbyShards))
	}
	return x.Buckets[balance.Bucket(client)]
}

// HasLost reports whether this gateway can no longer serve a connection that was opened in shard. Either another gateway now
// serves that shard, or a configuration change has moved the client to another shard.
func (x *Service) HasLost(shard uint8, client netip.AddrPort, to netip.Addr) bool {
	followsHash := x != nil && client.Addr() != to
	return x.IsStandby(shard) || followsHash && x.ShardOf(client, to) != shard
}

// FirstShard is the shard of all connections of a service without `spread`.
const FirstShard = 0

// IsStandby reports whether another gateway serves a shard.
func (x *Service) IsStandby(shard uint8) bool { return hasBit(x.GetStandbyShards(), shard) }

// IsLeaving reports whether a planned handover of a shard is imminent.
func (x *Service) IsLeaving(shard uint8) bool { return hasBit(x.GetLeavingShards(), shard) }

func hasBit(shards uint64, shard uint8) bool { return shards>>shard&1 != 0 }

// Mark sets or clears the bit of a shard in StandbyShards or LeavingShards.
func Mark(shards *uint64, shard uint8, on bool) {
	*shards &^= 1 << shard
	if on {
		*shards |= 1 << shard
	}
}
