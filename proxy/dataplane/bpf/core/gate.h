/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* The gate: with two legs, the client receives only bytes that both servers have sent. The backup can therefore always continue
 * the client's stream, even through another gateway that has seen none of these bytes. The gate is "closed" while it enforces
 * this rule and "open" while the primary's bytes are forwarded immediately. It opens if the backup is late, responds differently
 * or is lost.
 *
 * The visible leg is the leg whose bytes the client has received. The shadow leg is the other one, whose bytes are only compared
 * with them. The shadow leg is the backup, except during a failover, when it is the new primary. The failover barrier marks the
 * end of masked text (struct proof).
 *
 * A gateway that takes over trusts the backup if its record says that the gate is closed. The standbys must therefore confirm a
 * new record before the gate opens and before masked text passes. The daemon collects the confirmations (COMMAND_CONFIRM).
 *
 * A byte is forwarded when its second copy arrives. The data plane drops the packet from the server that sends the byte first and
 * keeps the byte in the store. It forwards the other server's packet, truncated where the first server's bytes end. Bytes that
 * are unblocked without a packet, by a verdict or because the gate opens, are injected by the daemon (ORIGIN_RELEASED) or
 * forwarded when they are retransmitted.
 *
 * When a client's window closes, one server has usually sent a few bytes more than the other server. Only that server could
 * repeat these bytes, so they are not acknowledged. The server times out repeatedly, and Linux lowers its slow-start threshold to
 * two segments. That is why a download restarts slowly after a pause. */
#ifndef CORE_GATE_H
#define CORE_GATE_H

#include "proof.h"

/* has_gate reports whether there is a backup to wait for. A known difference ends the wait, except on a stateful service: there,
 * the daemon first writes to disk that the backup has diverged, and then clears policy.gated. */
INLINE bool has_gate(const struct conn *c, const struct step *s)
{
	bool awaits_decision = s->policy.stateful && !c->proof.is_abandoned;

	return s->policy.gated && has_two_legs(c) && (awaits_decision || !has_difference(c));
}

/* must_wait_for_backup reports whether the gate holds bytes however late the backup is. A stateful service's response would
 * confirm a write that the backup may have missed, so the backup is reported as lagging instead. */
INLINE bool must_wait_for_backup(const struct conn *c, const struct step *s) { return s->policy.stateful && has_gate(c, s); }

/* is_gate_closed reports whether unproven bytes are held back. */
INLINE bool is_gate_closed(const struct conn *c, const struct step *s)
{
	return is_conn_open(c) && (c->gate.status != GATE_OPEN || must_wait_for_backup(c, s));
}

/* released_seq returns the number up to which all bytes have passed. It trails sent.end while a server's segment is missing and
 * later bytes have passed a closed gate. */
INLINE __u32 released_seq(const struct conn *c)
{
	return is_gate_done(c) ? c->sent.end : seq_min(c->delivered.stream.contiguous_end, c->sent.end);
}

/* window_limit returns the number up to which the client accepts bytes. A server that has caught up with a paused client has sent
 * one extra segment (leg_edge, offer_room). The client would drop that segment, and the server's timeout would double throughout
 * the pause. The gateway therefore holds the segment and releases it when the window opens (P7).
 *
 * The byte of a window probe, which BSD and Windows send, is held too. Otherwise later ACKs would have the number after that
 * byte, and the client would ignore them while its window is closed. */
INLINE __u32 window_limit(const struct conn *c)
{
	bool accepts_nothing = is_window_closed(c, c->client.acked); /* otherwise earlier windows remain valid: RFC 7323, 2.4 */

	return accepts_nothing ? c->sent.end : seq_max(c->client.max_edge, c->sent.end);
}

/* gate_limit returns the sequence number up to which the gate lets the visible leg's bytes pass. During a failover this still
 * includes the failed server's proven bytes, because the new primary sends different bytes where text is masked. */
INLINE __u32 gate_limit(const struct conn *c, const struct step *s)
{
	if (!is_active(c, s) || is_client_seq_unknown(c) || is_unconfirmed(c))
		return released_seq(c);
	if (is_gate_closed(c, s) && has_difference(c) && has_gate_opened(c))
		return released_seq(c); /* `equal_to` may be so old that it has wrapped around */
	if (is_splicing(c) || is_gate_closed(c, s))
		return seq_max(c->proof.equal_to, released_seq(c));
	return is_proving(c) ? stream_at(c, c->primary)->contiguous_end : primary_leg(c)->data_end;
}

/* releasable returns the sequence number up to which the visible leg's bytes may be sent to the client now. */
INLINE __u32 releasable(const struct conn *c, const struct step *s) { return seq_min(gate_limit(c, s), window_limit(c)); }

/* has_backlog reports whether there are releasable bytes that no packet has carried to the client yet. */
INLINE bool has_backlog(const struct conn *c, const struct step *s) { return seq_after(releasable(c, s), released_seq(c)); }

/* gated_end returns the number up to which a server's payload may pass a closed gate. The payload does not overtake bytes that
 * the daemon is about to inject, because the servers would mistake that for a loss. */
INLINE __u32 gated_end(const struct conn *c, const struct step *s)
{
	bool overtakes_backlog = seq_after(s->in.seq, c->sent.end) && seq_after(releasable(c, s), c->sent.end);

	if (is_client_seq_unknown(c) || (overtakes_backlog && !s->policy.daemon_is_late))
		return s->in.seq;
	return s->found.matches_ahead && !is_unconfirmed(c) ? s->rx_plan.match.to : releasable(c, s);
}

/* shadow_may_pass reports whether a closed gate may forward the backup's payload up to a given sequence number, in place of the
 * primary's. Some of the bytes must pass for the first time, or the client would receive each lost segment twice. */
INLINE bool shadow_may_pass(const struct conn *c, const struct step *s, __u32 end)
{
	bool is_new = seq_after(end, run_end(&c->delivered.stream, s->in.seq));
	bool is_before_barrier = c->proof.has_failover_barrier && seq_after(c->proof.failover_barrier, s->in.seq);

	return is_new && !is_before_barrier;
}

/* shadow_must_repair reports whether only the shadow leg can retransmit what the client lost behind an open gate, because the
 * primary is silent. A lagging shadow leg would otherwise get no further acknowledgement, and so could never catch up and replace
 * the primary. */
INLINE bool shadow_must_repair(const struct conn *c, const struct step *s)
{
	bool is_comparable = is_proving(c) && seems_equal(c) && !is_client_seq_unknown(c);

	return owes_probe_reply(primary_leg(c), s->now) && is_comparable && !is_gate_closed(c, s);
}

/* deliverable_end returns the number up to which the client may receive a server's payload. Unless that is after in.seq, the
 * client receives none of it. */
FUNCTION deliverable_end(const struct conn *c, const struct step *s)
{
	GIVEN(c, s);
	__u32 none = s->in.seq, end = s->in.seq + s->in.len;

	if (!is_active(c, s))
		return none;
	end = seq_min(end, window_limit(c));
	if (is_splicing(c) || shadow_must_repair(c, s))
		return is_shadow(c, s->from) && !c->proof.has_failover_barrier
		           ? seq_min(end, seq_min(c->proof.equal_to, releasable(c, s)))
		           : none;
	if (is_gate_closed(c, s)) {
		end = seq_min(end, gated_end(c, s));
		return is_primary(c, s->from) || shadow_may_pass(c, s, end) ? end : none;
	}
	if (!is_primary(c, s->from) || s->rx_plan.placement == PLACED_NOWHERE)
		return none;
	return s->rx_plan.placement == UNTRACKED ? end : seq_min(end, s->rx_plan.end);
}

/* store_window_end returns the right edge of a window that limits how many bytes of a server wait in the store. The window has
 * room for full segments, because a sender avoids small ones (RFC 9293, 3.8.6.2.1). */
INLINE __u32 store_window_end(const struct conn *c, const struct step *s)
{
	__u32 two_units =
		2 << (c->client.wscale & 15); /* a narrower window could be rounded to 0, and the server would seem to hang */

	return seq_min(c->client.edge, released_seq(c) + max64(s->policy.gate_window + c->client.mss, two_units));
}

/* primary_window_end returns the right edge of the window that the primary receives. */
INLINE __u32 primary_window_end(const struct conn *c, const struct step *s)
{
	return is_gate_closed(c, s) ? store_window_end(c, s) : c->client.edge;
}

/* ---- opening and closing ---- */

/* begin_gate sets the gate when the client's stream begins, or continues with a new leg. `is_caught_up` means that both servers
 * continue at the client's next byte. A backup that is known to be late would only stall the client, but in a dialogue it
 * would lose its leg at an open gate, and could never show that it has recovered. */
INLINE void begin_gate(struct conn *c, const struct step *s, bool is_caught_up)
{
	bool must_wait = s->policy.stateful || s->policy.is_dialogue;
	bool is_worth_waiting = must_wait || (s->policy.hold_limit && !has_bit(s->policy.late, !c->primary));

	c->gate.status = is_caught_up && has_two_legs(c) && is_worth_waiting ? GATE_CLOSED : GATE_OPEN;
	c->gate.holds = 0;
}

/* copy_gate copies the gate for another gateway. That gateway has the record, so nothing is left to confirm. */
INLINE void copy_gate(struct conn *to, const struct conn *from)
{
	to->gate.status = has_gate_opened(from) ? GATE_OPEN : GATE_CLOSED;
}

/* distrust_gate records that another gateway may have opened the gate. */
INLINE void distrust_gate(struct conn *c) { c->gate.status = GATE_OPEN; }

/* request_confirmation holds all new bytes until the standby gateways have the connection's current record. */
INLINE void request_confirmation(struct conn *c, enum gate_status status)
{
	c->gate.status = status;
	c->gate.confirm_seq++;
}

/* is_confirmed reports whether no other gateway can rely on an outdated record any more.
 *
 * A stateful connection that has begun to wait after a verdict needs the daemon's command, even if the sync promise has expired
 * since. A standby that has seen the daemon end trusts its verdicts (cluster/insync), but the daemon may have ended before it could
 * replicate this one. The backup would then continue the masked text at the wrong byte (P3). */
INLINE bool is_confirmed(const struct conn *c, const struct step *s)
{
	bool needs_command = s->policy.stateful && c->gate.status == GATE_UNCONFIRMED_BARRIER && !s->found.realigned;

	if (command_of(s) == COMMAND_CONFIRM && s->command.attempt == c->gate.confirm_seq)
		return true;
	return !s->policy.needs_confirmation && !needs_command;
}

/* is_backup_timely reports whether the backup has just been found to match everything that the primary has sent, and sent these
 * bytes within hold_limit. */
INLINE bool is_backup_timely(const struct conn *c, const struct step *s)
{
	bool is_caught_up = s->found.proved && seems_equal(c) && !seq_after(primary_leg(c)->data_end, c->proof.equal_to);
	bool is_in_time = s->policy.hold_limit && primary_leg(c)->data_at + s->policy.hold_limit > backup_leg(c)->data_at;

	return is_caught_up && (s->policy.stateful || is_in_time);
}

/* may_close reports whether an open gate can close again. A backup that is always late never qualifies, so it delays only one
 * response. */
INLINE bool may_close(const struct conn *c, const struct step *s)
{
	return is_backup_timely(c, s) && !owes_proof(c) && has_gate(c, s);
}

/* has_held_too_long reports whether the oldest held byte has waited for hold_limit, excluding time during which the client's
 * window keeps the backup from sending. The data plane has no timer: the primary's retransmission of that byte triggers this
 * check. */
FUNCTION has_held_too_long(const struct conn *c, const struct step *s)
{
	GIVEN(c, s);
	if (!gate_holds(c) || is_client_seq_unknown(c) || is_window_closed(c, released_seq(c)))
		return false;
	__u32 backup_waits = is_window_small(c, released_seq(c)) ? SWS_OVERRIDE : 0;

	return s->now - c->gate.since >= s->policy.hold_limit + backup_waits;
}

/* needs_verdict reports whether only the daemon can let the held bytes pass. */
INLINE bool needs_verdict(const struct conn *c) { return gate_holds(c) && !seems_equal(c); }

/* must_open reports whether the client must receive the primary's bytes without the backup. */
INLINE bool must_open(const struct conn *c, const struct step *s)
{
	if (is_splicing(c) || must_wait_for_backup(c, s))
		return false;
	if (!has_two_legs(c) || c->proof.is_abandoned)
		return true;
	if (!has_gate(c, s) || command_of(s) == COMMAND_UNDECIDED)
		return gate_holds(c); /* until bytes are held, a verdict may still avoid opening the gate */
	return has_held_too_long(c, s) || (s->policy.daemon_is_late && needs_verdict(c));
}

/* awaits_primary reports whether the next byte to compare is missing from the primary but has arrived from the backup. Opening
 * the gate would then release nothing. It would only leave the connection unprotected, because the proof does not record which
 * bytes beyond a gap were equal. */
INLINE bool awaits_primary(const struct conn *c)
{
	return seems_equal(c) && seq_after(stream_at(c, !c->primary)->contiguous_end, stream_at(c, c->primary)->contiguous_end);
}

/* has_client_lost_bytes reports whether the client signals a loss and has not acknowledged all released bytes. Such a client
 * sends no new acknowledgement, and the backup cannot send more without one. */
INLINE bool has_client_lost_bytes(const struct conn *c, const struct step *s)
{
	bool shows_loss = s->found.is_waiting || (s->from == CLIENT && s->in.sacks);
	bool lacks_released = seq_after(seq_min(released_seq(c), data_delivered(c)), c->client.acked);

	return lacks_released && shows_loss;
}

/* should_restart_hold_timer reports whether held bytes are waiting for something other than the backup, in which case the hold
 * timer restarts. */
FUNCTION should_restart_hold_timer(const struct conn *c, const struct step *s)
{
	GIVEN(c, s);
	if (s->found.ends_pause)
		return true;
	if (s->policy.stateful)
		return false;
	return is_unconfirmed(c) || awaits_primary(c) || lacks_proven_bytes(c) || has_client_lost_bytes(c, s);
}

/* record_held records whether the gate is holding any of the primary's bytes, and when the oldest of them arrived. */
INLINE void record_held(struct conn *c, const struct step *s)
{
	struct gate *gate = &c->gate;

	if (!gate->holds || !seq_after(gate->end, released_seq(c)) || should_restart_hold_timer(c, s)) {
		gate->since = s->now;
		gate->end = primary_leg(c)->data_end;
	}
	gate->holds = is_gate_closed(c, s) && seq_after(primary_leg(c)->data_end, released_seq(c));
}

/* needs_client reports whether a server may need the client's window or acknowledgement before it can send more. */
INLINE bool needs_client(const struct conn *c, const struct leg *leg)
{
	return is_window_small(c, leg->snd_nxt) || seq_after(leg->snd_nxt, c->client.acked);
}

/* is_backup_late reports whether the backup has yet to send the held bytes, although it is not blocked by the client's window or
 * acknowledgements. New connections then begin with an open gate, so a client must not be able to trigger this. */
INLINE bool is_backup_late(const struct conn *c, const struct step *s)
{
	const struct leg *backup = backup_leg(c);

	return has_gate(c, s) && seems_equal(c) && seq_after(c->gate.end, backup->data_end) && !needs_client(c, backup);
}

/* update_gate is the stage that opens and closes the gate. It may run several times in a step. */
FUNCTION update_gate(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct gate *gate = &c->gate;
	__u8 prev = gate->status;

	record_held(c, s);
	if (!has_gate_opened(c) && must_open(c, s)) {
		s->found.was_late = is_backup_late(c, s);
		request_confirmation(c, GATE_UNCONFIRMED_OPEN);
	} else if (!has_gate_opened(c) && s->found.realigned) {
		request_confirmation(c, GATE_UNCONFIRMED_BARRIER);
	}
	if (is_unconfirmed(c) && is_confirmed(c, s))
		gate->status = has_gate_opened(c) ? GATE_OPEN : GATE_CLOSED;
	s->found.realigned = 0;
	s->found.unblocks |= gate->status != prev;
	if (gate->status == GATE_OPEN && may_close(c, s))
		gate->status = GATE_CLOSED;
	s->found.was_timely = !has_gate_opened(c) && is_backup_timely(c, s);
	record_held(c, s);
	return 0;
}

#endif
