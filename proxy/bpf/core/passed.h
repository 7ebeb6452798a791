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
	passed->ahead_sum = 0;
}

/* can_track reports whether the step's payload may pass up to a number. Bytes after a second gap may not. */
INLINE bool can_track(const struct conn *c, const struct step *s, __u32 end)
{
	return !tracks_passed(c, s) || placement_of(&c->passed.stream, s->in.seq, end) != PLACED_NOWHERE;
}

/* note_passed records that the step's payload passes. If a digest is kept, the caller of decide() digests the new
 * bytes, and end_step() adds that sum. */
INLINE void note_passed(struct conn *c, struct step *s)
{
	struct stream *stream = &c->passed.stream;
	__u32 end = s->in.seq + s->in.len;

	if (keeps_digest(c, s)) {
		s->digest.placement = placement_of(stream, s->in.seq, end);
		name_unseen(stream, s->in.seq, end, s->digest.part);
	}
	if (tracks_passed(c, s))
		extend_stream(stream, s->in.seq, end);
}

/* add_digest adds the sum of the bytes that note_passed() has named. */
INLINE void add_digest(struct conn *c, const struct digest *digest)
{
	struct passed *passed = &c->passed;

	if (digest->placement == PLACED_IN_ORDER)
		passed->sum += digest->sum;
	else
		passed->ahead_sum += digest->sum;
	if (has_gap(&passed->stream))
		return;
	passed->sum += passed->ahead_sum;
	passed->ahead_sum = 0;
}

/* skip_missed_bytes goes on after the client's acknowledgement, if that covers bytes which have passed another gateway. The current
 * response cannot be resumed then. */
INLINE void skip_missed_bytes(struct conn *c, const struct step *s)
{
	__u32 acked = data_acked(c);

	if (tracks_passed(c, s) && seq_after(acked, c->passed.stream.cursor))
		restart_passed(c, acked, 0);
}

#endif
