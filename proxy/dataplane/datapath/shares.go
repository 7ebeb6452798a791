package datapath

import (
	"math/bits"
	"math/rand/v2"
	"sync/atomic"
)

// This file divides the slots among the shards, so that two gateways never open connections in the same slot.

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

// freeShare returns the fraction of this gateway's slots that have no established connection.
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
