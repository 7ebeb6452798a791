/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Tracks which bytes have been forwarded to the client. The gate needs this to fill any gaps that it left.
 *
 * If another server may resume a response, these bytes are also digested. The digest shows whether that server repeats the same
 * bytes (docs/design/comparison.md). It is a keyed sum (tc/digest.h), so it does not depend on how the stream is segmented, and the
 * difference of two values is the digest of the bytes between them. */
#ifndef CORE_DELIVERED_H
#define CORE_DELIVERED_H

#include "stream.h"

/* keeps_digest reports whether the bytes that pass are digested. */
INLINE bool keeps_digest(const struct conn *c, const struct step *s)
{
	return s->policy.resumes && is_tapped(c, s) && knows_numbers(c);
}

/* can_fill_hole reports whether the store has bytes of the primary that were overtaken by later bytes. A gate leaves such a hole
 * if it opens while a segment of the backup is missing. The primary would fill the hole only after its timeout has backed off. */
INLINE bool can_fill_hole(const struct conn *c)
{
	const struct stream *delivered = &c->delivered.stream;

	return has_gap(delivered) && seq_within(delivered->contiguous_end + 1, c->proof.kept[leg_index(c->primary)],
	                                        stream_at(c, c->primary)->contiguous_end);
}

/* is_gate_done reports whether the gate is open and has left no hole to fill. */
INLINE bool is_gate_done(const struct conn *c) { return c->gate.status == GATE_OPEN && !can_fill_hole(c); }

/* tracks_delivered reports whether delivered.stream is kept up to date. Otherwise the primary's segments pass as they arrive. */
INLINE bool tracks_delivered(const struct conn *c, const struct step *s)
{
	bool gate_may_hold = (has_shadow(c) && c->proof.state != PROOF_DIVERGED) || !is_gate_done(c);

	return keeps_digest(c, s) || (gate_may_hold && knows_numbers(c));
}

/* restart_delivered records that the client has exactly the bytes before a given sequence number, and that the digest has the
 * value `sum` there. */
INLINE void restart_delivered(struct conn *c, __u32 at, __u64 sum)
{
	struct delivered *delivered = &c->delivered;

	restart_stream(&delivered->stream, at);
	delivered->sum = sum;
	delivered->ahead_sum = delivered->unsummed = delivered->surplus = delivered->is_void = 0;
}

/* digest_end returns the number up to which delivered.sum covers the client's stream. */
INLINE __u32 digest_end(const struct conn *c) { return c->delivered.stream.contiguous_end - c->delivered.unsummed; }

/* update_digest runs after the stream has grown beyond prev_contiguous_end. When the last gap closes, it brings the running
 * digest up to date. Each byte must have been digested exactly once by then; otherwise the open responses cannot be resumed. */
INLINE void update_digest(struct conn *c, struct step *s, __u32 prev_contiguous_end)
{
	struct delivered *delivered = &c->delivered;

	delivered->unsummed += delivered->stream.contiguous_end - prev_contiguous_end;
	if (has_gap(&delivered->stream))
		return;
	if (delivered->surplus && keeps_digest(c, s))
		s->effects.tap.has_changed = delivered->is_void = 1;
	delivered->sum += delivered->ahead_sum + delivered->surplus; /* without the surplus, missed bytes would match zeros */
	delivered->ahead_sum = delivered->unsummed = delivered->surplus = 0;
}

/* record_delivered records that the step's payload is being forwarded. If a digest is kept, the caller of decide() digests
 * the new bytes, and end_step() adds that sum.
 *
 * Bytes are never held back because there are too many gaps. The stream forgets a range instead, and the client's acknowledgement
 * restores it later. The digest stays correct unless a forgotten byte is forwarded again before that. */
FUNCTION record_delivered(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct delivered *delivered = &c->delivered;
	__u32 contiguous_end = delivered->stream.contiguous_end, end = s->in.seq + s->in.len;

	if (!tracks_delivered(c, s))
		return 0;
	if (keeps_digest(c, s)) {
		s->digest.fresh = range_of(seq_max(s->in.seq, contiguous_end), end);
		s->digest.known = delivered->stream;
	}
	delivered->surplus += extend_stream(&delivered->stream, s->in.seq, end);
	update_digest(c, s, contiguous_end);
	return 0;
}

/* add_digest adds the sum of the bytes that record_delivered() selected. */
INLINE void add_digest(struct conn *c, const struct digest *digest)
{
	if (has_gap(&c->delivered.stream))
		c->delivered.ahead_sum += digest->sum;
	else
		c->delivered.sum += digest->sum;
}

/* record_acked_as_delivered adds the bytes that the client has acknowledged to the stream. They can be missing from the stream if
 * it forgot them or if they went through another gateway. */
FUNCTION record_acked_as_delivered(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct delivered *delivered = &c->delivered;
	__u32 contiguous_end = delivered->stream.contiguous_end, acked = data_acked(c);

	if (!seq_after(acked, contiguous_end) || !tracks_delivered(c, s))
		return 0;
	__u32 digested = count_seen(&delivered->stream) + delivered->surplus;

	extend_stream(&delivered->stream, contiguous_end, acked);
	delivered->surplus = digested - count_seen(&delivered->stream);
	update_digest(c, s, contiguous_end);
	return 0;
}

/* renew_digest revalidates a void digest when the client begins a request and has all earlier responses. A resume needs only the
 * difference from the value at the start of its response. */
INLINE void renew_digest(struct conn *c, const struct step *s)
{
	if (s->found.is_turn && has_all_responses(c, s))
		c->delivered.is_void = 0;
}

#endif
