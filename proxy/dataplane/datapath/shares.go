package datapath

import (
	"math/bits"
	"math/rand/v2"
	"sync/atomic"
)

// This file divides the slots of the connection table among the shards, so that two gateways never open connections in the same
// slot. That matters because a connection is replicated into the same slot on the other gateways.
//
// A shard is the unit that one gateway serves at a time: a virtual IP or, with `spread`, a part of its connections. A share is
// the set of slots reserved for one shard: with n shards, share i consists of the slots for which slot%n == i. (In the name
// freeShare, however, "share" just means a fraction.) ServiceTable.shareSlots decides which shares this gateway may use.
//
// The data plane searches for a free slot one bitmap word (wordSlots slots) at a time, guided by these globals (slots.h):
//   - Shares is n.
//   - Foreign masks the slots of the shards that this gateway does not serve. Word w of a bitmap uses Foreign[w%n].
//   - FirstShare masks the slots of share 0 in word 0. Shifting it gives the mask of any share in any word.
//   - NextSlots holds, for each share, the slot at which the next search starts.

// anyShare stands for all slots of the shards that this gateway serves.
const anyShare = int(planeConstantC_ANY_SHARE)

// setShares assigns the slots to the shards round robin. The data plane opens connections in the slots of shard i only if shares[i] is
// true.
func (t *connTable) setShares(shares []bool) {
	foreign := make(slotSet, len(shares)) // the pattern repeats after this many words
	for slot := range uint32(len(shares) * wordSlots) {
		if !shares[int(slot)%len(shares)] {
			foreign.add(slot)
		}
	}
	for i, word := range foreign {
		atomic.StoreUint64(&t.globals.Foreign[i], word)
	}
	var firstShare uint64
	for slot := 0; slot < wordSlots; slot += len(shares) {
		firstShare |= bitOf(uint32(slot))
	}
	atomic.StoreUint64(&t.globals.FirstShare, firstShare)
	if atomic.SwapUint32(&t.globals.Shares, uint32(len(shares))) != uint32(len(shares)) {
		for share := range shares { // shares overlap until all gateways are reloaded; a random start makes collisions unlikely
			atomic.StoreUint32(&t.globals.NextSlots[share], rand.Uint32N(uint32(t.usable)))
		}
		t.bitmaps.touchEstablished() // the data plane counts the connections of each share
	}
	// The data plane marks a word as full if all of its slots are established or foreign, and skips it from then on. Some of
	// those slots may have just become available to this gateway.
	t.bitmaps.clearFullBits()
}

// avoidSlotsAfter moves the search for a free slot away from a slot that another gateway has just used. If that gateway
// fails, its records for the following slots may still be in flight.
//
// The search moves only if it is close to that slot. Otherwise a gateway that serves another virtual IP would be sent back to
// slots that it has just used, whose connections may still be opening or closing.
func (t *connTable) avoidSlotsAfter(slot uint32, share int) {
	next, slots := atomic.LoadUint32(&t.globals.NextSlots[share]), uint32(t.usable)
	if ahead := (next%slots + slots - slot%slots) % slots; min(ahead, slots-ahead) < slots/4 {
		atomic.StoreUint32(&t.globals.NextSlots[share], slot+slots/2)
	}
}

// freeShare returns the fraction, from 0 to 1, of this gateway's slots that have no established connection. It covers all shares
// that the gateway serves, and returns 1 if there are none.
func (t *connTable) freeShare() float64 {
	var own, free int
	shares := max(int(atomic.LoadUint32(&t.globals.Shares)), 1)
	for i := range t.usable / wordSlots {
		foreign := atomic.LoadUint64(&t.globals.Foreign[i%shares])
		own += bits.OnesCount64(^foreign)
		free += bits.OnesCount64(^(foreign | atomic.LoadUint64(&t.bitmaps.bits[i].Established)))
	}
	if own == 0 {
		return 1
	}
	return float64(free) / float64(own)
}
