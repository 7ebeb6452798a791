package datapath

import (
	"iter"
	"math/bits"
	"sync/atomic"
)

// wordSlots is the number of slots in one word of a bitmap. Bit n of word i belongs to slot i*wordSlots + n.
const wordSlots = 64

// wordsFor returns the number of words in a bitmap with n bits.
func wordsFor(n uint32) uint32 { return (n + wordSlots - 1) / wordSlots }

func bitOf(slot uint32) uint64 { return 1 << (slot % wordSlots) }

// slotsIn returns the slots whose bits are set in word i of a bitmap.
func slotsIn(i int, word uint64) iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		for ; word != 0; word &= word - 1 {
			if !yield(uint32(i*wordSlots + bits.TrailingZeros64(word))) {
				return
			}
		}
	}
}

// slotSet is a set of slots, as a bitmap.
type slotSet []uint64

func (s slotSet) add(slot uint32)    { s[slot/wordSlots] |= bitOf(slot) }
func (s slotSet) remove(slot uint32) { s[slot/wordSlots] &^= bitOf(slot) }
func (s slotSet) has(slot uint32) bool {
	return int(slot/wordSlots) < len(s) && s[slot/wordSlots]&bitOf(slot) != 0
}

// all returns the slots in ascending order. The caller may remove the current one.
func (s slotSet) all() iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		for i, word := range s {
			for slot := range slotsIn(i, word) {
				if !yield(slot) {
					return
				}
			}
		}
	}
}

// slotBitmaps holds three bits for each slot, which the data plane sets (slots.h): Established, Touched for the index, and Changed for
// replication. Each bit of a summary stands for a word of these.
type slotBitmaps struct {
	bits      []planeSlotBits
	summaries []planeSummary
}

// establishedSlots returns the slots that have an established connection (slots.h).
func (b *slotBitmaps) establishedSlots() slotSet {
	established := make(slotSet, len(b.bits))
	for i := range b.bits {
		established[i] = atomic.LoadUint64(&b.bits[i].Established)
	}
	return established
}

// isEstablished reports whether establishedSlots would contain a slot.
func (b *slotBitmaps) isEstablished(slot uint32) bool {
	return atomic.LoadUint64(&b.bits[slot/wordSlots].Established)&bitOf(slot) != 0
}

// setEstablished sets or clears a slot's Established bit. This can race with the data plane and leave a wrong bit. But the data plane then
// also marks the slot as touched, so the next refresh corrects the bit.
func (b *slotBitmaps) setEstablished(slot uint32, isEstablished bool) {
	word := &b.bits[slot/wordSlots].Established
	switch lived := b.isEstablished(slot); {
	case isEstablished && !lived:
		atomic.OrUint64(word, bitOf(slot))
	case lived && !isEstablished:
		atomic.AndUint64(word, ^bitOf(slot))
		atomic.AndUint64(&b.summaryOf(slot).Full, ^bitOf(slot/wordSlots))
	}
}

// touch makes the next refresh read a slot's entry.
func (b *slotBitmaps) touch(slot uint32) { b.touchInWord(slot, bitOf(slot)) }

// touchInWord touches the slots in `some`, a mask for the word that contains slot.
func (b *slotBitmaps) touchInWord(slot uint32, some uint64) {
	atomic.OrUint64(&b.bits[slot/wordSlots].Touched, some)
	atomic.OrUint64(&b.summaryOf(slot).Touched, bitOf(slot/wordSlots))
}

func (b *slotBitmaps) summaryOf(slot uint32) *planeSummary {
	return &b.summaries[slot/wordSlots/wordSlots]
}

// markedWords yields the index of each bitmap word that is marked in the given field of the summaries, or in `also`, which
// may be nil. It clears the mark before it yields, so the caller must consume the word's bits (see mark_slot in slots.h).
func (b *slotBitmaps) markedWords(field func(*planeSummary) *uint64, also slotSet) iter.Seq[int] {
	return func(yield func(int) bool) {
		for i := range b.summaries {
			bitmaps := field(&b.summaries[i])
			words := atomic.LoadUint64(bitmaps)
			if also != nil {
				words |= also[i]
			}
			for word := range slotsIn(i, words) {
				atomic.AndUint64(bitmaps, ^bitOf(word))
				if int(word) < len(b.bits) && !yield(int(word)) { // a table that has shrunk can have marks beyond its end
					return
				}
			}
		}
	}
}

// clearBeyond clears the bits that a larger table left behind in the last word.
func (b *slotBitmaps) clearBeyond(slots int) {
	last, existing := &b.bits[len(b.bits)-1], bitOf(uint32(slots-1))<<1-1
	for _, word := range []*uint64{&last.Established, &last.Touched, &last.Changed} {
		atomic.AndUint64(word, existing)
	}
}

func (b *slotBitmaps) touchEstablished() {
	for i, word := range b.establishedSlots() {
		b.touchInWord(uint32(i*wordSlots), word)
	}
}

// clearFullBits makes the data plane's next search for a free slot read all words again.
func (b *slotBitmaps) clearFullBits() {
	for i := range b.summaries {
		if full := &b.summaries[i].Full; atomic.LoadUint64(full) != 0 {
			atomic.StoreUint64(full, 0)
		}
	}
}
