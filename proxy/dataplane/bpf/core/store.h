/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Decides which of the servers' bytes are kept in the store, and which are compared. The store is memory that all connections
 * share (tc/store.h). It holds each leg's bytes from `kept` on: those that have yet to be compared and those that have yet to be
 * delivered.
 *
 * The store is only a cache. A byte is not acknowledged to a server until the client has acknowledged it, so the server can
 * always retransmit what the gate is holding. */
#ifndef CORE_STORE_H
#define CORE_STORE_H

#include "gate.h"

/* first_needed returns the number from which bytes must stay in the store. */
INLINE __u32 first_needed(const struct conn *c)
{
	return is_proving(c) ? seq_min(c->proof.digested_to, released_seq(c)) : released_seq(c);
}

/* needs_bytes_of reports whether stored bytes of leg l may still be compared or delivered. */
INLINE bool needs_bytes_of(const struct conn *c, __u32 l) { return is_proving(c) || (knows_numbers(c) && is_primary(c, l)); }

/* takes_payload reports whether a server's payload enters its stream. */
INLINE bool takes_payload(const struct conn *c, const struct step *s)
{
	return is_live(leg_at(c, s->from)) && needs_bytes_of(c, s->from) && (is_proving(c) || is_gate_closed(c, s));
}

/* ---- before decide() ---- */

/* outruns_store reports whether the payload passes an open gate and would lengthen the primary's lead beyond its share of the
 * store. A crowded store keeps no such lead, so that it has room for the bytes that clients are waiting for. */
INLINE bool outruns_store(const struct conn *c, const struct step *s)
{
	bool passes = is_primary(c, s->from) && is_active(c, s) && !is_gate_closed(c, s) && !is_splicing(c);
	__u32 lead = s->policy.store_is_crowded ? 0 : s->policy.gate_window;

	return passes && seq_after(s->in.seq + s->in.len, c->proof.digested_to + lead);
}

/* next_digested_to returns where `digested_to` moves when the primary outruns the store.
 *
 * The shadow leg receives no acknowledgement beyond the client's. If the primary dies before it has repaired a loss on the
 * client's path, the shadow leg can therefore reach `digested_to` only if it lies before that loss. Unacknowledged bytes
 * therefore stay in the store while there is room. */
INLINE __u32 next_digested_to(const struct conn *c, const struct step *s)
{
	__u32 end = s->in.seq + s->in.len;

	if (s->policy.store_is_crowded)
		return end;
	return seq_max(c->proof.digested_to, seq_max(data_acked(c), end - MAX_FLIGHT / 2));
}

/* rx_plan_limit returns the number from which a server's payload is treated as lost, because the store has no room. Digested
 * bytes need no room, nor do next bytes that the other server has already sent. */
INLINE __u32 rx_plan_limit(const struct conn *c, const struct step *s)
{
	__u32 limit = first_needed(c) + s->policy.store_room;

	if (!is_proving(c))
		return limit;
	if (seems_equal(c) && !seq_after(s->in.seq, stream_at(c, s->from)->contiguous_end))
		limit = seq_max(limit, stream_at(c, s->from + 1)->contiguous_end);
	return seq_max(limit, s->rx_plan.digested_to);
}

/* plan_digests selects the bytes before `digested_to` that are not digested yet. */
INLINE void plan_digests(const struct conn *c, struct step *s)
{
	struct rx_plan *rx_plan = &s->rx_plan;

	rx_plan->fresh =
		range_of(seq_max(s->in.seq, stream_at(c, s->from)->contiguous_end), seq_min(rx_plan->end, rx_plan->digested_to));
	rx_plan->stored = range_of(c->proof.digested_to, rx_plan->digested_to);
}

/* plan_match selects the bytes to compare: those after `digested_to` that both servers will have sent without a gap. If the
 * payload lies beyond a gap of either server, its first bytes are compared instead, so that a loss does not hold back all later
 * bytes.
 *
 * Masked text within the gap may shift the shadow leg, which is impossible once later bytes have passed a closed gate
 * (can_shift). A stateless service then opens its gate. A stateful service cannot, so its later bytes wait for the gap. */
FUNCTION plan_match(const struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct rx_plan *rx_plan = &s->rx_plan;
	const struct stream *own = stream_at(c, s->from), *other = stream_at(c, s->from + 1);
	__u32 contiguous_end =
		rx_plan->placement == PLACED_IN_ORDER ? seq_max(rx_plan->end, run_end(own, rx_plan->end)) : own->contiguous_end;
	__u32 common = seq_min(contiguous_end, other->contiguous_end);
	bool awaits_gap = s->policy.stateful && s->policy.has_masks;

	if (!seq_after(s->in.seq, common))
		rx_plan->match = range_of(rx_plan->digested_to, common);
	else if (is_gate_closed(c, s) && !awaits_gap && !seq_after(rx_plan->digested_to, s->in.seq))
		rx_plan->match = range_of(s->in.seq, seq_min(rx_plan->end, run_end(other, s->in.seq)));
	return 0;
}

/* plan_rx_plan plans how a server's payload enters its stream. It does not change the connection. */
FUNCTION plan_rx_plan(const struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct rx_plan *rx_plan = &s->rx_plan;
	const struct stream *stream = stream_at(c, s->from);
	__u32 seq = s->in.seq, end = seq + s->in.len;

	rx_plan->end = end;
	rx_plan->digested_to = c->proof.digested_to;
	rx_plan->placement = placement_of(stream, seq, end);
	if (rx_plan->placement == PLACED_IN_ORDER || rx_plan->placement == PLACED_AHEAD) {
		if (outruns_store(c, s))
			rx_plan->digested_to = next_digested_to(c, s);
		rx_plan->end = seq_min(end, seq_max(rx_plan_limit(c, s), run_end(stream, seq)));
		rx_plan->placement = seq_after(rx_plan->end, seq) ? placement_of(stream, seq, rx_plan->end) : PLACED_NOWHERE;
	}
	if (rx_plan->placement == PLACED_NOWHERE || !is_proving(c))
		return 0;
	if (rx_plan->digested_to != c->proof.digested_to || seq_after(rx_plan->digested_to, seq))
		plan_digests(c, s);
	return seems_equal(c) ? plan_match(c, s) : 0;
}

/* ---- after each step ---- */

/* plan_store is the stage that frees the stored bytes that are no longer needed and selects the payload to store. */
FUNCTION plan_store(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	for (int l = 0; l < LEGS; l++)
		release_stored(c, l, needs_bytes_of(c, l) ? first_needed(c) : stored_range(c, l).to);
	if (s->found.is_taken)
		s->effects.store = range_of(seq_max(s->in.seq, stored_range(c, s->from).from), s->rx_plan.end);
	return 0;
}

#endif
