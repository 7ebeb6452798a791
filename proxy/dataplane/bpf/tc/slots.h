/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Slots of the connection table: which ones are free, and which ones the daemon must read.
 *
 * A connection is established from the client's acknowledgement of the SYN-ACK until its end. An established connection never
 * loses its slot. The free list is a bitmap, because the daemon also fills slots, with the connections of other gateways. */
#ifndef SLOTS_H
#define SLOTS_H

#include "flows.h"
#include "send.h"

#define WORD_SLOTS 64 /* slots in one struct slot_bits */
/* How many half-open connections the data plane skips in search of a free slot before it replaces the oldest. */
#define MAX_HALF_OPEN_SCAN 32

/* Bit n of each word belongs to slot WORD_SLOTS * index + n. */
struct slot_bits {
	__u64 established; /* the slot has an established connection */
	__u64 touched;     /* the entry changed since the daemon last read it (proxy/dataplane/datapath/index.go) */
	__u64 changed;     /* its replicated state changed since the daemon last sent it to the other gateways */
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct slot_bits);
} bitmaps SEC(".maps");

/* A second level of bitmaps, which lets a search skip whole words. Bit n summarizes the struct slot_bits at WORD_SLOTS *
 * index + n. */
struct summary {
	__u64 full;             /* a search found all of the word's slots established or foreign, and they still are */
	__u64 touched, changed; /* the word may have the corresponding bits set */
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct summary);
} summaries SEC(".maps");

static __always_inline struct summary *summary_of(__u32 slot)
{
	__u32 index = slot / WORD_SLOTS / WORD_SLOTS;

	return bpf_map_lookup_elem(&summaries, &index);
}

static __always_inline struct slot_bits *bits_of(__u32 slot)
{
	__u32 index = slot / WORD_SLOTS;

	return bpf_map_lookup_elem(&bitmaps, &index);
}

static __always_inline __u64 bit_of(__u32 slot) { return 1ull << (slot % WORD_SLOTS); }
static __always_inline __u64 summary_bit_of(__u32 slot) { return bit_of(slot / WORD_SLOTS); }

/* mark_slot sets a slot's bit in a word, and then the word's bit in its summary. The daemon clears them in reverse order. */
static __always_inline void mark_slot(__u32 slot, __u64 *word, __u64 *summary)
{
	ordered(__sync_fetch_and_or(word, bit_of(slot)));
	if (!(*summary & summary_bit_of(slot)))
		ordered(__sync_fetch_and_or(summary, summary_bit_of(slot)));
}

/* is_reusable reports whether an entry has no connection, or one that has ended. */
static __always_inline bool is_reusable(const struct entry *e)
{
	return e->conn.phase == PHASE_NEW || is_among(e->conn.phase, FINAL_PHASES);
}

static __always_inline bool is_established_entry(const struct entry *e) { return !is_reusable(e) && !is_half_open(e); }

/* record_slot updates a slot's bits after a step. It writes only what changes, because all CPUs share these words. The
 * caller holds the entry's lock. */
__noinline int record_slot(__u32 slot, const struct entry *e)
{
	struct slot_bits *bits = bits_of(slot);
	struct summary *summary = summary_of(slot);
	__u64 bit = bit_of(slot);

	if (!bits || !summary || !e)
		return 0;
	bool was_established = bits->established & bit, is_established = is_established_entry(e);

	if (is_established && !was_established)
		ordered(__sync_fetch_and_or(&bits->established, bit));
	if (was_established && !is_established) {
		ordered(__sync_fetch_and_and(&bits->established, ~bit));
		if (summary->full & summary_bit_of(slot))
			ordered(__sync_fetch_and_and(&summary->full, ~summary_bit_of(slot)));
	}
	if (!(bits->touched & bit))
		mark_slot(slot, &bits->touched, &summary->touched);
	return 0;
}

/* has_room reports whether a client's network that has `held` connections may take another one of `size` slots or ports, of which
 * `used` are taken. It mirrors MayTake in proxy/support/clientnet, which explains the rule. The client network's connections may
 * use other shares or source addresses, so at most `used` of them count. */
static __always_inline bool has_room(__u32 held, __u32 used, __u32 size)
{
	return used + (held < used ? held : used) / reserve_ratio < size;
}

/* skip_slots advances a search. It returns true if no slot remains. */
static __always_inline bool skip_slots(struct search *search, __u32 count)
{
	__u32 to_end = search->slots - search->next;

	if (count > to_end)
		count = to_end;
	if (count >= search->left)
		return true;
	search->left -= count;
	search->next = count == to_end ? 0 : search->next + count;
	return false;
}

/* With `spread`, the slots are divided among the shards, so that two gateways never use the same slot. A shard's slots are its
 * share. */

/* available_slots returns the slots of this slot's bitmap word that are neither established nor reserved for other gateways. */
static __always_inline __u64 available_slots(__u32 slot, const struct slot_bits *bits, const struct globals *globals)
{
	__u32 share = slot / WORD_SLOTS % (globals->shares ?: 1);

	asm volatile("" : "+r"(share)); /* the compiler must not remove the mask, which the verifier needs */
	return ~(*(volatile __u64 *)&bits->established | globals->foreign[share & (SERVICES - 1)]);
}

/* slots_of_share returns which of the WORD_SLOTS slots from this one on belong to a share. */
static __always_inline __u64 slots_of_share(__u32 slot, __u32 share, const struct globals *globals)
{
	if (share == ANY_SHARE)
		return ~0ull;
	__u32 shares = globals->shares ?: 1, distance = (share + shares - slot % shares) % shares;

	return distance < WORD_SLOTS ? globals->first_share << distance : 0;
}

/* slots_to_skip returns how many slots a search can skip, starting at `slot`, because they are established or reserved for
 * another gateway or shard. If the whole word is unavailable, it sets the word's bit in summary->full. */
__noinline int slots_to_skip(__u32 slot, __u32 share)
{
	__u32 zero = 0, place = slot % WORD_SLOTS, word = slot / WORD_SLOTS % WORD_SLOTS;
	const struct globals *globals = bpf_map_lookup_elem(&global, &zero);
	const struct slot_bits *bits = bits_of(slot);
	struct summary *summary = summary_of(slot);

	if (!globals || !bits || !summary)
		return 1;
	if (!(~summary->full >> word))
		return (WORD_SLOTS - word) * WORD_SLOTS - place;
	__u64 available = available_slots(slot, bits, globals);

	if (!available && !(summary->full & summary_bit_of(slot))) {
		ordered(__sync_fetch_and_or(&summary->full, summary_bit_of(slot)));
		if (available_slots(slot, bits, globals)) /* a connection has just ended and may not have seen the mark */
			ordered(__sync_fetch_and_and(&summary->full, ~summary_bit_of(slot)));
	}
	available = (available >> place) & slots_of_share(slot, share, globals);
	return available ? !(available & 1) : WORD_SLOTS - place;
}

/* visit_slot is the loop body of take_slot(). If the slot is free, it locks the entry and ends the search. Otherwise it
 * tracks the oldest half-open connection, as a candidate for replacement. */
__noinline int visit_slot(struct search *search)
{
	if (!search)
		return 1;
	__u32 slot = search->next, taken = slots_to_skip(slot, search->share);

	if (taken)
		return skip_slots(search, taken);
	struct entry *e = bpf_map_lookup_elem(&entries, &slot);

	if (!e)
		return 1;
	if (is_reusable(e) && entry_try_lock(e)) {
		if (is_reusable(e)) {
			search->slot = slot;
			search->is_locked = 1;
			return 1;
		}
		entry_unlock(e);
	}
	__s64 age = max64(search->now - e->seen_at, 0) + 1;

	if (is_half_open(e) && age > search->age) {
		search->age = age;
		search->slot = slot;
		search->generation = e->generation;
	}
	return ++search->candidates >= MAX_HALF_OPEN_SCAN || skip_slots(search, 1);
}

static long next_visit(__u32 i, struct search **search) { return !!visit_slot(*search); }

/* take_slot returns a locked entry for a new connection and sets w->slot. It allocates slots round robin, so that a closed
 * connection's entry survives as long as possible. If it returns null, w->refusal is the reason. */
static __always_inline struct entry *take_slot(struct workspace *w, struct globals *globals)
{
	struct search *search = &w->search;
	__u32 *next_slot = &globals->next_slots[masked(w->home.share, SERVICES)];
	struct entry *e;

	*search = (struct search){.slots = slots, .share = w->home.share, .now = w->now};
	search->left = search->slots;
	search->next = *next_slot % search->slots;
	bpf_loop(search->slots, next_visit, &search, 0);
	w->slot = search->slot;
	w->refusal = search->candidates ? DROP_LOCKED : DROP_TABLE_FULL;
	e = bpf_map_lookup_elem(&entries, &w->slot);
	if (!e || (!search->is_locked && !search->age))
		return 0;
	*next_slot = w->slot + 1;
	if (search->is_locked)
		return e;
	if (!entry_lock(e))
		return 0;
	if (e->generation == search->generation && !is_established_entry(e))
		return e;
	entry_unlock(e);
	return 0;
}

#endif
