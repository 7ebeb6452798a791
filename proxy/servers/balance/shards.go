package balance

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"sttcp/configs"
)

// A hash of the client's address and port selects a bucket, and each bucket belongs to a shard. All gateways must agree on both
// mappings, even during an upgrade, so the hash is not keyed and must never change between versions.

// Buckets is the number of buckets.
const Buckets = 4096

// Bucket returns the bucket of a client, like bucket_of in proxy/dataplane/bpf/tc/shard.h.
func Bucket(client netip.AddrPort) int {
	return int(mix(hashAddress(client.Addr())+uint32(client.Port())) % Buckets)
}

// Deal assigns each bucket to a shard, and returns the shards' numbers. It uses rendezvous hashing, so the order of the shards
// does not matter, and adding a shard moves only the buckets assigned to the new shard.
func Deal(shards []*configs.Shard) (numbers [Buckets]uint8) {
	var highest [Buckets]uint32
	for _, shard := range shards {
		ofShard := hashAddress(shard.Addresses[0].Address)
		for bucket := range uint32(Buckets) {
			if weight := mix(ofShard ^ mix(bucket)); weight >= highest[bucket] {
				highest[bucket] = weight
				numbers[bucket] = uint8(shard.Number)
			}
		}
	}
	return numbers
}

func hashAddress(a netip.Addr) (hash uint32) {
	bytes := a.As16()
	for word := range slices.Chunk(bytes[:], 4) {
		hash = mix(hash + binary.BigEndian.Uint32(word))
	}
	return hash
}
