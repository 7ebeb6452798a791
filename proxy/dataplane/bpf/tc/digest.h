/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Computes the digest (a keyed checksum) of bytes in a packet or in the store. A digest stands for bytes that are no longer
 * available (core/proof.h, core/delivered.h). proxy/types/conn/digest.go describes the formula and implements it for the
 * daemon. */
#ifndef DIGEST_H
#define DIGEST_H

#include "store.h"

#define BLOCK (4 * KEY_WORDS) /* bytes that share a factor */
#define PIECE PAGE            /* bytes that are copied at a time */

#define IN_PACKET LEGS /* in place of a leg whose stored bytes are digested */

struct block {
	__u32 word[KEY_WORDS];
};

struct piece {
	struct block block[PIECE / BLOCK + 1]; /* the last one is only for the verifier */
	__u64 sum;
	__u32 offset, seq, left; /* the next byte's place in the packet or the store, and its number; bytes that remain */
	__u32 slot, source;      /* where the bytes are: IN_PACKET, or in the store for a leg of this slot */
	__u32 last;              /* index of the last block that load_piece() has filled */
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct piece);
} pieces SEC(".maps");

/* load_piece copies the next payload bytes into piece->block, aligned by their sequence numbers and padded with zeros. It
 * returns the number of bytes copied. */
__noinline int load_piece(struct __sk_buff *skb, struct piece *piece)
{
	if (!piece || !piece->left)
		return 0;
	__u32 skip = piece->seq % BLOCK, len = at_most(piece->left, PIECE - skip);

	if (piece->source != IN_PACKET)
		len = within_page(piece->offset, len);
	__u32 last = masked(skip + len - 1, PIECE) / BLOCK;
	__u8 *to = (__u8 *)piece->block + skip;

	piece->last = last;
	if (skip)
		__builtin_memset(__builtin_assume_aligned(&piece->block[0], 8), 0, BLOCK);
	if ((skip + len) % BLOCK)
		__builtin_memset(__builtin_assume_aligned(&piece->block[last], 8), 0, BLOCK);
	if (piece->source == IN_PACKET && bpf_skb_load_bytes(skb, piece->offset, to, page_length(len)))
		return 0;
	if (piece->source != IN_PACKET && read_stored(key_of(piece->slot, piece->source, piece->offset), piece->offset, len, to))
		return 0;
	piece->offset += len;
	piece->seq += len;
	piece->left -= len;
	return len;
}

static __always_inline __u64 digest_block(const struct block *b, const struct key *key, __u32 seq)
{
	__u64 sum = 0, factor = (seq / BLOCK + key->seed) * 0x9e3779b97f4a7c15;

#pragma unroll
	for (int i = 0; i < KEY_WORDS; i++) {
		sum += b->word[i] * key->word[i];
		asm volatile("" : "+r"(sum) : : "memory"); /* otherwise the compiler loads all words first and spills them */
	}
	factor = (factor ^ factor >> 32) * 0xd6e8feb86659fd93;
	return sum * ((factor ^ factor >> 32) | 1);
}

/* digest_piece adds the digest of the loaded blocks to piece->sum. seq is a sequence number within the first block. */
__noinline int digest_piece(struct piece *piece, const struct key *key, __u32 seq)
{
	if (!piece || !key)
		return 0;
#pragma nounroll
	for (__u64 i = 0; i < PIECE / BLOCK; i++) { /* the verifier of Linux 6.1 needs a constant limit */
		piece->sum += digest_block(&piece->block[i], key, seq + i * BLOCK);
		if (i >= piece->last)
			break;
	}
	return 0;
}

/* add_piece adds the words of the loaded blocks, for the Internet checksum. */
__noinline int add_piece(struct piece *piece)
{
	if (!piece)
		return 0;
#pragma nounroll
	for (__u64 i = 0; i < PIECE / BLOCK; i++) {
		piece->sum += (__u32)bpf_csum_diff(0, 0, piece->block[i].word, BLOCK, 0);
		if (i >= piece->last)
			break;
	}
	return 0;
}

struct summing {
	struct __sk_buff *skb;
	struct piece *piece;
	const struct key *key;
};

static long next_digest(__u32 i, struct summing *summing)
{
	__u32 seq = summing->piece->seq;

	if (!load_piece(summing->skb, summing->piece))
		return 1;
	digest_piece(summing->piece, summing->key, seq);
	return !summing->piece->left;
}

static long next_checksum(__u32 i, struct summing *summing)
{
	if (!load_piece(summing->skb, summing->piece))
		return 1;
	add_piece(summing->piece);
	return !summing->piece->left;
}

static __always_inline struct piece *begin_pieces(__u32 offset, __u32 seq, __u32 len)
{
	__u32 zero = 0;
	struct piece *piece = bpf_map_lookup_elem(&pieces, &zero);

	if (!piece)
		return 0;
	piece->sum = 0;
	piece->offset = offset;
	piece->seq = seq;
	piece->left = len;
	piece->source = IN_PACKET;
	return piece;
}

/* digest_range adds the digest of w->walk to w->sum. source is IN_PACKET, or the leg whose stored bytes are meant. */
__noinline int digest_range(struct __sk_buff *skb, struct workspace *w, const struct entry *e, const struct key *key,
                            __u32 source)
{
	if (!w || !e || !key || is_empty(w->walk))
		return 0;
	__u32 seq = w->walk.from, len = length_of(w->walk);
	__u32 offset = source == IN_PACKET ? packet_offset(w, seq) : position_of(e, source, seq);
	struct summing summing = {skb, begin_pieces(offset, seq, len), key};
	struct piece *piece = summing.piece;

	if (!piece)
		return 0;
	piece->slot = w->slot;
	piece->source = source;
	bpf_loop(2 * (len / PIECE + 2), next_digest, &summing, 0);
	w->sum += piece->left ? bpf_get_prandom_u32() : piece->sum; /* missing bytes must not compare as equal */
	return 0;
}

/* walk_range sets w->walk to seen_range(). It is a separate function so that the verifier checks it only once. */
__noinline int walk_range(struct workspace *w, const struct stream *stream, const struct range *within, __u32 i)
{
	if (w && stream && within && i <= GAPS)
		w->walk = seen_range(stream, *within, i);
	return 0;
}

/* digest_seen returns the digest of the bytes that a stream has within a range. */
static __always_inline __u64 digest_seen(struct __sk_buff *skb, struct workspace *w, const struct entry *e, const struct key *key,
                                         __u32 source, const struct stream *stream, const struct range *within)
{
	w->sum = 0;
#pragma nounroll
	for (__u32 i = 0; i <= GAPS; i++) {
		walk_range(w, stream, within, i);
		digest_range(skb, w, e, key, source);
	}
	return w->sum;
}

/* digest_fresh returns the digest of the payload in a range after a stream's contiguous end, without the bytes that the stream
 * has. */
static __always_inline __u64 digest_fresh(struct __sk_buff *skb, struct workspace *w, const struct entry *e,
                                          const struct key *key, const struct stream *stream, const struct range *fresh)
{
	w->sum = has_gap(stream) ? -digest_seen(skb, w, e, key, IN_PACKET, stream, fresh) : 0;
	w->walk = *fresh;
	digest_range(skb, w, e, key, IN_PACKET);
	return w->sum;
}

/* digest_delivered digests the bytes that decide() selected and completes the step. */
__noinline int digest_delivered(struct __sk_buff *skb, struct workspace *w, struct entry *e, const struct key *key)
{
	if (!w || !e || !key)
		return 0;
	struct digest *digest = &w->step.digest;

	digest->sum = digest_fresh(skb, w, e, key, &digest->known, &digest->fresh);
	return end_step(&e->conn, &w->step);
}

/* examine_rx_plan digests and compares the bytes that begin_step() selected and sets the results. */
__noinline int examine_rx_plan(struct __sk_buff *skb, struct workspace *w, struct entry *e, const struct key *key)
{
	if (!w || !e || !key)
		return 0;
	struct rx_plan *rx_plan = &w->step.rx_plan;

	if (!is_empty(rx_plan->fresh))
		rx_plan->balance = balance_of(w->from, digest_fresh(skb, w, e, key, stream_at(&e->conn, w->from), &rx_plan->fresh));
	for (int l = 0; l < LEGS && !is_empty(rx_plan->stored); l++)
		rx_plan->balance += balance_of(l, digest_seen(skb, w, e, key, l, stream_at(&e->conn, l), &rx_plan->stored));
	if (!is_empty(rx_plan->match))
		compare_stored(skb, w, e);
	return 0;
}

/* sum_payload returns the Internet checksum of the payload from `offset` onward, not yet complemented. */
__noinline int sum_payload(struct __sk_buff *skb, const struct packet *packet, __u32 offset)
{
	if (!packet)
		return 0;
	struct summing summing = {skb, begin_pieces(payload_offset(packet) + offset, offset, packet->payload - offset)};
	struct piece *piece = summing.piece;

	if (!piece)
		return 0;
	bpf_loop(packet->payload / PIECE + 2, next_checksum, &summing, 0);
	return checksum_fold(piece->sum);
}

/* is_offloaded reports whether a device will fill in the packet's TCP checksum (CHECKSUM_PARTIAL). No helper reports this
 * directly. But for such a packet, bpf_l4_csum_replace() ignores a change that does not concern the pseudo-header. */
static __always_inline bool is_offloaded(struct __sk_buff *skb, const struct packet *packet)
{
	__u32 at = packet->link + packet->ip_len + TCP_CHECK;
	__u16 original = packet->tcp[4], changed;

	if (bpf_l4_csum_replace(skb, at, 0, 1, 0) || bpf_skb_load_bytes(skb, at, &changed, sizeof(changed)))
		return false;
	if (changed != original)
		bpf_skb_store_bytes(skb, at, &original, sizeof(original), 0);
	return changed == original;
}

/* is_damaged reports whether the packet's TCP checksum is wrong. The receiver would drop such a packet anyway. But its
 * corrupt bytes must not enter the store or a digest, nor reach the daemon, which might send them on with a valid checksum.
 *
 * Most packets need no computation: either the network device has verified the checksum, or a device will fill it in later
 * (offload). In the second case, the field contains only the sum of the pseudo-header, which a client can imitate. */
__noinline int is_damaged(struct __sk_buff *skb, const struct packet *packet)
{
	if (!packet || skb->gso_size || bpf_csum_level(skb, BPF_CSUM_LEVEL_QUERY) >= 0)
		return 0;
	__u32 pseudo = sum_pseudo(&packet->tuple, packet->tcp_len + packet->payload);

	if ((__u16)packet->tcp[4] == fold16(pseudo) && is_offloaded(skb, packet))
		return 0;
	__u64 payload = (__u32)sum_payload(skb, packet, 0);

	return fold16(checksum_fold(payload + pseudo + sum_tcp(packet->tcp))) != 0xffff;
}

#endif
