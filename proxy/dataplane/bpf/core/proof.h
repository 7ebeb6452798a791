/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* The proof compares both servers' streams, so that a failover never gives the client a mix of different responses (P3).
 *
 * The leg whose bytes the client has received is the visible leg, and the other is the shadow leg. Normally the primary is the
 * visible leg. After a failover, the previous primary remains the visible leg until the new primary has matched everything that
 * the client has. This transition is called a splice (PHASE_SPLICING).
 *
 * The bytes of the faster server wait in the store (store.h). When the other server sends them too, the data plane compares them
 * byte by byte and advances `equal_to`.
 *
 * Behind an open gate, the primary's lead is unbounded, but the store is not. The data plane therefore advances `digested_to` and
 * keeps only a digest of the bytes before it. The shadow leg's bytes are digested up to `digested_to` too, and both digests must
 * agree there. A leg that joins in the middle of a response catches up in the same way:
 *
 *           equal_to           digested_to contiguous_end
 *   leader  ----|····· digested ·····|= stored =|
 *   other   ----|·······|
 *                contiguous_end
 *
 * If the streams differ, the daemon examines the bytes and answers with a command, the verdict. A verdict can move `equal_to`
 * past masked text (text that is allowed to differ), or to the next boundary (a place where both servers have completed a
 * response). */
#ifndef CORE_PROOF_H
#define CORE_PROOF_H

#include "delivered.h"

INLINE __u32 visible_leg(const struct conn *c) { return (c->primary ^ is_splicing(c)) & 1; }
INLINE bool is_shadow(const struct conn *c, __u32 l) { return (l & 1) != visible_leg(c); }
/* balance_of returns what a digest of leg l's bytes adds to proof.balance. */
INLINE __u64 balance_of(__u32 l, __u64 sum) { return l & 1 ? -sum : sum; }

/* common_contiguous_end returns the number up to which both servers have sent their bytes without a gap. */
INLINE __u32 common_contiguous_end(const struct conn *c)
{
	return seq_min(c->proof.stream[LEG0].contiguous_end, c->proof.stream[LEG1].contiguous_end);
}

/* seems_equal reports whether no difference between the servers' streams is known or suspected. */
INLINE bool seems_equal(const struct conn *c) { return c->proof.state == PROOF_EQUAL; }
INLINE bool has_difference(const struct conn *c) { return c->proof.state >= PROOF_DIFFERS; }

/* is_known_to_differ reports whether the responses really differ, as opposed to being treated as different because they could not
 * be compared. */
INLINE bool is_known_to_differ(const struct conn *c) { return has_difference(c) && !c->proof.uncompared; }

/* is_proving reports whether the data plane is comparing the streams of two servers. */
INLINE bool is_proving(const struct conn *c) { return has_shadow(c) && knows_numbers(c) && c->proof.state != PROOF_DIVERGED; }

/* has_just_resumed reports whether the newest leg joined in the middle of an exchange and has no proven bytes yet. */
INLINE bool has_just_resumed(const struct conn *c) { return c->proof.is_resumed && c->proof.equal_to == c->join.first_response; }

/* owes_proof reports whether the client has, or may have, bytes that the shadow leg has not sent identically. Only an open gate
 * lets such bytes pass. */
INLINE bool owes_proof(const struct conn *c)
{
	return has_gate_opened(c) && (!is_proving(c) || seq_after(data_delivered(c), c->proof.equal_to));
}

/* is_protected reports whether the shadow leg could continue the client's stream now: it has matched every byte that the client
 * may have and can retransmit those that are unacknowledged. Failovers, the records for other gateways and the status all rely on
 * this function. */
INLINE bool is_protected(const struct conn *c) { return !owes_proof(c) && !c->proof.has_failover_barrier; }

/* runs_free reports whether leg l is a backup that has diverged permanently. In a stateless service it is dropped at once
 * (drop_diverged). A stateful backup still gets all requests, but its responses are discarded. The data plane acknowledges them
 * itself, because the client's ACKs refer to the primary's stream. */
INLINE bool runs_free(const struct conn *c, __u32 l)
{
	bool is_useless = c->proof.state == PROOF_DIVERGED && has_gate_opened(c);

	return is_useless && !is_primary(c, l);
}

/* proof_limit returns the highest acknowledgement number that leg l may receive. A server discards acknowledged bytes, so the
 * limit stays below any byte that it may have to retransmit for the comparison. */
INLINE __u32 proof_limit(const struct conn *c, __u32 l)
{
	const struct leg *leg = leg_at(c, l);
	__u32 contiguous_end = stream_at(c, l)->contiguous_end;

	if (!is_proving(c))
		return leg->snd_nxt;
	if (is_shadow(c, l) && c->proof.state == PROOF_DISPUTED)
		return c->proof.equal_to;
	return has_closed(leg) && contiguous_end == leg->fin - 1 ? leg->fin : contiguous_end;
}

/* ---- comparing ---- */

INLINE void record_dispute(struct conn *c, struct step *s)
{
	c->proof.state = PROOF_DISPUTED;
	s->found.disputed = 1;
}

/* compare_digests advances `equal_to` to `digested_to` if both streams have reached it, and their digests agree. */
INLINE void compare_digests(struct conn *c, struct step *s)
{
	struct proof *proof = &c->proof;

	if (!seems_equal(c) || proof->equal_to == proof->digested_to || seq_after(proof->digested_to, common_contiguous_end(c)))
		return;
	if (proof->balance) {
		record_dispute(c, s);
		return;
	}
	proof->equal_to = proof->digested_to;
	s->found.proved = 1;
}

/* record_match records what the caller of begin_step() found about the bytes in rx_plan.match. A difference beyond a gap means
 * nothing yet, because masked text within the gap may shift the shadow leg. */
INLINE void record_match(struct conn *c, struct step *s)
{
	const struct rx_plan *rx_plan = &s->rx_plan;

	if (!seems_equal(c) || is_empty(rx_plan->match))
		return;
	if (rx_plan->match.from != c->proof.equal_to) {
		s->found.matches_ahead = rx_plan->is_equal;
	} else if (rx_plan->is_equal) {
		c->proof.equal_to = c->proof.digested_to = rx_plan->match.to;
		s->found.proved = 1;
	} else {
		record_dispute(c, s);
	}
}

/* take_payload adds a server's payload to its stream as planned and advances the proof. */
FUNCTION take_payload(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	const struct rx_plan *rx_plan = &s->rx_plan;
	struct stream *stream = &c->proof.stream[leg_index(s->from)];

	if (rx_plan->placement == UNTRACKED || rx_plan->placement == PLACED_NOWHERE)
		return 0;
	if (rx_plan->placement == PLACED_IN_ORDER && seq_after(c->sent.end, stream->contiguous_end))
		c->proof.progress_at = s->now;
	s->found.is_taken = seq_after(rx_plan->end, run_end(stream, s->in.seq));
	extend_stream(stream, s->in.seq, rx_plan->end);
	if (!is_proving(c))
		return 0;
	c->proof.digested_to = rx_plan->digested_to;
	c->proof.balance += rx_plan->balance;
	compare_digests(c, s);
	record_match(c, s);
	return 0;
}

/* restart_streams restarts both streams at sequence number `at`. The bytes before it are not compared. */
INLINE void restart_streams(struct conn *c, const struct step *s, __u32 at)
{
	struct proof *proof = &c->proof;

	for (int l = 0; l < LEGS; l++) {
		restart_stream(&proof->stream[l], at);
		proof->kept[l] = at;
	}
	proof->balance = 0;
	proof->equal_to = proof->digested_to = proof->sample = at;
	proof->equal_at = proof->sample_at = proof->progress_at = s->now;
	proof->epoch++;
}

/* begin_proof starts the comparison and the digest of the client's stream at sequence number `at`. */
INLINE void begin_proof(struct conn *c, const struct step *s, __u32 at)
{
	restart_streams(c, s, at);
	restart_delivered(c, at, 0);
}

/* renew_proof restarts the comparison for the leg that COMMAND_SWITCH_ON adds. The client has all bytes before the command's
 * response_end, and the command has their digest. If more bytes have passed since, only their digest remains. */
INLINE void renew_proof(struct conn *c, const struct step *s)
{
	struct proof *proof = &c->proof;
	const struct delivered *delivered = &c->delivered;
	__u32 at = s->command.response_end;
	__u64 sum = s->command.digest;
	struct range held =
		range_of(proof->kept[leg_index(c->primary)], stream_at(c, c->primary)->contiguous_end); /* see window_limit() */

	if (at == c->sent.end)
		restart_delivered(c, at, sum);
	restart_streams(c, s, at);
	proof->stream[leg_index(c->primary)] = delivered->stream;
	proof->digested_to = proof->kept[leg_index(c->primary)] = stream_end(&delivered->stream);
	if (!s->command.replaces && held.from == delivered->stream.contiguous_end)
		extend_stream(&proof->stream[leg_index(c->primary)], held.from, held.to);
	proof->balance = balance_of(c->primary, delivered->sum + delivered->ahead_sum - sum);
	proof->state = PROOF_EQUAL;
	proof->has_failover_barrier = proof->is_doubted = proof->uncompared = proof->is_abandoned = 0;
	proof->is_resumed = s->command.resumes;
}

/* ---- the daemon's verdicts ---- */

/* diverge abandons the proof for the rest of the connection. */
INLINE void diverge(struct conn *c)
{
	c->proof.state = PROOF_DIVERGED;
	c->proof.uncompared = 0;
}

/* give_up ends a comparison that the gateway cannot complete. To be safe, the responses are then treated as different. */
INLINE void give_up(struct conn *c, const struct step *s, __u8 state)
{
	if (!has_difference(c))
		c->proof.uncompared = seems_equal(c) || s->policy.has_masks;
	c->proof.state = state;
}

/* shift_leg renumbers a leg's stream, so that both streams line up again after masked text or responses of different lengths. */
INLINE void shift_leg(struct conn *c, __u32 l, __u32 by)
{
	renumber_leg(c, l, by);
	shift_stream(&c->proof.stream[leg_index(l)], by);
	c->proof.kept[leg_index(l)] += by;
	c->proof.shift[leg_index(l)] += by;
	c->proof.epoch++;
}

/* is_current reports whether the daemon's verdict still applies: neither the epoch nor the visible leg has changed since the
 * daemon saw them. */
INLINE bool is_current(const struct conn *c, const struct command *verdict)
{
	return is_proving(c) && verdict->epoch == c->proof.epoch && verdict->leg == visible_leg(c);
}

/* can_shift reports whether the shadow leg's stream can be renumbered, so that its byte shadow_at gets the number `at`. The later
 * bytes of both streams must be in the store, because a digest depends on the numbers. Also, a closed gate must not have
 * forwarded any of them, because they were compared under the previous numbers. */
INLINE bool can_shift(const struct conn *c, __u32 at, __u32 shadow_at)
{
	bool are_stored = !seq_after(c->proof.digested_to, at) && !seq_after(c->proof.kept[leg_index(!visible_leg(c))], shadow_at);

	return are_stored && (c->gate.status == GATE_OPEN || !seq_after(data_delivered(c), at));
}

/* raise_failover_barrier records that the shadow leg cannot retransmit the bytes before `to` in the visible leg's place. That
 * blocks a failover until the client has acknowledged them. */
INLINE void raise_failover_barrier(struct conn *c, __u32 to)
{
	if (!seq_after(to, c->client.acked))
		return;
	c->proof.failover_barrier = c->proof.has_failover_barrier ? seq_max(c->proof.failover_barrier, to) : to;
	c->proof.has_failover_barrier = 1;
}

/* apply_same carries out COMMAND_SAME: the daemon has found that the streams match again at verdict.at. If the two positions
 * differ, the shadow leg's whole stream is renumbered. That gives its earlier bytes wrong numbers, which is harmless: they lie
 * before the failover barrier, so the client never gets them. */
FUNCTION apply_same(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	const struct command *verdict = &s->command;
	__u32 visible = visible_leg(c), shadow = !visible;
	__u32 at = verdict->at[leg_index(visible)], shadow_at = verdict->at[leg_index(shadow)];
	bool is_news = has_difference(c) || seq_after(at, c->proof.equal_to);
	bool leaves_digested = seq_after(c->proof.digested_to, at);

	if (!is_current(c, verdict) || !is_news)
		return 0;
	if (!is_active(c, s) || has_reset(primary_leg(c)))
		return 0; /* the shadow leg may become the primary, and the client would then need its masked text */
	if (leaves_digested && verdict->from != c->proof.equal_to)
		return 0; /* the verdict does not include the balance of the remaining bytes */
	if (at != shadow_at) {
		if (!can_shift(c, at, shadow_at))
			return 0;
		shift_leg(c, shadow, at - shadow_at);
	}
	bool skips_difference = has_difference(c) || seq_after(verdict->failover_barrier, c->proof.equal_to);

	if (skips_difference)
		raise_failover_barrier(c, verdict->failover_barrier);
	if (at != shadow_at)
		raise_failover_barrier(
			c, leg_at(c, shadow)->acked); /* the shift may have moved what the shadow leg cannot retransmit any more */
	c->proof.balance = leaves_digested ? c->proof.balance - verdict->balance : 0;
	c->proof.digested_to = seq_max(c->proof.digested_to, at);
	c->proof.equal_to = at;
	c->proof.state = PROOF_EQUAL;
	s->found.realigned = skips_difference || at != shadow_at;
	s->found.proved = 1;
	compare_digests(c, s);
	return 0;
}

/* apply_differs carries out COMMAND_DIFFERS. */
INLINE void apply_differs(struct conn *c, const struct step *s)
{
	const struct command *verdict = &s->command;

	if (!is_current(c, verdict) || verdict->at[leg_index(verdict->leg)] != c->proof.equal_to)
		return;
	c->proof.state = PROOF_DIFFERS;
	c->proof.uncompared = verdict->uncompared;
}

/* apply_diverged carries out COMMAND_DIVERGED. */
INLINE void apply_diverged(struct conn *c, const struct step *s)
{
	diverge(c);
	c->proof.uncompared = s->command.uncompared;
}

/* abandon_proof ends the comparison without blaming either server. */
INLINE void abandon_proof(struct conn *c, const struct step *s)
{
	give_up(c, s, PROOF_DIVERGED);
	c->proof.is_abandoned = 1;
}

/* record_pause records whether the client's segment ends a long pause within the current response. */
INLINE void record_pause(struct conn *c, const struct step *s)
{
	bool resumes = s->found.ends_pause || s->found.acknowledges;

	if (s->found.is_turn)
		c->proof.was_paused = 0;
	else if (resumes && s->now - primary_leg(c)->data_at >= LONG_PAUSE)
		c->proof.was_paused = 1;
}

/* awaits_ack reports whether the shadow leg has sent bytes that are still unacknowledged, and will therefore retransmit. */
INLINE bool awaits_ack(const struct conn *c)
{
	const struct leg *shadow = leg_at(c, !visible_leg(c));

	return seq_after(shadow->snd_nxt, shadow->acked);
}

/* ---- the bytes in the store ---- */

/* stored_range returns the range of numbers in which the store has all bytes of leg l's stream. */
INLINE struct range stored_range(const struct conn *c, __u32 l)
{
	return range_of(c->proof.kept[leg_index(l)], stream_end(stream_at(c, l)));
}

INLINE bool uses_store(const struct conn *c) { return !is_empty(stored_range(c, LEG0)) || !is_empty(stored_range(c, LEG1)); }

/* release_stored frees the stored bytes of leg l that precede `before`. */
INLINE void release_stored(struct conn *c, __u32 l, __u32 before)
{
	struct range stored = stored_range(c, l);

	c->proof.kept[leg_index(l)] = seq_max(stored.from, seq_min(before, stored.to));
}

/* drop_stored runs if the store has lost the connection's bytes. The servers retransmit the bytes that the gate was holding. If
 * the client has some of the lost bytes, they can no longer be compared. */
FUNCTION drop_stored(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct proof *proof = &c->proof;

	if (!uses_store(c))
		return 0;
	if (is_proving(c) && c->gate.status == GATE_OPEN && seq_after(data_delivered(c), proof->digested_to)) {
		give_up(c, s, PROOF_DIFFERS);
		proof->digested_to = seq_max(stream_end(&proof->stream[LEG0]), stream_end(&proof->stream[LEG1]));
		proof->balance++; /* the lost bytes are in no digest, so the digests must never agree */
	}
	for (int l = 0; l < LEGS; l++) {
		truncate_stream(&proof->stream[l], proof->digested_to);
		proof->kept[l] = stream_end(&proof->stream[l]);
	}
	proof->epoch++;
	return 0;
}

/* ---- changing the primary ---- */

/* is_client_position_known reports whether the client can have only what this gateway has sent it. While a gateway is frozen or
 * cut off, another gateway may take over, pass the primary's bytes, and fail in turn. A recent client segment must therefore
 * confirm the client's position: the data plane accepts no segment that acknowledges more than it has sent. For a stateful
 * service the lease rules this out, and just after a takeover the record is trusted. */
INLINE bool is_client_position_known(const struct conn *c, const struct step *s)
{
	if (!s->policy.has_peers || s->policy.stateful || is_client_seq_unknown(c))
		return true;
	return !c->client.keep_alives && s->now - c->client.checked_at <= LONG_ROUND_TRIP;
}

/* begin_splice records that primary and backup have just swapped roles. The previous primary stays the visible leg until the new
 * primary has matched the client's bytes. A second swap before that restores the original roles and ends the splice. */
INLINE void begin_splice(struct conn *c, const struct step *s)
{
	enter(c, is_splicing(c) ? PHASE_SERVING : PHASE_SPLICING);
	if (is_splicing(c) && is_protected(c) && is_client_position_known(c, s))
		enter(c, PHASE_SERVING);
	c->proof.progress_at = s->now;
}

/* awaits_turn reports whether a failover waits for the client's next request, which is a boundary if both responses have differed
 * but have the same length. After a request that was no boundary, equal lengths mean only that the new primary's next response has
 * filled the gap, and the client would wait for that response forever. */
INLINE bool awaits_turn(const struct conn *c, const struct step *s)
{
	bool have_same_length = c->proof.state == PROOF_DIFFERS && data_sent(primary_leg(c)) == data_delivered(c);

	return s->policy.turn_is_boundary && have_same_length && (!c->client.unanswered || s->found.is_turn);
}

/* has_lost_response reports whether the client is missing bytes that only the previous primary could retransmit. Its silence does
 * not show that, because only its acknowledgement may have been lost. */
INLINE bool has_lost_response(const struct conn *c, const struct step *s)
{
	bool repeats_ack = input_of(s) == INPUT_CLIENT_SEGMENT && !s->found.acknowledges;

	return lacks_delivered(c) && repeats_ack && is_overdue(s, backup_leg(c)->data_at);
}

/* visible_leg_has_gap reports whether the client may have bytes that follow a segment which the gateway missed. Only the visible
 * leg's retransmission lets the proof cover these bytes. */
INLINE bool visible_leg_has_gap(const struct conn *c)
{
	return seq_after(data_delivered(c), stream_at(c, visible_leg(c))->contiguous_end);
}

/* is_unprovable reports whether the new primary can never prove that it continues the client's stream. */
INLINE bool is_unprovable(const struct conn *c, const struct step *s)
{
	const struct leg *primary = primary_leg(c);
	bool ends_short = seems_equal(c) && has_closed(primary) && seq_after(data_delivered(c), data_sent(primary));
	bool lacks_verdict = !seems_equal(c) && !s->policy.daemon_runs;
	bool awaits_client = is_client_seq_unknown(c) && seems_equal(c); /* its acknowledgement may pass the failover barrier */

	if (awaits_client)
		return false;
	return !is_proving(c) || visible_leg_has_gap(c) || ends_short || lacks_verdict;
}

/* has_stalled reports whether a failover has waited too long for its proof. The timeout is normally lag_limit. It is
 * PRIMARY_OUTAGE if the new primary will continue at its next retransmission, because on a slow path
 * that can come much later than lag_limit. */
INLINE bool has_stalled(const struct conn *c, const struct step *s)
{
	bool owes_bytes = seq_after(seq_max(data_delivered(c), c->proof.digested_to), stream_at(c, c->primary)->contiguous_end);
	bool can_go_on = seems_equal(c) && !c->proof.has_failover_barrier && !lacks_delivered(c);

	if (awaits_ack(c) && owes_bytes && can_go_on)
		return s->now - c->proof.progress_at > PRIMARY_OUTAGE;
	return is_overdue(s, c->proof.progress_at);
}

/* advance_splice completes a failover once the new primary has matched all that the client has. It returns false if that is
 * impossible or has timed out; the client must then be reset. */
INLINE bool advance_splice(struct conn *c, struct step *s)
{
	if (is_protected(c) && !is_client_position_known(c, s)) {
		s->found.probe = s->found.reply = 1;
		return true;
	}
	if (is_protected(c)) {
		enter(c, PHASE_SERVING);
		s->found.unblocks = 1;
		return true;
	}
	if (awaits_turn(c, s) || s->found.acknowledges)
		c->proof.progress_at = s->now;
	if (awaits_turn(c, s) && has_lost_response(c, s))
		return false;
	if (awaits_turn(c, s) && lacks_delivered(c) && s->from == DAEMON)
		s->found.probe = s->found.reply = 1;
	return !is_unprovable(c, s) && !has_stalled(c, s);
}

/* ---- after a takeover ---- */

/* The store is not replicated, so a gateway that takes over has none of the bytes that were being compared. It cannot prove
 * the past, and must rely on the connection's record: if the gate was closed, the previous gateway has proven every byte that
 * the client has. The comparison then restarts at the client's position. There are three complications:
 *
 *   - The client may acknowledge bytes that this gateway has never seen, because they passed through the previous gateway. The
 *     comparison skips them (record_client_ack). If they may have passed unproven, the backup counts as diverged.
 *   - The client may have several gaps, and the servers would fill only these. This gateway makes the servers resend
 *     everything in order instead, which is called reneging (record_client_ack, end_reneging).
 *   - The record of a stateful connection may be missing the last verdict. The backup must then match one more byte before it
 *     may replace the primary (doubt_alignment). */

/* is_proof_idle reports whether the proof has not advanced for a second. */
INLINE bool is_proof_idle(const struct conn *c, const struct step *s) { return s->now - c->proof.progress_at > PROBE_EVERY; }

/* skip_to_client restarts the comparison at the client's acknowledgement, without comparing the bytes before it. If a failover
 * barrier is pending, the comparison restarts there instead, because the previous gateway has already accepted the masked text
 * before it. That does not apply to the barrier of doubt_alignment(), which no verdict has set. */
FUNCTION skip_to_client(struct conn *c, const struct step *s)
{
	GIVEN(c, s);
	begin_proof(c, s, c->proof.has_failover_barrier && !c->proof.is_doubted ? c->proof.failover_barrier : data_acked(c));
	return 0;
}

/* lacks_proven_bytes reports whether the client has acknowledged bytes that this gateway has not seen from both servers, but
 * that are known to be equal, because they passed the previous gateway's closed gate. */
INLINE bool lacks_proven_bytes(const struct conn *c)
{
	if (!was_taken_over(c) || !is_proving(c) || !seems_equal(c) || c->proof.is_doubted)
		return false;
	return !has_gate_opened(c) && !c->gate.is_open_elsewhere && seq_after(data_acked(c), common_contiguous_end(c));
}

/* end_reneging stops waiting for the servers to resend bytes that the client already has (see record_client_ack). A server
 * never resends bytes that the previous gateway has acknowledged to it. So after a second without progress, the comparison
 * skips these bytes. That is safe, because the previous gateway has proven them. */
FUNCTION end_reneging(struct conn *c, const struct step *s)
{
	GIVEN(c, s);
	if (lacks_proven_bytes(c) && is_proof_idle(c, s))
		skip_to_client(c, s);
	return 0;
}

/* record_client_ack updates the proof from the client's acknowledgement. On any connection, it clears a failover barrier that
 * the client has passed. The rest applies only after a takeover.
 *
 * The comparison restarts at the client's first acknowledgement, and at each later one that covers bytes which this gateway
 * has not seen. If the previous gateway's gate was closed, the skipped bytes are proven. Otherwise they can never be compared,
 * and the backup counts as diverged.
 *
 * The exception is a later acknowledgement with SACK blocks, which shows that the client has more gaps. The servers would
 * retransmit only these gaps. Each filled gap would restart the comparison and discard the held retransmissions, so each would
 * cost a timeout. The data plane therefore reneges: it does not restart the comparison, so its acknowledgements to the servers
 * stop before the SACKed bytes (proof_limit). The servers then forget the previous gateway's SACK blocks and retransmit
 * everything in order (RFC 2018, 8). */
INLINE void record_client_ack(struct conn *c, const struct step *s, bool is_first)
{
	struct proof *proof = &c->proof;
	bool reneges = !is_first && s->in.sacks && lacks_proven_bytes(c);

	if (proof->has_failover_barrier && !seq_after(proof->failover_barrier, c->client.acked))
		proof->has_failover_barrier = proof->is_doubted = 0;
	if (reneges && s->found.acknowledges)
		proof->progress_at = s->now;
	if (reneges || !was_taken_over(c) || !is_proving(c))
		return;
	if (!is_first && !seq_after(data_acked(c), stream_at(c, visible_leg(c))->contiguous_end))
		return;
	skip_to_client(c, s);
	bool had_unproven = has_gate_opened(c) && !proof->is_protected; /* as of the previous step */

	if (had_unproven || c->gate.is_open_elsewhere || !seems_equal(c))
		give_up(c, s, PROOF_DIVERGED);
}

/* doubt_alignment runs after a takeover if this gateway may have missed the last verdicts on a stateful connection. The
 * servers' bytes were equal apart from masked text, or the backup would be recorded as diverged. But the backup's numbers may
 * need a shift, and masked text may be in flight. A failover barrier one byte ahead therefore keeps the backup from replacing
 * the primary until it has matched that byte.
 *
 * If the primary is already gone, nothing can be compared. The barrier is then put so far ahead that the client never reaches
 * it. */
INLINE void doubt_alignment(struct conn *c)
{
	bool can_compare = has_two_legs(c) && !has_reset(primary_leg(c));

	c->proof.failover_barrier = c->sent.end + (can_compare ? 1 : FAR / 2);
	c->proof.has_failover_barrier = 1;
}

/* ---- after each step ---- */

/* is_far_behind reports whether `equal_to` is so far behind that comparisons of sequence numbers would soon wrap around. */
INLINE bool is_far_behind(const struct conn *c) { return seq_after(c->sent.end, c->proof.equal_to + FAR); }

/* keep_equal_to_near prevents `equal_to` from wrapping around in a long download whose shadow leg is always behind. Such a leg
 * never reaches `digested_to`, so the digests are never compared, and `equal_to` would stand still until is_far_behind() gave
 * the leg up. This function moves `equal_to` along behind the shadow leg. It does not declare the skipped bytes equal: they
 * stay in the balance, and `equal_to` stays so far before `digested_to` that no verdict can bridge the distance. */
INLINE void keep_equal_to_near(struct conn *c)
{
	if (is_proving(c) && seems_equal(c) && seq_after(common_contiguous_end(c), c->proof.equal_to + FAR / 4))
		c->proof.equal_to = common_contiguous_end(c) - FAR / 8;
}

/* record_unproven_time updates `equal_at`, from which the status shows how long the oldest unproven byte has waited. The data
 * plane has no time for each byte. It therefore remembers one position of the client's stream, the sample, and the time when
 * it was delivered. When the proof reaches the sample, that time becomes `equal_at`, and a new sample is taken. */
INLINE void record_unproven_time(struct conn *c, const struct step *s)
{
	struct proof *proof = &c->proof;
	bool has_reached_sample = s->found.proved && !seq_after(proof->sample, proof->equal_to);

	if (!proof->is_protected && !has_reached_sample)
		return;
	proof->equal_at = proof->is_protected ? s->now : proof->sample_at;
	proof->sample = data_delivered(c);
	proof->sample_at = s->now;
}

/* update_proof is the stage that updates the proof after the segment to the client has been composed. */
FUNCTION update_proof(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct proof *proof = &c->proof;

	if (proof->state == PROOF_DISPUTED && !s->policy.daemon_runs && !s->policy.stateful)
		give_up(c, s, PROOF_DIFFERS);
	keep_equal_to_near(c);
	if (is_proving(c) && is_far_behind(c))
		diverge(c);
	record_unproven_time(c, s);
	if (seems_equal(c) && !owes_proof(c))
		proof->uncompared = 0; /* the daemon has caught up */
	return 0;
}

/* publish_protection stores the result of is_protected() where the daemon reads it. It runs at the end of each step. */
INLINE void publish_protection(struct conn *c) { c->proof.is_protected = is_protected(c); }

#endif
