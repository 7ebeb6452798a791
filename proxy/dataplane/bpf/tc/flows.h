/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* The flow table maps a packet's tuple (addresses and ports) to a flow: the slot of the connection, and the end that sent the
 * packet.
 *
 * A kernel hash map would take 120 bytes for each flow, because it stores the tuple. The connection's entry already contains
 * the tuple, so this table stores only a 4-byte cell that points to the entry. A keyed hash of the tuple selects two buckets,
 * a and b, and a new flow takes the first empty cell in the order a0, b0, a1, b1, ... The table is at most half full, so in
 * practice there is always an empty cell.
 *
 * The daemon reads and writes the same cells (proxy/dataplane/datapath/flows.go). An upgrade reuses the map if its type is
 * unchanged. If you change the hash or the meaning of a cell, rename the field `cell` to force a rebuild. */
#ifndef FLOWS_H
#define FLOWS_H

#include "table.h"

#define BUCKET_CELLS 16  /* one cache line */
#define FLOW_KEY_WORDS 9 /* one for each 32 bits of a tuple */
#define FLOW_END_BITS 2  /* a flow is slot << FLOW_END_BITS | end + 1 */
#define FLOW_BITS 24     /* a cell holds a flow and, above it, a tag taken from the tuple's hash */
#define NO_FLOW 0        /* also an empty cell */
_Static_assert(sizeof(struct tuple) == 4 * FLOW_KEY_WORDS, "the hash covers a tuple");

/* Constants that the daemon sets when it loads the program. */
const volatile __u32 flow_buckets = 1;
const volatile __u64 flow_key[FLOW_KEY_WORDS]; /* secret, so that no client can fill a bucket */

struct flow_bucket {
	__u32 cell[BUCKET_CELLS];
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct flow_bucket);
} flows SEC(".maps");

static __always_inline __u32 flow_of(__u32 slot, __u32 end) { return slot << FLOW_END_BITS | (end + 1); }
static __always_inline __u32 flow_slot(__u32 flow) { return flow >> FLOW_END_BITS; }
static __always_inline __u32 flow_end(__u32 flow) { return flow % (1 << FLOW_END_BITS) - 1; }

/* hash_tuple is a multilinear hash, followed by the last step of MurmurHash3. */
static __always_inline __u64 hash_tuple(const struct tuple *tuple)
{
	__u64 sum = flow_key[8] * (tuple->sport | (__u32)tuple->dport << 16);

#pragma unroll
	for (int i = 0; i < 4; i++)
		sum += flow_key[i] * tuple->src.word[i] + flow_key[4 + i] * tuple->dst.word[i];
	sum = (sum ^ sum >> 33) * 0xff51afd7ed558ccd;
	sum = (sum ^ sum >> 33) * 0xc4ceb9fe1a85ec53;
	return sum ^ sum >> 33;
}

static __always_inline struct flow_bucket *bucket_at(__u32 half_of_hash)
{
	__u32 index = (__u64)half_of_hash * flow_buckets >> 32;

	return bpf_map_lookup_elem(&flows, &index);
}

static __always_inline __u32 cell_of(__u32 flow, __u64 hash)
{
	return flow == NO_FLOW ? NO_FLOW : (__u32)hash << FLOW_BITS | flow;
}

/* comes_from reports whether the given end of a connection sends packets with this tuple. */
static __always_inline bool comes_from(const struct tuple *tuple, const struct entry *e, __u64 end)
{
	asm volatile("" : "+r"(end)); /* the compiler must not remove the check, which the verifier needs */
	return end < ENDS && is_reply(tuple, &e->end[end].to);
}

/* flow_in returns the flow that is stored in a cell, or NO_FLOW if that flow does not match the tuple. */
static __always_inline __u32 flow_in(__u32 cell, const struct tuple *tuple, __u64 hash)
{
	__u32 flow = cell % (1 << FLOW_BITS), slot = flow_slot(flow);

	if (cell >> FLOW_BITS != (__u8)hash || flow == NO_FLOW)
		return NO_FLOW;
	const struct entry *e = bpf_map_lookup_elem(&entries, &slot);

	return e && comes_from(tuple, e, flow_end(flow)) ? flow : NO_FLOW;
}

/* find_flow returns the flow of packets with a tuple, or NO_FLOW. It does not lock the entry. */
__noinline int find_flow(const struct tuple *tuple)
{
	if (!tuple)
		return NO_FLOW;
	__u64 hash = hash_tuple(tuple);
	const struct flow_bucket *a = bucket_at(hash >> 32), *b = bucket_at(hash);
	__u32 flow;

	if (!a || !b)
		return NO_FLOW;
	for (int i = 0; i < BUCKET_CELLS; i++) {
		if ((flow = flow_in(a->cell[i], tuple, hash)))
			return flow;
		if ((flow = flow_in(b->cell[i], tuple, hash)))
			return flow;
	}
	return NO_FLOW;
}

static __always_inline bool swap_cell(__u32 *cell, __u32 from, __u32 to)
{
	return *cell == from && __sync_val_compare_and_swap(cell, from, to) == from;
}

/* swap_flow replaces a flow in the buckets of a tuple. Either flow may be NO_FLOW. It returns 0 if `from` is not there. */
__noinline int swap_flow(const struct tuple *tuple, __u32 from, __u32 to)
{
	if (!tuple)
		return 0;
	__u64 hash = hash_tuple(tuple);
	struct flow_bucket *a = bucket_at(hash >> 32), *b = bucket_at(hash);

	if (!a || !b)
		return 0;
	from = cell_of(from, hash);
	to = cell_of(to, hash);
	for (int i = 0; i < BUCKET_CELLS; i++)
		if (swap_cell(&a->cell[i], from, to) || swap_cell(&b->cell[i], from, to))
			return 1;
	return 0;
}

/* put_flow maps a tuple to a flow. It replaces the flow of an earlier connection with the same tuple. */
static __always_inline void put_flow(const struct tuple *tuple, __u32 flow)
{
	if (!swap_flow(tuple, find_flow(tuple), flow))
		swap_flow(tuple, NO_FLOW, flow); /* the previous connection's slot has just been reused */
}

#endif
