/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* All updates to the client's side of a connection: what the client has sent (struct client), what the data plane has sent to it
 * (struct sent), and how well these numbers are known after a takeover. These functions only record facts; decisions are made in
 * later files.
 *
 * "Numbers" are TCP sequence numbers. A gateway that takes a connection over has only a replicated record, whose numbers may be out
 * of date, so it treats them as estimates until the endpoints' packets confirm them; takeover.h describes that recovery. P10 and
 * similar labels name the properties in docs/ARCHITECTURE.md. */
#ifndef CORE_FRONTEND_H
#define CORE_FRONTEND_H

#include "leg.h"

/* ---- the handshake ---- */

/* record_syn records the client's first SYN. */
INLINE void record_syn(struct conn *c, const struct step *s)
{
	const struct segment *in = &s->in;

	c->client.iss = c->sent.ack = c->sent.max_edge = c->sent.sack = in->seq;
	c->client.snd_nxt = in->seq + 1;
	c->client.wscale = in->options & OPT_WSCALE ? in->wscale : 0;
	c->client.mss = mss_of(in);
	c->client.max_window = in->window;
	c->sent.max_window = 65535;
	c->client.max_edge = in->window; /* relative to sent.iss + 1, which is not known yet */
	c->opened_at = s->now;
}

/* record_syn_timestamp records the timestamp of the client's latest SYN, which the SYN-ACK will echo. */
INLINE void record_syn_timestamp(struct conn *c, const struct segment *in) { c->client.tsval = in->tsval; }

/* start_frontend starts the stream to the client with the numbers of the primary's SYN-ACK. */
INLINE void start_frontend(struct conn *c, const struct step *s)
{
	const struct leg *primary = primary_leg(c), *backup = backup_leg(c);
	__u32 iss = primary->snd_nxt;

	c->sent.iss = c->client.acked = iss;
	c->sent.end = c->client.turn = iss + 1;
	c->sent.tsval = primary->tsval;
	c->sent.wscale = primary->options & OPT_WSCALE ? primary->wscale : backup->wscale;
	c->client.max_edge += iss + 1;
	c->client.edge = c->client.max_edge;
	c->client.request_at = s->now;
	c->client.lacks_syn_ack = 1;
	if (!(c->options & OPT_WSCALE))
		c->sent.wscale = c->client.wscale = 0;
}

/* record_syn_ack_sent records a SYN-ACK to the client, whose window is not scaled. */
INLINE void record_syn_ack_sent(struct conn *c, const struct segment *out)
{
	c->sent.ack = seq_max(c->sent.ack, out->ack);
	c->sent.edge = out->ack + out->window;
	c->sent.max_edge = seq_max(c->sent.max_edge, c->sent.edge);
	c->sent.tsval = seq_max(c->sent.tsval, out->tsval);
}

/* ---- the client's segments ---- */

/* has_all_responses reports whether the client's segment acknowledges everything that the primary has sent. */
INLINE bool has_all_responses(const struct conn *c, const struct step *s) { return s->in.ack == data_sent(primary_leg(c)); }

/* record_turn records that the client has sent new data (a turn). The server's next response may begin at the acknowledgement
 * number of this segment. */
INLINE void record_turn(struct conn *c, struct step *s)
{
	struct client *client = &c->client;

	client->has_line_end = s->in.len <= LINE_END && s->in.seq != first_request(c);
	if (!client->unanswered)
		client->request = client->snd_nxt;
	client->unanswered = s->found.is_turn = 1;
	client->turn = s->in.ack;
	client->request_at = s->now;
	if (c->takeover == TAKEOVER_RECENT && has_all_responses(c, s))
		c->takeover = TAKEOVER_SETTLED;
}

/* replace_estimates handles the client's first segment after a takeover. Until now the gateway has only estimated how much
 * the client has received; the segment has the real number. */
INLINE void replace_estimates(struct conn *c, const struct segment *in)
{
	c->takeover = TAKEOVER_RECENT;
	c->client.acked = c->client.turn = in->ack;
	c->client.edge = c->client.max_edge = c->sent.end; /* initial values, which record_client() raises */
	c->sent.end = in->ack;
	if (in->options & OPT_TS &&
	    c->client.tsval - in->tsval > MSL) /* the estimate came from a server's echo, which may be arbitrarily old */
		c->client.tsval = in->tsval;
}

/* client_window returns the window advertised in a client segment, in bytes. */
INLINE __u32 client_window(const struct conn *c, const struct segment *in)
{
	return (__u32)in->window << (c->client.wscale & 15);
}

/* record_gap_report records when the client first reported its current gap. It must run before record_client(). */
INLINE void record_gap_report(struct conn *c, struct step *s)
{
	const struct segment *in = &s->in;
	bool has_same_window = in->ack == c->client.acked && in->ack + client_window(c, in) == c->client.edge;

	s->found.is_duplicate_ack = has_same_window && segment_end(in) == in->seq && !s->found.is_waiting && lacks_delivered(c);
	if ((!in->sacks && !s->found.is_duplicate_ack) || in->ack == c->client.gap)
		return;
	c->client.gap = in->ack;
	c->client.gap_at = s->now;
}

/* record_client_clock records the client's timestamp. After a long silence, the previous timestamp may appear to be newer (RFC
 * 7323, 5.5). After a takeover, the client's echo may show a later timestamp than this gateway estimated. */
FUNCTION record_client_clock(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct client *client = &c->client;
	bool was_silent = client->keep_alives || s->now - client->checked_at > MSL;

	client->tsval = was_silent ? s->in.tsval : seq_max(client->tsval, s->in.tsval);
	if (was_just_taken_over(c) && s->in.tsecr)
		c->sent.tsval = seq_max(c->sent.tsval, s->in.tsecr);
	return 0;
}

/* shift_client_clock shifts the client's timestamps forward to continue from a server's echo that is far ahead of them. Otherwise
 * that server may drop the client's segments as too old (PAWS). This happens if the server joined after the client had been
 * silent for half the timestamp range: the server saw the client's last timestamp only recently and still trusts it. */
INLINE void shift_client_clock(struct conn *c, const struct step *s)
{
	bool has_echo = s->in.options & c->options & OPT_TS;

	if (has_echo && seq_after(s->in.tsecr, c->client.tsval + MSL) && !is_client_seq_unknown(c))
		c->ts_shift += s->in.tsecr - c->client.tsval;
}

/* may_fail_paws reports whether a server may reject a client's timestamp as too old (RFC 7323, 5). A server does not record every
 * timestamp, so a clock that advances in several large steps can wrap around for only one of the servers. Such a clock must pass a
 * multiple of FAR, which an honest clock with ticks of 1 ms does only every 12 days. */
INLINE bool may_fail_paws(const struct client *client, __u32 tsval)
{
	return seq_after(client->tsval - 1, tsval) || tsval / FAR != client->tsval / FAR;
}

/* record_ambiguity records that the servers may have received different streams. One server may accept a segment that the other
 * server rejects for its window, acknowledgement number or timestamp, and two TCPs may keep different bytes of segments that
 * overlap. A client can exploit this to make either server appear hung. Loss and reordering look the same, so the segment is
 * forwarded, but this connection is no evidence of a hang (P10). A mere retransmission does not count, because
 * both servers have received its bytes before, and a hung server's delayed ACK causes one in most uploads. */
FUNCTION record_ambiguity(struct conn *c, const struct step *s)
{
	GIVEN(c, s);
	const struct segment *in = &s->in;
	struct client *client = &c->client;
	bool has_content = segment_end(in) != in->seq && seq_after(segment_end(in), client->snd_nxt);
	bool has_news = has_content || in->ack != client->acked || in->ack + client_window(c, in) != client->edge;
	bool is_out_of_order = has_news ? in->seq != client->snd_nxt : seq_after(in->seq, client->snd_nxt);
	bool may_not_fit = has_content && (seq_after(segment_end(in), c->sent.edge) || seq_after(client->acked, in->ack));
	bool may_seem_old = in->options & OPT_TS && may_fail_paws(client, in->tsval);
	bool may_lose_fin = in->flags & TCP_FIN && !in->len && awaits_header(c); /* see add_header() */

	client->is_ambiguous |= is_out_of_order || may_not_fit || may_seem_old;
	client->is_ambiguous |= may_lose_fin || in->flags & TCP_URG;
	return 0;
}

/* record_client updates the client's state from a segment. */
INLINE void record_client(struct conn *c, struct step *s)
{
	const struct segment *in = &s->in;
	struct client *client = &c->client;
	__u32 end = segment_end(in), window = client_window(c, in);

	record_ambiguity(c, s);
	if (in->options & OPT_TS)
		record_client_clock(c, s);
	client->checked_at = s->now;
	client->keep_alives = 0;
	if (seq_after(in->ack, client->acked))
		client->lacks_syn_ack = 0;
	if (seq_after(end, client->snd_nxt)) /* also true for a bare ACK that has overtaken the request */
		client->is_idle = client->ends_with_data = 0;
	client->snd_nxt = seq_max(client->snd_nxt, end);
	if (in->len && in->seq + in->len == client->snd_nxt && seq_after(end, c->sent.ack))
		client->ends_with_data = 1;
	client->edge = window_update(in->ack, window, client->acked, client->edge);
	client->acked = seq_max(client->acked, in->ack);
	client->max_edge = seq_max(client->max_edge, in->ack + window);
	c->sent.end = seq_max(c->sent.end, in->ack);
	if (window > client->max_window)
		client->max_window = window;
	if (in->flags & TCP_FIN && !seq_after(c->sent.ack, end)) {
		client->closed = 1;
		client->fin = end;
	}
}

/* advance_bases moves first_request() and first_response() along with long streams and reports whether one of them has moved. The
 * beginnings of the current request and response move too. */
INLINE bool advance_bases(struct conn *c)
{
	bool moves_requests = seq_after(c->sent.ack, first_request(c) + 2 * BASE_STEP);
	bool moves_responses = seq_after(c->client.acked, first_response(c) + 2 * BASE_STEP);

	if (moves_requests) {
		c->client.base += BASE_STEP;
		c->client.request = seq_max(c->client.request, first_request(c));
	}
	if (moves_responses) {
		c->sent.base += BASE_STEP;
		c->client.turn = seq_max(c->client.turn, first_response(c));
	}
	return moves_requests || moves_responses;
}

/* ---- segments to the client ---- */

/* record_reopening treats a request as active again when the window reopens. Otherwise the idle timeout could reset a client that
 * was waiting for a slow server before its next bytes arrive. It must run before record_sent(). */
INLINE void record_reopening(struct conn *c, const struct step *s, const struct segment *out)
{
	bool was_blocked = c->client.unanswered && !seq_after(c->sent.edge, c->sent.ack);

	if (was_blocked && out->window && !out->len)
		c->client.request_at = s->now;
}

/* record_sent records a segment to the client. Its SACK blocks end `sacked` bytes after its acknowledgement number. */
INLINE void record_sent(struct conn *c, const struct segment *out, __u32 sacked)
{
	struct sent *sent = &c->sent;

	if (out->len && seq_after(out->seq + out->len, sent->end))
		c->client.unanswered = c->client.is_idle = 0;
	sent->ack = seq_max(sent->ack, out->ack);
	sent->edge = out->ack + ((__u32)out->window << (sent->wscale & 15));
	sent->max_edge = seq_max(sent->max_edge, sent->edge);
	if (sent->max_edge - sent->ack > sent->max_window)
		sent->max_window = sent->max_edge - sent->ack;
	sent->end = seq_max(sent->end, segment_end(out));
	sent->sack = seq_max(sent->sack, out->ack + sacked);
	sent->tsval = seq_max(sent->tsval, out->tsval);
}

/* close_client schedules a FIN to the client after the data that ends at `end`. */
INLINE void close_client(struct conn *c, struct step *s, __u32 end)
{
	c->sent.closed = s->found.fin = 1;
	c->sent.fin = end + 1;
}

/* count_keep_alive records a keep-alive to the client. */
INLINE void count_keep_alive(struct conn *c, __s64 now)
{
	c->client.checked_at = now;
	c->client.keep_alives++;
}

/* ---- between two servers (detach.h, join.h) ---- */

INLINE void mark_idle(struct conn *c) { c->client.is_idle = 1; }

/* await_leg records that a request is waiting for a server and restarts the timeout for an absent daemon. */
INLINE void await_leg(struct conn *c, __s64 now)
{
	c->client.awaits_leg = 1;
	c->client.request_at = now;
}

/* record_new_leg records that a server has joined. The daemon has then confirmed the positions of both streams. */
INLINE void record_new_leg(struct conn *c)
{
	c->client.unanswered = c->client.awaits_leg = 0;
	if (was_taken_over(c))
		c->takeover = TAKEOVER_SETTLED;
}

/* ---- after a takeover (takeover.h) ---- */

/* begin_estimates sets provisional numbers, with which either server can continue alone. */
INLINE void begin_estimates(struct conn *c, const struct step *s)
{
	c->takeover = TAKEOVER_ESTIMATED;
	c->opened_at = s->now;
	c->client.is_ambiguous = 1; /* not replicated, and a recovery forwards segments unchecked */
	c->client.acked = first_response(c);
	c->sent.end = c->proof.equal_to;
}

/* is_client_silent reports whether the client of a recovering connection has acknowledged no data since the takeover. */
INLINE bool is_client_silent(const struct conn *c) { return c->client.acked == first_response(c); }

INLINE void record_kill(struct conn *c) { c->sent.is_killed = 1; }

/* record_unchecked_segment records that the client of a recovering connection is reachable. */
INLINE void record_unchecked_segment(struct conn *c, __s64 now) { c->client.checked_at = now; }

/* record_unchecked_ack keeps the client's acknowledgement number for the probes to the servers. */
INLINE void record_unchecked_ack(struct conn *c, __u32 ack) { c->client.acked = ack; }

/* record_unchecked_fin keeps the number after a FIN that a probe may carry to the servers. */
INLINE void record_unchecked_fin(struct conn *c, const struct segment *in)
{
	if (in->flags & TCP_FIN && !c->client.closed)
		c->client.fin = segment_end(in);
}

/* learn_client_end derives the end of the client's stream from a server's acknowledgement, which may confirm an unchecked FIN. */
INLINE void learn_client_end(struct conn *c, __u32 end)
{
	c->client.ends_with_data &= end == c->client.snd_nxt;
	c->client.snd_nxt = end;
	c->client.closed |= c->client.fin && c->client.fin == end;
}

/* estimate_requests learns from a server's reply to a probe how much the client has sent. */
INLINE void estimate_requests(struct conn *c, const struct step *s)
{
	const struct leg *leg = leg_at(c, s->from), *other = other_leg(c, s->from);

	learn_client_end(c, has_answered(other) ? seq_max(leg->rcv_nxt, other->rcv_nxt) : leg->rcv_nxt);
	c->client.tsval = s->in.tsecr;
}

/* estimate_client sets the client's numbers from the servers'. They are estimates until the client sends something. `end` and
 * `tsval` are the highest sequence number and timestamp that the client can have received. */
INLINE void estimate_client(struct conn *c, __u32 end, __u32 tsval)
{
	c->sent.end = end;
	c->sent.ack = c->sent.sack = common_ack(c);
	c->sent.edge = common_edge(c);
	c->sent.max_edge = seq_max(c->sent.edge, c->client.snd_nxt);
	c->sent.max_window = seq_max(c->sent.max_edge - c->sent.ack, 65535);
	c->sent.tsval = tsval;
	c->client.acked = end - MAX_FLIGHT;
	c->client.max_window = max64(c->client.max_window, c->client.mss); /* records from older builds omit the window */
	c->client.edge = c->client.max_edge = end + MAX_FLIGHT;
	c->client.request_at = c->client.checked_at = c->opened_at;
	c->client.unanswered = 1;
}

/* recover_idle_client sets the client's numbers from a detached connection's record. That client has acknowledged all data. */
INLINE void recover_idle_client(struct conn *c, const struct step *s)
{
	c->opened_at = s->now;
	estimate_client(c, c->sent.end, c->sent.tsval);
	c->client.acked = c->sent.end;
	c->takeover = TAKEOVER_SETTLED;
}

/* assume_forwarded records that the previous gateway may have forwarded the client's bytes before a given sequence number. */
INLINE void assume_forwarded(struct conn *c, __u32 end)
{
	c->client.ends_with_data &= !seq_after(end, c->client.snd_nxt);
	c->client.snd_nxt = seq_max(c->client.snd_nxt, end);
}

/* record_bypassed_data handles a server that acknowledges more than this gateway has seen from the client. Shortly after a
 * takeover the data may have passed through the other gateway, so client.snd_nxt is raised. Otherwise the segment would be
 * dropped as invalid. */
INLINE void record_bypassed_data(struct conn *c, const struct step *s)
{
	bool routes_may_differ = was_just_taken_over(c) || (was_taken_over(c) && s->now - c->opened_at < ROUTES_SETTLE);

	if (!routes_may_differ || !seq_within(s->in.ack, c->client.snd_nxt - 1, c->client.snd_nxt + MAX_FLIGHT))
		return;
	if (s->in.ack != c->client.snd_nxt)
		c->client.is_idle = 0;
	learn_client_end(c, s->in.ack); /* a bare ACK may already have revealed the number, but not the FIN */
}

/* discount_fin corrects an estimate that counted a server's FIN as a byte of data. `fin` is the number after that FIN. */
INLINE void discount_fin(struct conn *c, __u32 fin)
{
	bool counts_fin_as_data = c->sent.end == fin && seq_after(fin, data_sent(primary_leg(c)));

	if (was_just_taken_over(c) && counts_fin_as_data && !c->sent.closed)
		c->sent.end = fin - 1;
}

#endif
