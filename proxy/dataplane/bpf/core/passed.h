/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Tracks which bytes have passed to the client. The gate needs that to fill the gaps that it has left.
 *
 * If another server may resume a response, these bytes are also digested. The digest shows whether that server repeats the same
 * bytes (docs/design/resume.md). It is a keyed sum (tc/digest.h), so it does not depend on how the stream is cut into segments, and
 * the difference of two values is the digest of the bytes between them. */
#ifndef CORE_PASSED_H
#define CORE_PASSED_H

#include "stream.h"

/* keeps_digest reports whether the bytes that pass are digested. */
INLINE bool keeps_digest(const struct conn *c, const struct step *s)
{
	return s->policy.resumes && is_tapped(c, s) && knows_numbers(c);
}

/* can_fill_hole reports whether the store has bytes of the primary that later bytes have overtaken. A gate leaves such a hole if
 * it opens while a segment of the backup is missing. The primary would fill the hole only after its timeout has backed off. */
INLINE bool can_fill_hole(const struct conn *c)
{
	const struct stream *passed = &c->passed.stream;

	return has_gap(passed) &&
	       seq_within(passed->cursor + 1, c->proof.kept[leg_index(c->primary)], stream_at(c, c->primary)->cursor);
}

/* is_gate_done reports whether the gate is open, and has left no hole to fill. */
INLINE bool is_gate_done(const struct conn *c) { return c->gate.status == GATE_OPEN && !can_fill_hole(c); }

/* tracks_passed reports whether passed.stream is kept up to date. Otherwise the primary's segments pass as they arrive. */
INLINE bool tracks_passed(const struct conn *c, const struct step *s)
{
	bool gate_may_hold = (has_twin(c) && c->proof.state != PROOF_DIVERGED) || !is_gate_done(c);

	return keeps_digest(c, s) || (gate_may_hold && knows_numbers(c));
}

/* restart_passed records that the client has exactly the bytes before a number, and that the digest has the value `sum` there. */
INLINE void restart_passed(struct conn *c, __u32 at, __u64 sum)
{
	struct passed *passed = &c->passed;

	restart_stream(&passed->stream, at);
	passed->sum = sum;
	passed->ahead_sum = passed->unsummed = passed->surplus = passed->is_void = 0;
}

/* digest_end returns the number up to which passed.sum covers the client's stream. */
INLINE __u32 digest_end(const struct conn *c) { return c->passed.stream.cursor - c->passed.unsummed; }

/* settle_digest runs after the stream has grown from a former cursor. When the last gap closes, it brings the running digest up to
 * date. Each byte must have been digested exactly once by then; otherwise the open responses cannot be resumed. */
INLINE void settle_digest(struct conn *c, struct step *s, __u32 former_cursor)
{
	struct passed *passed = &c->passed;

	passed->unsummed += passed->stream.cursor - former_cursor;
	if (has_gap(&passed->stream))
		return;
	if (passed->surplus && keeps_digest(c, s))
		s->effects.tap.has_changed = passed->is_void = 1;
	passed->sum += passed->ahead_sum + passed->surplus; /* without the surplus, missed bytes would match zeros */
	passed->ahead_sum = passed->unsummed = passed->surplus = 0;
}

/* note_passed records that the step's payload passes. If a digest is kept, the caller of decide() digests the new
 * bytes, and end_step() adds that sum.
 *
 * No number of gaps holds a byte back. The stream forgets a range instead, which the client's acknowledgement brings back. The
 * digest stays right, unless a forgotten byte passes again before that. */
FUNCTION note_passed(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct passed *passed = &c->passed;
	__u32 cursor = passed->stream.cursor, end = s->in.seq + s->in.len;

	if (!tracks_passed(c, s))
		return 0;
	if (keeps_digest(c, s)) {
		s->digest.fresh = range_of(seq_max(s->in.seq, cursor), end);
		s->digest.known = passed->stream;
	}
	passed->surplus += extend_stream(&passed->stream, s->in.seq, end);
	settle_digest(c, s, cursor);
	return 0;
}

/* add_digest adds the sum of the bytes that note_passed() has named. */
INLINE void add_digest(struct conn *c, const struct digest *digest)
{
	if (has_gap(&c->passed.stream))
		c->passed.ahead_sum += digest->sum;
	else
		c->passed.sum += digest->sum;
}

/* note_acked_as_passed adds the bytes that the client has acknowledged to the stream. The stream lacks such bytes if it has
 * forgotten them, or if they have passed another gateway. */
FUNCTION note_acked_as_passed(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct passed *passed = &c->passed;
	__u32 cursor = passed->stream.cursor, acked = data_acked(c);

	if (!seq_after(acked, cursor) || !tracks_passed(c, s))
		return 0;
	__u32 digested = count_seen(&passed->stream) + passed->surplus;

	extend_stream(&passed->stream, cursor, acked);
	passed->surplus = digested - count_seen(&passed->stream);
	settle_digest(c, s, cursor);
	return 0;
}

/* renew_digest makes a void digest valid when the client begins a request and has all earlier responses. A resume needs only
 * the difference from the value at the start of its response. */
INLINE void renew_digest(struct conn *c, const struct step *s)
{
	if (s->found.is_turn && has_all_responses(c, s))
		c->passed.is_void = 0;
}

#endif
