/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Handles the client's segments on an open connection and forwards them to both servers. */
#ifndef CORE_CLIENT_H
#define CORE_CLIENT_H

#include "hold.h"

/* client_may_have returns the highest acknowledgement number that is valid from the client. After a takeover the bound is higher
 * than what this gateway has sent, because the previous gateway may have delivered more data. */
INLINE __u32 client_may_have(const struct conn *c)
{
	if (!was_taken_over(c))
		return c->sent.end;
	return seq_max(c->sent.end, primary_leg(c)->snd_nxt) + (was_just_taken_over(c) ? MAX_FLIGHT : 0);
}

/* is_acceptable_from_client checks a segment's flags and numbers as a server would (P5; RFC 9293, 3.10.7.4; RFC 5961, 5.2). */
INLINE bool is_acceptable_from_client(const struct conn *c, const struct segment *in)
{
	bool ack_fits = !seq_after(in->ack, client_may_have(c)) && !seq_after(c->client.acked - window_bound(c), in->ack);
	bool seq_fits = !seq_after(in->seq, c->sent.max_edge) && !seq_after(c->sent.ack - c->sent.max_window, in->seq + in->len);
	/* A SYN cookie stays valid if both numbers are offset by the same amount, which would make the server's stream start at the
	 * wrong position. */
	bool completes_handshake = !lacks_syn_ack(c) || seq_after(in->ack, c->sent.iss);

	return is_ack(in) && ack_fits && seq_fits && completes_handshake;
}

/* strip_early_content reduces a segment that begins before the client's first byte to a keep-alive. A server that has not
 * received the PROXY header would mistake such bytes for the header, and an urgent pointer would remove one of the header's bytes
 * (P8). */
INLINE void strip_early_content(const struct conn *c, struct segment *in)
{
	if (c->sent.ack == first_request(c) && seq_after(first_request(c), in->seq))
		strip_content(in);
}

/* awaits_closed_primary reports whether the client's data must be withheld from leg l, the backup of a stateful service, because
 * the primary has closed and has not acknowledged the data. The primary will probably answer with a RST, and the backup would
 * then have executed a write that the primary did not. If the primary does accept the data, the backup receives the client's
 * retransmission. */
INLINE bool awaits_closed_primary(const struct conn *c, const struct step *s, __u32 l)
{
	const struct leg *primary = primary_leg(c);

	if (!s->policy.stateful || !c->sent.closed || !s->in.len)
		return false;
	return has_closed(primary) && !has_closed(leg_at(c, l)) && seq_after(s->in.seq + s->in.len, primary->rcv_nxt);
}

/* gets_client_sacks reports whether the client's SACK blocks are forwarded to leg l. A server does not retransmit SACKed bytes.
 * As a result, a backup that is being compared gets the blocks only behind a closed gate, where all delivered bytes are already
 * proven equal. A diverged backup (runs_free) gets none, because the blocks describe the other server's stream. */
INLINE bool gets_client_sacks(const struct conn *c, const struct step *s, __u32 l)
{
	if (is_shadow(c, l) && is_proving(c))
		return is_gate_closed(c, s) && !owes_proof(c);
	return !runs_free(c, l);
}

/* hides_gap reports whether leg l is a backup that must not be told about the client's gap yet. If the packet was merely
 * reordered, the primary undoes its loss recovery when it sees the client's timestamp echo or D-SACK. The backup sees neither, so
 * it would stay slow and throttle the connection at a closed gate. A gap that only the backup can fill is reported to it
 * immediately. */
INLINE bool hides_gap(const struct conn *c, const struct step *s, __u32 l)
{
	bool may_be_late = s->now - c->client.gap_at < REORDERING;

	return may_be_late && is_proving(c) && is_shadow(c, l) && seq_after(stream_at(c, l)->contiguous_end, c->client.acked);
}

/* needs_duplicate_ack reports whether leg l should receive the client's duplicate ACK. */
INLINE bool needs_duplicate_ack(const struct conn *c, const struct step *s, __u32 l)
{
	return has_shrunk_window(c) ? leg_at(c, l)->is_probing : !hides_gap(c, s, l);
}

/* has_dsack reports whether a segment's first SACK block reports a duplicate (RFC 2883, 5). */
INLINE bool has_dsack(const struct segment *in)
{
	bool is_in_second = in->sacks > 1 && !seq_after(in->sack[2], in->sack[0]) && !seq_after(in->sack[1], in->sack[3]);

	return in->sacks && (seq_after(in->ack, in->sack[0]) || is_in_second);
}

/* answers_loss_probe reports whether a client that has no gap received its last bytes twice. Both servers repeat these bytes if
 * an ACK is delayed, as at the start of a pause. Without the D-SACK, a server mistakes its probe for the repair of a loss and
 * slows down (RFC 8985, 7.4.2). */
INLINE bool answers_loss_probe(const struct segment *in) { return in->sacks == 1 && in->sack[1] == in->ack; }

/* is_misleading_dsack reports whether the client's first SACK block is a D-SACK that must be hidden from leg l. At a closed gate
 * the client receives segments from both servers, with different boundaries, so even a necessary retransmission repeats some
 * bytes. After each such D-SACK, Linux would detect losses later (RFC 8985, 6.2) and count a segment as delivered, which makes
 * BBR send too fast. During losses, only a full-sized duplicate proves that a retransmission was spurious, and only the primary's
 * segments reach the client twice. */
INLINE bool is_misleading_dsack(const struct conn *c, const struct step *s, __u32 l)
{
	bool is_full_segment = s->in.sack[1] - s->in.sack[0] + MAX_OPTIONS >= client_mss_bound(c);
	bool is_evidence = answers_loss_probe(&s->in) || (is_full_segment && is_primary(c, l));

	return is_gate_closed(c, s) && has_dsack(&s->in) && !is_evidence;
}

/* forward_sack adds one of the client's SACK blocks to the segment for leg l. A server does not retransmit SACKed bytes, so it
 * gets no block with bytes that the proof still needs from it. The client has such bytes after a takeover. */
FUNCTION forward_sack(const struct conn *c, struct step *s, __u32 l, __u32 left, __u32 right)
{
	GIVEN(c, s);
	const struct leg *leg = leg_at(c, l);
	bool is_needed = is_proving(c) && seq_after(seq_min(right, data_sent(leg)), run_end(stream_at(c, l), left));

	if (!is_needed)
		add_leg_sack(out_to_leg(s, l), leg, left, right);
	return 0;
}

/* may_ignore_window reports whether leg l may ignore the open window in the step's bare ACK and would then never send again.
 *
 * A server that is short of memory drops data and shrinks its window, so the ACKs get lower sequence numbers than the dropped
 * data had. Most versions of Linux take a window only from a segment with the highest number so far (SND.WL1), or from one that
 * acknowledges new data. Other versions reject the highest number (acceptable_seq). The server therefore needs an ACK with each
 * number. */
INLINE bool may_ignore_window(const struct conn *c, struct step *s, __u32 l, __u32 seq)
{
	const struct leg *leg = leg_at(c, l);
	bool is_lowered = seq_after(c->client.snd_nxt, seq) && seq_after(c->client.snd_nxt, common_edge(c));

	return is_lowered && leg->acked == leg->snd_nxt && out_to_leg(s, l)->window;
}

/* may_be_one_too_low reports whether a takeover may have mistaken a server's keep-alive for the reply to a probe. The leg's
 * snd_nxt is then one too low, and so is each acknowledgement. The server ignores the window in such an old ACK (RFC 9293,
 * 3.10.7.4). */
INLINE bool may_be_one_too_low(const struct conn *c, const struct leg *leg)
{
	return was_just_taken_over(c) && c->client.acked == leg->snd_nxt + 1;
}

/* forward sends the client's segment to a server. */
FUNCTION forward(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	const struct leg *leg = leg_at(c, l);
	const struct segment *in = &s->in;
	struct segment *out = out_to_leg(s, l);
	__u32 seq = in->seq, end = segment_end(in);
	bool is_bare_ack = end == seq && !seq_after(c->sent.ack, seq);

	if (!is_live(leg) || awaits_closed_primary(c, s, l))
		return 0;
	if (s->found.is_duplicate_ack && !needs_duplicate_ack(c, s, l))
		return 0;
	/* If the data plane has closed the client's window, the client sends ACKs with an older sequence number. The server
	 * would ignore the window in such a segment (SND.WL1: RFC 9293, 3.10.7.4), so the data plane uses the current number. */
	if (is_bare_ack)
		seq = end = acceptable_seq(leg, seq_max(seq, leg->rcv_nxt));
	to_leg(c, s, l, seq, in->flags & ~(TCP_ECE | TCP_CWR));
	out->seq = seqmap_seq(&leg->to_server, seq, end);
	out->len = in->len;
	if (is_bare_ack && may_ignore_window(c, s, l, seq))
		probe_first(s, l, c->client.snd_nxt - seq);
	else if (is_bare_ack && may_be_one_too_low(c, leg))
		probe_first(s, l, -1);
	if (!in->sacks || !gets_client_sacks(c, s, l) || hides_gap(c, s, l))
		return 0;
	__u32 first = is_misleading_dsack(c, s, l) ? 1 : 0;

	for (__u32 i = 0; i < SACK_BLOCKS; i++)
		if (i >= first && i < in->sacks)
			forward_sack(c, s, l, in->sack[2 * i], in->sack[2 * i + 1]);
	return 0;
}

/* has_missed_join reports whether the client's segment shows that a takeover used a stale record, describing a leg that a join
 * had just replaced. The server's numbers then lie at least JOIN_DISTANCE ahead of the client's, and the connection cannot
 * continue. */
INLINE bool has_missed_join(const struct conn *c, const struct step *s)
{
	return is_client_seq_unknown(c) && s->policy.has_session && seq_after(c->sent.ack - JOIN_DISTANCE / 2, s->in.seq);
}

/* has_missed_failover reports whether the client's segment shows that a takeover used a record from before a failover: the client
 * has bytes that the primary has not sent. These bytes were never compared, so the primary must not continue them (P3). snd_nxt
 * is one too low if it came from a keep-alive. */
INLINE bool has_missed_failover(const struct conn *c, const struct step *s)
{
	return may_lack_failover(c, s) && seq_after(s->in.ack, primary_leg(c)->snd_nxt + 1);
}

/* classify_window records whether a client window update unblocks held bytes. It must run before record_client(). */
FUNCTION classify_window(const struct conn *c, struct step *s)
{
	GIVEN(c, s);
	if (!seq_after(s->in.ack + client_window(c, &s->in), c->client.edge))
		return 0;
	s->found.ends_pause = is_window_small(c, released_seq(c));
	s->found.unblocks |= seq_after(primary_leg(c)->data_end, window_limit(c));
	return 0;
}

/* client_segment handles a client segment that is neither a SYN nor a RST. */
FUNCTION client_segment(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct segment *in = &s->in;
	bool is_first = is_client_seq_unknown(c);

	if (!is_acceptable_from_client(c, in)) {
		s->effects.drop = DROP_OUT_OF_WINDOW;
		if (has_missed_join(c, s) || has_missed_failover(c, s))
			reset_sender(c, s); /* the connection stays, because the segment may be forged */
		return 0;
	}
	strip_early_content(c, in);
	if (has_missed_failover(c, s)) {
		record_unchecked_ack(c, in->ack); /* the number of the RST */
		return abort_all(c, s);
	}
	if (c->proof.is_abandoned && in->len && seq_after(in->seq + in->len, common_ack(c)))
		return abort_all(c, s); /* only one server would execute this request */
	if (delays_fin(c, s) && seq_after(in->seq + in->len, c->client.snd_nxt)) {
		s->effects.drop = DROP_HELD; /* the servers would answer it with a RST, which must not overtake the delayed FIN */
		return 0;
	}
	if (s->policy.frozen || is_held(c, s))
		hold_back(c, s);
	__u32 end = segment_end(in);
	bool has_content = end != in->seq, is_probe = seq_after(c->sent.ack, end);

	s->found.accepted = s->found.forwarded = 1;
	s->found.acknowledges = seq_after(in->ack, c->client.acked);
	s->found.connects = lacks_syn_ack(c) && s->found.acknowledges;
	s->found.is_waiting = is_probe || (has_content && !seq_after(end, c->client.snd_nxt));
	/* A FIN that waited for the client's numbers leaves now, because its server may never repeat it. */
	s->found.fin = is_first && c->sent.closed && in->ack == c->sent.fin - 1;
	if (is_first)
		replace_estimates(c, in);
	bool has_unseen_bytes = seq_after(in->ack, c->sent.end); /* the previous gateway has delivered them */

	if ((is_first || has_unseen_bytes) && is_tapped(c, s))
		s->effects.tap.has_changed = 1; /* lets the daemon check that its session checkpoint is current */
	if (in->len && seq_after(end, c->client.snd_nxt))
		record_turn(c, s);
	classify_window(c, s);
	record_gap_report(c, s);
	record_pause(c, s);
	record_client(c, s);
	record_acked_as_delivered(c, s);
	renew_digest(c, s);
	record_client_ack(c, s, is_first);
	forward(c, s, LEG0);
	forward(c, s, LEG1);
	if (has_content || is_probe) {
		await(c, LEG0, s->now);
		await(c, LEG1, s->now);
	}
	if (s->found.is_waiting && !seq_after(end, c->sent.ack) && is_outage(c, s))
		s->found.reply = 1;
	if (is_probe && has_answered_probe(primary_leg(c), s->now))
		s->found.reply = 1; /* Linux answers one probe per 500 ms, and the gateway's own probe took that answer */
	return 0;
}

INLINE bool has_vanished(const struct conn *c) { return c->client.keep_alives > KEEP_ALIVES; }

/* time_out resets an idle connection, unless a request has arrived since the daemon's decision. */
INLINE void time_out(struct conn *c, struct step *s)
{
	if (s->now - c->client.request_at >= MIN_IDLE_TIMEOUT)
		abort_all(c, s);
}

/* keep_alive probes a silent client (RFC 9293, 3.8.4). After too many unanswered probes, it resets client and servers. */
INLINE void keep_alive(struct conn *c, struct step *s)
{
	count_keep_alive(c, s->now);
	if (has_vanished(c))
		abort_all(c, s);
	else
		s->found.probe = s->found.reply = 1;
}

#endif
