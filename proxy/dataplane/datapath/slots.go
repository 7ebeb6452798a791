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

// slotMarks has three bits for each slot, which the data plane sets (slots.h): Established, Touched for the index, and Changed
// for replication. Each bit of a summary stands for a word of these.
type slotMarks struct {
	bits      []planeSlotBits
	summaries []planeSummary
}

// establishedSlots returns the slots that have an established connection (slots.h).
func (m *slotMarks) establishedSlots() slotSet {
	established := make(slotSet, len(m.bits))
	for i := range m.bits {
		established[i] = atomic.LoadUint64(&m.bits[i].Established)
	}
	return established
}

// isEstablished reports whether establishedSlots would contain a slot.
func (m *slotMarks) isEstablished(slot uint32) bool {
	return atomic.LoadUint64(&m.bits[slot/wordSlots].Established)&bitOf(slot) != 0
}

// setEstablished sets or clears a slot's Established bit. This can race with the data plane, and leave a wrong bit. But the
// data plane then also marks the slot as touched, so the next refresh corrects the bit.
func (m *slotMarks) setEstablished(slot uint32, isEstablished bool) {
	word := &m.bits[slot/wordSlots].Established
	switch lived := m.isEstablished(slot); {
	case isEstablished && !lived:
		atomic.OrUint64(word, bitOf(slot))
	case lived && !isEstablished:
		atomic.AndUint64(word, ^bitOf(slot))
		atomic.AndUint64(&m.summaryOf(slot).Full, ^bitOf(slot/wordSlots))
	}
}

// touch makes the next refresh read a slot's entry.
func (m *slotMarks) touch(slot uint32) { m.touchInWord(slot, bitOf(slot)) }

// touchInWord touches some slots of the word that contains a slot.
func (m *slotMarks) touchInWord(slot uint32, some uint64) {
	atomic.OrUint64(&m.bits[slot/wordSlots].Touched, some)
	atomic.OrUint64(&m.summaryOf(slot).Touched, bitOf(slot/wordSlots))
}

func (m *slotMarks) summaryOf(slot uint32) *planeSummary {
	return &m.summaries[slot/wordSlots/wordSlots]
}

// markedWords yields the index of each bitmap word that is marked in the given field of the summaries, or in `also`, which
// may be nil. It clears the mark before it yields, so the caller must consume the word's bits (see mark_slot in slots.h).
func (m *slotMarks) markedWords(field func(*planeSummary) *uint64, also slotSet) iter.Seq[int] {
	return func(yield func(int) bool) {
		for i := range m.summaries {
			marks := field(&m.summaries[i])
			words := atomic.LoadUint64(marks)
			if also != nil {
				words |= also[i]
			}
			for word := range slotsIn(i, words) {
				atomic.AndUint64(marks, ^bitOf(word))
				if int(word) < len(m.bits) && !yield(int(word)) { // a table that has shrunk can have marks beyond its end
					return
				}
			}
		}
	}
}

// clearBeyond clears the bits that a larger table has left in the last word.
func (m *slotMarks) clearBeyond(slots int) {
	last, existing := &m.bits[len(m.bits)-1], bitOf(uint32(slots-1))<<1-1
	for _, word := range []*uint64{&last.Established, &last.Touched, &last.Changed} {
		atomic.AndUint64(word, existing)
	}
}

func (m *slotMarks) touchEstablished() {
	for i, word := range m.establishedSlots() {
		m.touchInWord(uint32(i*wordSlots), word)
	}
}

// clearFullMarks makes the data plane's next search for a free slot read all words again.
func (m *slotMarks) clearFullMarks() {
	for i := range m.summaries {
		if full := &m.summaries[i].Full; atomic.LoadUint64(full) != 0 {
			atomic.StoreUint64(full, 0)
		}
	}
}
