/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Composes the segments that a step sends. */
#ifndef CORE_EMIT_H
#define CORE_EMIT_H

#include "store.h"

INLINE void add_sack(struct segment *out, __u32 left, __u32 right)
{
	__u32 n = out->sacks;

	if (n >= SACK_BLOCKS)
		return;
	out->sacks++;
	__asm__ volatile("" : "+r"(n)); /* the compiler must not remove the mask, which the verifier needs */
	n &= SACK_BLOCKS - 1;
	out->sack[2 * n] = left;
	out->sack[2 * n + 1] = right;
}

/* new_segment clears the step's outgoing segment for the client or a leg, marks it for sending, and returns it. */
INLINE struct segment *new_segment(struct step *s, __u32 end)
{
	struct segment *out = end == CLIENT ? &s->out[CLIENT] : out_to_leg(s, end);

	__builtin_memset(out, 0, sizeof(*out));
	s->effects.send |= 1 << end;
	return out;
}

/* ---- segments to the legs ---- */

/* leg_ack returns the acknowledgement number for a server. It never covers data that the server has not sent (P2),
 * because Linux would drop the whole segment. */
INLINE __u32 leg_ack(const struct conn *c, const struct step *s, __u32 l)
{
	const struct leg *leg = leg_at(c, l);
	__u32 ack = is_client_seq_unknown(c) ? leg->acked : c->client.acked;
	bool is_difference_unreplicated = is_unconfirmed(c) && gate_holds(c) && !s->policy.stateful;

	if (runs_free(c, l)) /* a gateway that takes over without the verdict would need these bytes */
		return is_difference_unreplicated ? leg->acked : leg->snd_nxt;
	if (s->from == CLIENT)
		ack = seq_min(ack, s->in.ack); /* the client may send an old number, for example in a probe */
	if (is_shadow(c, l) && is_proving(c) && is_unconfirmed(c))
		ack = seq_min(ack, leg->acked); /* a gateway that takes over without the last shift would need the later bytes */
	return seq_min(ack, seq_min(proof_limit(c, l), leg->snd_nxt));
}

/* leg_timestamp returns the timestamp (TSval) for a server. A segment that had to wait for the ordering token carries the
 * client's latest timestamp, because the servers drop older ones (PAWS). */
INLINE __u32 leg_timestamp(const struct conn *c, const struct step *s)
{
	bool has_own = s->from == CLIENT && s->in.options & OPT_TS && s->origin != ORIGIN_DELAYED;

	return (has_own ? s->in.tsval : c->client.tsval) + c->ts_shift;
}

/* may_echo_former_primary reports whether the client's echo may date from before a failover (see continue_clock). To a server
 * with a slow clock, such an echo would suggest a round trip of minutes. */
INLINE bool may_echo_former_primary(const struct conn *c, const struct leg *leg, __u32 echo)
{
	return c->changes && leg->tsval - echo >= CLOCK_MARGIN;
}

/* leg_echo returns the timestamp echo (TSecr) for a server. Servers measure the round-trip time from echoes. An echo made up by
 * the nearby gateway would give far too short a time, and mislead the server's congestion control (P6). After the handshake, only
 * the primary therefore receives an echo, namely the client's own. Other segments carry 0, which Linux and BSD ignore.
 *
 * Without any sample, however, a shadow leg that only retransmits would double its timeout at each loss and never reset it (RFC
 * 6298, 5), while the client waits for its proof. A shadow leg that has backed off therefore receives an echo that suggests a
 * long round trip. */
INLINE __u32 leg_echo(const struct conn *c, const struct step *s, __u32 l)
{
	const struct leg *leg = leg_at(c, l);
	bool has_echo = s->from == CLIENT && s->in.options & OPT_TS && s->in.tsecr;

	if (may_be_accepting(c, leg) && !has_closed(leg))
		return was_taken_over(c) ? 0 : leg->syn_ack_tsval; /* only the previous gateway has seen the SYN-ACK */
	if (s->found.echo_age && s->from == l)
		return leg->tsval - s->found.echo_age;
	if (!has_echo || !is_primary(c, l))
		return 0;
	__u32 echo = seq_min(s->in.tsecr - leg->ts_offset, leg->tsval);

	return may_echo_former_primary(c, leg, echo) ? 0 : echo;
}

/* add_leg_sack adds a SACK block for a server, unless it covers data that the server has not sent (P2). */
INLINE void add_leg_sack(struct segment *out, const struct leg *leg, __u32 left, __u32 right)
{
	if (!seq_after(right, leg->snd_nxt))
		add_sack(out, seqmap_ack(&leg->from_server, left), seqmap_ack(&leg->from_server, right));
}

/* is_muted reports whether a server's packets are only compared or held, instead of being forwarded as they arrive. */
INLINE bool is_muted(const struct conn *c, const struct step *s, __u32 l)
{
	return is_proving(c) && (is_shadow(c, l) || is_gate_closed(c, s));
}

/* full_segment returns how far a window must reach beyond a byte for a server to send that byte at once. It is one MSS, because a
 * sender avoids small segments (RFC 9293, 3.8.6.2.1), plus one unit of the window scale, which rounding may lose. */
INLINE __u32 full_segment(const struct conn *c) { return c->client.mss + (1 << (c->client.wscale & 15)); }

/* must_catch_up reports whether leg l is a shadow leg that has sent less than was already forwarded to the client. */
INLINE bool must_catch_up(const struct conn *c, __u32 l)
{
	return is_proving(c) && is_shadow(c, l) && seq_after(c->sent.end, leg_at(c, l)->snd_nxt);
}

/* must_fill_window reports whether leg l is a shadow leg that is out of step with the primary within a small window. The servers
 * would take turns filling that window whenever their persist timers expire. Each would mistake the other's timer for its
 * round-trip time and back off further. A paused client would also round its remaining window up after each turn (RFC 7323, 2.4),
 * so this would never end. */
INLINE bool must_fill_window(const struct conn *c, const struct step *s, __u32 l)
{
	const struct leg *leg = leg_at(c, l);

	if (!is_window_small(c, c->client.acked) || !seq_after(c->client.edge, leg->snd_nxt))
		return false;
	return is_proving(c) && is_shadow(c, l) && is_gate_closed(c, s) && leg->snd_nxt != other_leg(c, l)->snd_nxt;
}

/* splits_last_segment reports whether an open window from ack to edge ends within the last segment that a server has sent. That
 * happens after a shadow leg has caught up with a slow reader. The window must not shrink then (RFC 9293, 3.8.6): lwIP 2.1 would
 * split the partly acknowledged segment and never send again. */
INLINE bool splits_last_segment(const struct conn *c, const struct leg *leg, __u32 ack, __u32 edge)
{
	bool is_open = window_field(ack, edge, c->client.wscale);

	return is_open && seq_after(leg->snd_nxt, edge) && leg->snd_nxt - edge <= full_segment(c);
}

/* needed_edge returns the right edge of the window that a server needs. A server that must catch up gets a little
 * more than the client's window. If the client has stopped reading, its window ends at the last delivered byte, and the
 * server would never send the last small segment that the comparison needs. */
INLINE __u32 needed_edge(const struct conn *c, const struct step *s, __u32 l, __u32 ack)
{
	__u32 edge = is_muted(c, s, l) ? store_window_end(c, s) : primary_window_end(c, s);

	if (must_catch_up(c, l))
		return seq_max(edge, c->sent.end + full_segment(c));
	if (must_fill_window(c, s, l))
		return edge + full_segment(c);
	if (splits_last_segment(c, leg_at(c, l), ack, edge))
		return leg_at(c, l)->snd_nxt;
	return edge;
}

/* leg_edge returns the right edge of the window that is advertised to a server. That window never exceeds the client's largest
 * window. A sender sizes its segments by the largest window that it has seen (RFC 9293, 3.8.6.2.1), and a segment that does not
 * fit the client's window waits for the persist timer. */
INLINE __u32 leg_edge(const struct conn *c, const struct step *s, __u32 l, __u32 ack)
{
	if (runs_free(c, l))
		return ack + window_bound(c);
	return seq_min(needed_edge(c, s, l, ack), ack + c->client.max_window);
}

/* must_report_gap reports whether only the data plane can tell leg l about the gap in its stream.
 *
 * Equal bytes pass a closed gate even after a gap, so normally the client reports the gap, as on a direct connection. An earlier
 * report would make the server retransmit a segment that is merely reordered. The data plane therefore waits until the client has
 * all bytes before the gap but receives none of the later bytes although both servers have sent some. A takeover leaves a gap
 * without any loss, followed by bytes that were sent moments ago. Such a gap is reported with the client's next
 * acknowledgement. */
INLINE bool must_report_gap(const struct conn *c, const struct step *s, __u32 l)
{
	const struct stream *stream = stream_at(c, l);

	if (!has_gap(stream) || !is_muted(c, s, l))
		return false;
	if (!is_gate_closed(c, s))
		return true;
	if (seq_after(stream->contiguous_end, c->client.acked) || lacks_delivered(c) || s->found.matches_ahead)
		return false;
	return seq_after(other_leg(c, l)->data_end, first_range(stream).from) && (leg_at(c, l)->has_loss || s->found.acknowledges);
}

/* report_gap sends a server a SACK block that reveals a gap in its stream. At a closed gate, the block covers only the first
 * segments after the gap. Otherwise the server would measure the short round trip to the gateway (P6). */
INLINE void report_gap(const struct conn *c, struct step *s, __u32 l)
{
	struct range block = stream_at(c, l)->ahead;

	if (is_gate_closed(c, s)) {
		block = first_range(stream_at(c, l));
		block.to = seq_min(block.to, block.from + DUP_THRESH * c->client.mss);
	}
	add_leg_sack(out_to_leg(s, l), leg_at(c, l), block.from, block.to);
}

/* add_own_sacks adds the SACK blocks that the client cannot send. The client never sees a retransmission that crossed paths with
 * its acknowledgement, so the data plane reports that duplicate (RFC 2883), and the server can undo its loss recovery. */
INLINE void add_own_sacks(const struct conn *c, struct step *s, __u32 l)
{
	if (s->from == l && s->found.repeats_acked)
		add_leg_sack(out_to_leg(s, l), leg_at(c, l), s->in.seq, s->in.seq + s->in.len);
	if (must_report_gap(c, s, l))
		report_gap(c, s, l);
}

/* acceptable_seq limits the sequence number of a bare ACK to a server's window, as tcp_acceptable_seq() does in Linux. A server
 * that is short of memory shrinks its window and may then ignore each segment beyond that window (RFC 9293, 3.10.7.4). */
INLINE __u32 acceptable_seq(const struct leg *leg, __u32 seq) { return seq_min(seq, seq_max(leg->rcv_edge, leg->rcv_nxt)); }

/* cancel_probe undoes probe_first(), because the step's segment to leg l is replaced or not sent. */
INLINE void cancel_probe(struct step *s, __u32 l) { s->effects.twice &= ~(1 << (l & 1)); }

/* to_leg sends a server a segment without payload. seq is in the client's sequence space. */
FUNCTION to_leg(struct conn *c, struct step *s, __u32 l, __u32 seq, __u32 flags)
{
	GIVEN(c, s);
	const struct leg *leg = leg_at(c, l);
	struct segment *out = out_to_leg(s, l);
	__u32 ack = leg_ack(c, s, l), edge = leg_edge(c, s, l, ack);

	cancel_probe(s, l);
	out->seq = seqmap_seq(&leg->to_server, seq, seq);
	out->ack = seqmap_ack(&leg->from_server, ack);
	out->flags = flags;
	out->len = 0;
	out->sacks = 0;
	out->window = window_field(ack, edge, leg->options & OPT_WSCALE ? c->client.wscale : 0);
	out->options = c->options & OPT_TS;
	out->tsval = leg_timestamp(c, s);
	out->tsecr = leg_echo(c, s, l);
	if (flags & TCP_ACK)
		record_ack_to_leg(c, l, ack);
	if (c->options & OPT_SACK_OK)
		add_own_sacks(c, s, l);
	s->effects.send |= 1 << (l & 1);
	return 0;
}

/* acknowledge_leg sends a server a bare ACK on the client's behalf. */
INLINE int acknowledge_leg(struct conn *c, struct step *s, __u32 l)
{
	return to_leg(c, s, l, acceptable_seq(leg_at(c, l), c->client.snd_nxt), TCP_ACK);
}

/* probe_first sends leg l the step's segment twice: first as a probe, with a sequence number that differs by `offset`. */
INLINE void probe_first(struct step *s, __u32 l, __s32 offset)
{
	s->effects.twice |= 1 << (l & 1);
	s->effects.probe_seq[leg_index(l)] = out_to_leg(s, l)->seq + offset;
}

/* reset_leg sends a RST to a server (P9). The RST carries the server's last acknowledgement number. A client cannot invalidate
 * that number for long: if the server has received more, it still owes an ACK, which triggers another RST. A RST with the client's
 * next sequence number is sent first. That one works at once if the server has received everything, also if its ACK went to the
 * previous gateway. */
FUNCTION reset_leg(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	const struct leg *leg = leg_at(c, l);
	__u32 next = acceptable_seq(leg, c->client.snd_nxt);

	to_leg(c, s, l, leg->rcv_nxt, TCP_RST);
	if (next != leg->rcv_nxt)
		probe_first(s, l, seqmap_seq(&leg->to_server, next, next) - out_to_leg(s, l)->seq);
	return 0;
}

/* reset_sender answers a packet with a RST, as a host without this connection does (RFC 9293, 3.10.7.1). */
INLINE void reset_sender(struct conn *c, struct step *s)
{
	if (s->in.flags & TCP_RST || s->from == DAEMON)
		return;
	if (s->from == CLIENT) {
		struct segment *out = new_segment(s, CLIENT);

		out->seq = s->in.ack;
		out->flags = TCP_RST;
		return;
	}
	to_leg(c, s, s->from, 0, TCP_RST);
	out_to_leg(s, s->from)->seq = s->found.wire_ack;
}

/* forward_syn sends the client's SYN to a server, without ECN. */
FUNCTION forward_syn(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	const struct leg *leg = leg_at(c, l);
	struct segment *out = out_to_leg(s, l);

	if (!is_live(leg))
		return 0;
	*out = s->in;
	out->seq = seqmap_seq(&leg->to_server, s->in.seq, s->in.seq);
	out->tsval += c->ts_shift;
	out->flags = TCP_SYN;
	out->len = 0; /* the client retransmits the data of TCP Fast Open */
	s->effects.send |= 1 << (l & 1);
	return 0;
}

/* add_header sends a server the PROXY header once the client has completed the handshake. The data plane has no retransmission
 * timer, so until the server acknowledges the header, each empty segment to the server carries it, and the server's packets are
 * answered with it.
 *
 * The exceptions are a RST and an unsolicited ACK. A server that rejects the header replies with one of them, so answering would
 * start an endless exchange. A client can cause such a rejection with crafted timestamps. */
FUNCTION add_header(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	const struct leg *leg = leg_at(c, l);
	struct segment *out = out_to_leg(s, l);
	bool client_is_connected = knows_numbers(c) && !lacks_syn_ack(c);

	if (!client_is_connected || is_suspended(c))
		return 0;
	bool may_be_rejection = s->in.flags & TCP_RST || s->found.is_unsolicited;

	if (s->from == l && !may_be_rejection && !has_bit(s->effects.send, l & 1))
		to_leg(c, s, l, c->client.iss + 1, TCP_ACK);
	if (!has_bit(s->effects.send, l & 1) || out->len || out->flags & TCP_RST)
		return 0;
	cancel_probe(s, l);
	out->seq = leg->to_server.at + leg->to_server.before;
	out->flags = TCP_ACK | TCP_PSH;
	s->effects.headers |= 1 << (l & 1);
	return 0;
}

/* ---- the segment to the client ---- */

/* trim_sack reduces one server's SACK block to the longest part that the other server has received too (P1). Otherwise the client
 * would not retransmit bytes that the other server is missing. */
INLINE void trim_sack(const struct leg *other, __u32 *from, __u32 *to)
{
	__u32 left = *from, right = *to;

	*to = seq_min(right, other->rcv_nxt);
	for (__u32 k = 0; k < SACK_BLOCKS; k++) {
		__u32 a = seq_max(left, other->sack[2 * k]), b = seq_min(right, other->sack[2 * k + 1]);

		if (k < other->sacks && seq_after(b, a) && (__s32)(b - a) > (__s32)(*to - *from)) {
			*from = a;
			*to = b;
		}
	}
}

/* was_needless reports whether a client retransmission was unnecessary for all servers: each live leg has reported a D-SACK (RFC
 * 2883) that begins at `from`. Forwarding the D-SACK lets the client undo its congestion response. A block far before the window
 * is ignored, because it only answers one of the gateway's probes. */
INLINE bool was_needless(const struct conn *c, const struct step *s, __u32 from)
{
	const struct leg *other = other_leg(c, s->from);

	if (seq_after(c->sent.ack - c->sent.max_window, from))
		return false;
	return !is_live(other) || (other->sacks && other->sack[0] == from);
}

/* common_sacks copies a server's SACK blocks to the segment to the client, omitting data that the other leg is missing. It
 * returns the number of bytes from the last acknowledgement to the end of the highest block. */
FUNCTION common_sacks(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	const struct leg *other = other_leg(c, s->from);
	__u32 top = c->sent.ack;

	for (__u32 i = 0; i < SACK_BLOCKS; i++) {
		__u32 from = s->in.sack[2 * i], to = s->in.sack[2 * i + 1];
		bool is_acked = !seq_after(from, s->in.ack); /* the usual kind of D-SACK */

		if (i >= s->in.sacks || (is_acked && !was_needless(c, s, from)))
			continue;
		s->found.reply |= is_acked;
		if (is_live(other))
			trim_sack(other, &from, &to);
		if (!seq_after(to, from))
			continue;
		add_sack(&s->out[CLIENT], from, to);
		top = seq_max(top, to);
	}
	return top - c->sent.ack;
}

/* stamp sets the timestamps of a segment to the client. They follow the primary's clock.
 *
 * A probe repeats the last timestamp. The client does not record the timestamp of a probe, so that clock could otherwise advance
 * by half its range without the client's knowledge. */
INLINE void stamp(const struct conn *c, const struct step *s, struct segment *out)
{
	const struct leg *primary = primary_leg(c);
	bool is_of_server = input_of(s) == INPUT_SERVER_SEGMENT && !(s->in.flags & TCP_RST); /* see record_server_clock() */
	bool server_has_stamped = is_of_server && s->in.options & OPT_TS;

	out->options = c->options & OPT_TS;
	if (s->found.probe && !s->found.pass)
		out->tsval = c->sent.tsval;
	else if (server_has_stamped && is_primary(c, s->from))
		out->tsval = s->in.tsval + primary->ts_offset;
	else
		out->tsval = seq_max(c->sent.tsval, clock_of(primary));
	out->tsecr = server_has_stamped ? s->in.tsecr : c->client.tsval;
}

/* recent_number chooses between a sequence number that the previous gateway replicated and a number seen in a packet. It returns
 * the replicated number if that is at most NEAR behind, and otherwise the number seen. */
INLINE __u32 recent_number(__u32 recorded, __u32 seen) { return seen - recorded > NEAR ? seen : recorded; }

/* repeats_probe reports whether the segment to the client relays a server's keep-alive or window probe. The server's number is
 * then exactly one before the client's, and some clients, such as FreeRTOS, answer no other number. */
INLINE bool repeats_probe(const struct conn *c, const struct step *s)
{
	return s->found.is_probe && s->in.seq + 1 == leg_at(c, s->from)->snd_nxt;
}

/* likely_client_ack guesses the client's last acknowledgement number before a takeover, for use in a probe. client.acked is only
 * a lower bound at that point and may be so low that a firewall which tracks windows may drop a probe based on it. */
INLINE __u32 likely_client_ack(const struct conn *c, const struct step *s)
{
	bool is_unanswered = s->now - c->opened_at > ACK_TIMEOUT;

	if (repeats_probe(c, s))
		return s->in.seq + 1;
	/* After a retransmission timeout, a server resends the first unacknowledged byte, which is the number that we need. Its
	 * earlier packets may be tail loss probes, so the replicated number is tried first. */
	if (s->from < LEGS && s->now - c->opened_at > 2 * PROBE_EVERY)
		return s->in.seq;
	if (s->from < LEGS && is_unanswered)
		return recent_number(leg_at(c, s->from)->acked, s->in.seq);
	/* The record may be stale, so keep-alives also try the server's position: as if everything had arrived, and as if a window of
	 * bytes had been lost with the previous gateway. */
	if (c->client.keep_alives % 3 == 1)
		return c->sent.end;
	if (c->client.keep_alives % 3 == 2)
		return primary_leg(c)->snd_nxt - NEAR;
	/* Masked text shifts a backup's numbers, perhaps beyond the client's. The client would not answer a probe within its
	 * window. */
	return primary_leg(c)->acked - (c->proof.has_failover_barrier ? SHORT_HEAD : 0);
}

/* bare_number returns the sequence number of a segment to the client without payload: the one that the client expects
 * next, or the previous one for a probe. */
INLINE __u32 bare_number(const struct conn *c, const struct step *s)
{
	if (s->found.probe && is_client_seq_unknown(c))
		return likely_client_ack(c, s) - 1;
	if (s->found.probe)
		return c->client.acked - 1;
	if (s->found.fin)
		return c->sent.fin - 1;
	return seq_max(c->sent.end, c->client.acked);
}

/* padding_len returns 1 if a probe keeps the byte of a server's keep-alive. Some clients, such as uIP, answer no empty probe
 * (RFC 1122, 4.2.3.6). The client must certainly have acknowledged the probe's number, so that it discards the byte. */
INLINE __u32 padding_len(const struct conn *c, const struct step *s)
{
	return s->found.is_padded && s->found.probe && !is_client_seq_unknown(c) && is_active(c, s);
}

/* changes_window reports whether the window from ack to edge has opened or closed, so that the client needs a window update. */
INLINE bool changes_window(const struct conn *c, __u32 ack, __u32 edge)
{
	bool opens = (__s32)(edge - c->sent.edge) >= 1 << (c->sent.wscale & 15);
	bool closes = edge == ack && seq_after(c->sent.edge, ack);

	return !seq_after(c->sent.ack, ack) && (opens || closes);
}

/* has_closed_idle reports whether only one server of a stateful service has closed an idle connection, and the daemon has not yet
 * determined why. Servers' idle timeouts never expire at the same moment. */
INLINE bool has_closed_idle(const struct conn *c, const struct step *s, __u32 l)
{
	const struct leg *leg = leg_at(c, l);

	if (!s->policy.stateful || !has_closed(leg) || leg->close_confirmed)
		return false;
	if (!has_two_legs(c) || has_closed(other_leg(c, l)) || c->client.closed)
		return false;
	return !c->client.unanswered && common_ack(c) == c->client.snd_nxt;
}

/* must_pause_client reports whether the client receives a window of 0: during a freeze, or while only one stateful server has
 * closed an idle connection. In the second case only one server could execute a new request, and the other server would become
 * stale. Closing the window is better than dropping the request, which would cause a retransmission timeout. */
FUNCTION must_pause_client(const struct conn *c, const struct step *s)
{
	GIVEN(c, s);
	return s->policy.frozen || has_closed_idle(c, s, LEG0) || has_closed_idle(c, s, LEG1);
}

/* is_client_due reports whether the client must be sent a segment even if the acknowledgement number and window are unchanged. */
INLINE bool is_client_due(const struct step *s) { return s->found.pass || s->found.reply || s->found.fin; }

/* to_client sends the client anything new: payload, a FIN, an acknowledgement, or a window update. */
FUNCTION to_client(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct findings *found = &s->found;
	struct segment *out = &s->out[CLIENT];
	__u32 ack = common_ack(c), edge = must_pause_client(c, s) ? ack : common_edge(c), sacked = 0;

	if (has_bit(s->effects.send, CLIENT))
		return 0;                                  /* the client receives a SYN-ACK instead */
	if (found->probe && !is_client_seq_unknown(c)) /* the client ignores a probe's window, so it must open in a later segment */
		edge = seq_min(edge, seq_max(c->sent.edge, ack));
	out->sacks = 0;
	if (s->in.sacks && s->from < LEGS && s->in.ack == ack)
		sacked = common_sacks(c, s);
	if (seq_after(c->sent.fin - 1, c->sent.end))
		found->fin = 0; /* the client must receive all data before the FIN */
	bool acknowledges_more = seq_after(ack, c->sent.ack) || (sacked && seq_after(ack + sacked, c->sent.sack));

	if (!is_client_due(s) && !acknowledges_more && !changes_window(c, ack, edge))
		return 0;
	out->seq = found->pass ? s->in.seq : bare_number(c, s);
	out->len = found->pass ? s->in.len : padding_len(c, s);
	out->flags = TCP_ACK | (found->pass ? s->in.flags & (TCP_PSH | TCP_URG) : 0);
	bool is_last = c->sent.closed && out->seq + out->len == c->sent.fin - 1;

	if (is_last && (found->pass || found->fin) && !found->probe)
		out->flags |= TCP_FIN;
	out->ack = ack;
	out->window = window_field(ack, edge, c->sent.wscale);
	stamp(c, s, out);
	if (found->pass)
		record_delivered(c, s);
	record_reopening(c, s, out);
	record_sent(c, out, sacked);
	s->effects.send |= 1 << CLIENT;
	return 0;
}

/* send_syn_ack sends the SYN-ACK to the client, with the smaller window and MSS of both servers. */
FUNCTION send_syn_ack(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	const struct leg *primary = primary_leg(c), *backup = backup_leg(c);
	struct segment *out = new_segment(s, CLIENT);

	out->seq = c->sent.iss;
	out->ack = c->client.iss + 1;
	out->flags = TCP_SYN | TCP_ACK;
	out->window = is_live(backup) && backup->window < primary->window ? backup->window : primary->window;
	out->mss = announced_mss(c);
	out->wscale = c->sent.wscale;
	stamp(c, s, out);
	out->tsecr = c->client.tsval; /* echo the latest SYN, so that time spent on a silent server is not measured as RTT */
	out->options = c->options;
	record_syn_ack_sent(c, out);
	return 0;
}

/* ---- resets ---- */

INLINE void reset_client(struct conn *c, struct step *s, __u32 seq, __u32 ack)
{
	struct segment *out = new_segment(s, CLIENT);

	out->seq = seq;
	out->ack = ack;
	out->flags = TCP_RST | TCP_ACK;
	enter(c, PHASE_CLOSED);
}

/* refuse resets the client, because no server accepts the connection. */
INLINE void refuse(struct conn *c, struct step *s) { reset_client(c, s, 0, c->client.iss + 1); }

/* abort_leg resets a server at the end of the connection. */
INLINE void abort_leg(struct conn *c, struct step *s, __u32 l)
{
	if (!is_live(leg_at(c, l)))
		return;
	set_leg_state(c, l, LEG_DROPPED);
	reset_leg(c, s, l);
}

/* abort_all resets the client and both servers. */
FUNCTION abort_all(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	for (__u32 l = 0; l < LEGS; l++)
		abort_leg(c, s, l);
	/* The client accepts only the number that it expects. It answers a higher one with a challenge ACK (RFC 5961, 3.2). */
	reset_client(c, s, seq_max(c->sent.end, c->client.acked), c->sent.ack);
	return 0;
}

#endif
