/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Handles the servers' segments on an open connection and decides which of them reach the client. */
#ifndef CORE_SERVER_H
#define CORE_SERVER_H

#include "client.h"

/* translate_from_server replaces the numbers in a server's segment with those that the client sees. */
FUNCTION translate_from_server(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	const struct leg *leg = leg_at(c, s->from);
	struct segment *in = &s->in;

	s->found.wire_seq = in->seq;
	s->found.wire_ack = in->ack;
	in->seq = seqmap_seq(&leg->from_server, in->seq, segment_end(in));
	in->ack = seqmap_ack(&leg->to_server, in->ack);
	if (in->options & OPT_TS)
		in->tsecr -= c->ts_shift;
	for (int i = 0; i < 2 * SACK_BLOCKS && in->sacks; i++)
		in->sack[i] -= leg->to_server.after;
	return 0;
}

/* is_padded_keep_alive reports whether a server's segment is a keep-alive with one meaningless byte (RFC 1122, 4.2.3.6), as
 * Windows sends it. Only the client may answer it, or the server would never learn that its client has vanished. The
 * retransmission of a last byte whose ACK was lost looks the same, and the client's answer serves that server too. */
INLINE bool is_padded_keep_alive(const struct conn *c, const struct step *s)
{
	const struct leg *leg = leg_at(c, s->from);
	bool repeats_last_byte = s->in.len == 1 && segment_end(&s->in) == leg->snd_nxt && s->in.seq + 1 == leg->acked;

	return repeats_last_byte && !(s->in.flags & TCP_FIN) && is_live(leg) && knows_numbers(c);
}

/* is_acceptable_from_server checks a segment's numbers as the client would (P5). A segment is too old if it ends more than a
 * window before the data that was acknowledged to this leg. */
INLINE bool is_acceptable_from_server(const struct conn *c, const struct step *s)
{
	const struct segment *in = &s->in;
	const struct leg *leg = leg_at(c, s->from);
	__u32 window = window_bound(c);
	__u32 edge = runs_free(c, s->from) ? leg->snd_nxt + window : seq_max(c->client.max_edge, leg->snd_nxt);
	bool ack_fits = !seq_after(in->ack, c->client.snd_nxt) && !seq_after(c->sent.ack - c->sent.max_window, in->ack);
	bool seq_fits = !seq_after(in->seq, edge) && !seq_after(leg->acked - window, segment_end(in));

	return in->flags & TCP_ACK && ack_fits && seq_fits;
}

/* has_backed_off reports whether the shadow leg retransmits bytes that the client already has, after a second in which the proof
 * has not advanced. */
INLINE bool has_backed_off(const struct conn *c, const struct step *s)
{
	if (!is_proving(c) || !is_shadow(c, s->from))
		return false;
	bool repeats_delivered = s->in.len && !s->found.is_new && !seq_after(segment_end(&s->in), c->client.acked);

	return repeats_delivered && is_proof_idle(c, s);
}

/* long_round_trip returns LONG_ROUND_TRIP in ticks of a server's clock, or 0 if this segment and the previous one do not show the
 * clock's rate. A tick may last a second (RFC 7323, 5.4), so the first tick between the two segments is ignored. */
INLINE __u32 long_round_trip(const struct leg *leg, const struct step *s)
{
	__u64 ticks = s->in.tsval - leg->tsval;
	__s64 elapsed = s->now - leg->received_at;

	if (!seq_after(s->in.tsval, leg->tsval) || elapsed < LONG_ROUND_TRIP / 4)
		return 0;
	return 1 + (ticks - 1) * LONG_ROUND_TRIP / (__u64)elapsed;
}

/* has_probe_number reports whether a server's segment has a number that is already acknowledged. A number before snd_nxt is not
 * enough: a server that has sent beyond its window gives each ACK the number of the window's edge (tcp_acceptable_seq in
 * Linux). */
INLINE bool has_probe_number(const struct conn *c, const struct step *s)
{
	const struct leg *leg = leg_at(c, s->from);

	return seq_after(is_client_seq_unknown(c) ? leg->snd_nxt : leg->acked, s->in.seq);
}

/* classify records what kind of segment a server has sent. It must run before record_server(). */
INLINE void classify(const struct conn *c, struct step *s)
{
	const struct segment *in = &s->in;
	const struct leg *leg = leg_at(c, s->from), *other = other_leg(c, s->from);
	struct findings *found = &s->found;
	bool has_content = segment_end(in) != in->seq;
	/* A server's kernel acknowledges requests even if its program hangs, so an acknowledgement counts as progress only if the
	 * server was behind with acknowledgements or had closed its window. */
	bool had_to_catch_up = seq_after(other->rcv_nxt, leg->rcv_nxt) || is_full(c, leg);
	bool fills_gap = s->rx_plan.placement == PLACED_IN_ORDER;
	/* A SYN proxy discards all data, including the PROXY header, until it has reached the server and opens its window. */
	bool opens_window = leg->rcv_edge == leg->rcv_nxt && in->window;
	/* Other new bytes are no sign of life, because the kernel of a hung program still sends what is in its buffer. */
	bool ends_lag = leg->lag != LAG_NONE && s->now - leg->behind_at >= PROBE_EVERY;

	found->accepted = found->from_server = 1;
	found->is_new = seq_after(segment_end(in), leg->snd_nxt);
	found->responds = found->is_new && in->len && (in->seq == c->client.turn || ends_lag);
	found->is_probe = !has_content && has_probe_number(c, s);
	found->is_duplicate = !has_content && in->ack == leg->rcv_nxt;
	found->is_unsolicited = found->is_duplicate && !found->is_probe && !leg->awaited && !opens_window;
	found->answers_idle_probe = found->is_unsolicited && leg->idle_probes;
	found->is_waiting = found->is_probe || (has_content && !found->is_new);
	found->repeats_acked = in->len && !seq_after(in->seq + in->len, leg->acked);
	found->made_progress = found->is_new || fills_gap || (had_to_catch_up && seq_after(in->ack, leg->rcv_nxt));
	found->echo_age = has_backed_off(c, s) ? long_round_trip(leg, s) : 0;
}

/* ends_outage reports whether this server's packet ends a period in which it was silent while the other server was probed.
 * The network was probably down, so the unanswered probes must not count against the other server. */
INLINE bool ends_outage(const struct leg *leg, const struct leg *other, __s64 now)
{
	return other->probed_at > leg->received_at && now - other->probed_at > PROBE_EVERY;
}

/* server_segment handles a segment from a live leg that is neither a SYN-ACK nor a RST. */
FUNCTION server_segment(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	const struct leg *leg = leg_at(c, s->from), *other = other_leg(c, s->from);
	const struct segment *in = &s->in;

	record_bypassed_data(c, s);
	if (!is_acceptable_from_server(c, s)) {
		s->effects.drop = DROP_OUT_OF_WINDOW;
		return 0;
	}
	if (ends_outage(leg, other, s->now))
		clear_probes(c, s->from + 1);
	classify(c, s);
	record_server(c, s);
	shift_client_clock(c, s);
	forget_acked_header(c, s);
	take_payload(c, s);
	if (in->flags & TCP_FIN && segment_end(in) == leg->snd_nxt) /* not a late FIN of the port's previous connection */
		record_fin(c, s);
	bool has_client_numbers = is_primary(c, s->from) || seems_equal(c);
	bool may_be_keep_alive = was_taken_over(c) && segment_end(in) == in->seq && has_client_numbers;

	if (may_be_keep_alive && seq_after(c->client.acked, leg->snd_nxt))
		probe_leg(c, s, s->from); /* snd_nxt may be one too low */
	return 0;
}

/* released_segment handles response bytes that the daemon injects after they were held at the gate. If they may not pass after
 * all, a compare event tells the daemon so. */
INLINE void released_segment(const struct conn *c, struct step *s)
{
	__u32 end = s->in.seq + s->in.len;
	bool may_serve = knows_numbers(c) && is_active(c, s);
	bool is_next = !is_shadow(c, s->from) && !seq_after(s->in.seq, c->sent.end) && !seq_after(end, releasable(c, s));

	s->found.pass = s->found.accepted = may_serve && is_next;
	if (s->found.pass)
		return;
	s->effects.drop = DROP_HELD;
	if (is_conn_open(c))
		s->effects.report = REPORT_LATER;
}

/* restored_segment handles bytes that a server sent to the previous gateway, beyond the window of a paused client. The server
 * would repeat them only after a timeout that has doubled throughout the pause. The segment is not a sign of life. */
INLINE void restored_segment(struct conn *c, struct step *s)
{
	if (s->rx_plan.placement != PLACED_IN_ORDER)
		return;
	record_restored(c, s);
	take_payload(c, s);
	s->found.accepted = 1;
}

/* ---- the reply to a server's segment ---- */

/* answers_client reports whether the client needs a server's acknowledgement that contains nothing new. It can be the
 * reply to the client's probe, or a duplicate ACK that shows a loss. */
INLINE bool answers_client(const struct conn *c, const struct step *s)
{
	const struct leg *other = other_leg(c, s->from);

	if (!is_live(other))
		return true;
	if (s->in.ack != common_ack(c))
		return false;
	return is_primary(c, s->from) || seq_after(other->rcv_nxt, s->in.ack) || is_overdue_reply(other, s->now);
}

/* must_probe_client reports whether to send the client a probe: either to get the answer to a server's probe, or to learn the
 * client's sequence numbers after a takeover. Payload beyond the window is a probe too; without an answer, the server would give
 * up. */
INLINE bool must_probe_client(const struct conn *c, const struct step *s)
{
	bool is_beyond_window = s->in.len && !seq_after(c->client.edge, s->in.seq);

	return s->found.is_probe || (!s->found.pass && (is_client_seq_unknown(c) || is_beyond_window));
}

/* pass_payload forwards as much of a server's payload as the client may receive. The later stages see only that part. */
INLINE void pass_payload(const struct conn *c, struct step *s)
{
	__u32 end = deliverable_end(c, s);

	s->found.pass = seq_after(end, s->in.seq);
	if (s->found.pass)
		s->in.len = end - s->in.seq;
	else if (is_primary(c, s->from))
		s->effects.drop = DROP_HELD;
}

/* shows_gap reports whether a server's payload follows a gap that the client cannot report. */
INLINE bool shows_gap(const struct conn *c, const struct step *s)
{
	return s->rx_plan.placement == PLACED_NOWHERE || (s->rx_plan.placement == PLACED_AHEAD && must_report_gap(c, s, s->from));
}

/* answer_server is the stage that passes a server's segment to the client, or acknowledges it on the client's behalf. */
FUNCTION answer_server(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct findings *found = &s->found;
	__u32 end = segment_end(&s->in);
	bool advances = end != s->in.seq || found->is_new;
	bool client_has_it = runs_free(c, s->from) || !seq_after(end, c->client.acked);

	if (advances && client_has_it)
		return acknowledge_leg(c, s, s->from);
	if (shows_gap(c, s))
		acknowledge_leg(c, s, s->from);
	if (s->in.len)
		pass_payload(c, s);
	if (s->in.flags & TCP_FIN && c->sent.closed && end == c->sent.fin)
		found->fin = 1;
	if (found->answers_idle_probe)
		return 0; /* the client may be asleep, and another host at its address might send a RST */
	if (must_probe_client(c, s))
		found->probe = found->reply = 1;
	else if (found->is_duplicate && answers_client(c, s))
		found->reply = 1;
	return 0;
}

/* acknowledge_shadow sends the shadow leg an ACK that was delayed until its bytes had been compared, or a window update that lets
 * it follow the primary into a small window. */
FUNCTION acknowledge_shadow(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	__u32 l = !visible_leg(c);
	const struct leg *shadow = leg_at(c, l);

	if (!is_live(shadow) || has_reset(shadow) || is_client_seq_unknown(c))
		return 0; /* a server that has lost the connection would answer each ACK with another RST */
	bool needs_room = s->found.is_new && must_fill_window(c, s, l);

	if (!has_bit(s->effects.send, l) && (needs_room || seq_after(leg_ack(c, s, l), shadow->acked)))
		acknowledge_leg(c, s, l);
	return 0;
}

#endif
