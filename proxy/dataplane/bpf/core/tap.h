/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* A tap is an event that copies a segment's payload to the daemon. From the taps, proxy/streams/join follows the requests and
 * responses of a connection, so that it can rebuild the session on another server. Like packets, taps can be duplicated or
 * out of order. */
#ifndef CORE_TAP_H
#define CORE_TAP_H

#include "compare_event.h"

/* The header of a tap. It describes the payload and carries the acknowledged positions, from which the daemon detects missed
 * bytes. */
struct tap {
	__u64 digest; /* delivered.sum before the step; it ends at digest_end */
	__u32 digest_end;
	__u32 skipped;                       /* number of bytes after the payload that were not copied */
	__u32 first_request, first_response; /* the numbers of both streams' first bytes, which identify the connection */
	__u32 requests_acked;                /* the primary has the client's bytes up to here */
	__u32 responses_acked;               /* the client has the responses up to here */
	__u32 seq;           /* sequence number of the payload; with TAP_JOINING: its offset in the joining server's stream */
	__u8 kind;           /* enum tap_kind */
	__u8 flags;          /* the segment's TCP flags */
	__u8 has_changed;    /* the connection's hold or join has changed */
	__u8 attempt;        /* ID of the last join attempt */
	__u8 was_idle;       /* before the step, the connection was idle at both acknowledged numbers (detach.h) */
	__u8 is_digest_void; /* see struct delivered */
	__u8 has_acked;      /* a receiver has acknowledged data */
	__u8 padding;
	__u16 slow_backup; /* see slow_backup() in tc/events.h */
	__u16 server;      /* number of the primary's server; set by send_tap(), as is `time` */
	__u64 time;        /* time of the step, in ns of CLOCK_MONOTONIC */
};

INLINE void begin_skip(struct taps *taps, enum direction d, __u32 to)
{
	if (d == RESPONSES && to != taps->skip_to[d])
		taps->announced_end = ENDS_UNANNOUNCED;
	taps->skip_to[d] = to;
	taps->is_skipping[d] = 1;
}

/* steer_taps carries out the commands that stop the copying of payload, either up to a position or permanently. A skip whose
 * position has already passed is ignored, because it would overwrite the skip of a later message. */
INLINE void steer_taps(struct conn *c, const struct command *command)
{
	if (command->kind == COMMAND_SKIP_REQUESTS && seq_after(command->request_end, c->client.snd_nxt))
		begin_skip(&c->taps, REQUESTS, command->request_end);
	if (command->kind == COMMAND_SKIP_RESPONSES && seq_after(command->response_end, c->sent.end))
		begin_skip(&c->taps, RESPONSES, command->response_end);
	if (command->kind == COMMAND_END_TAPS)
		c->taps.is_off = 1;
}

/* continues_stream reports whether a segment has the next bytes of its direction. */
INLINE bool continues_stream(const struct conn *c, const struct step *s)
{
	return s->in.seq == (s->from == CLIENT ? c->client.snd_nxt : c->sent.end);
}

/* has_all_earlier reports whether the receiver has acknowledged all bytes before the step's payload. */
INLINE bool has_all_earlier(const struct conn *c, const struct step *s)
{
	return s->in.seq == (s->from == CLIENT ? primary_leg(c)->rcv_nxt : c->client.acked);
}

/* record_http_lengths stops copying the body of an HTTP message that begins in this step. A command from the daemon would come
 * too late for that. A skip also suppresses all earlier bytes, so it starts only if these are acknowledged; otherwise the daemon
 * could miss a retransmission that it needs. */
INLINE void record_http_lengths(struct conn *c, const struct step *s, enum direction d)
{
	if (!s->http_lengths.head)
		return;
	c->taps.skip_to[d] = http_lengths_end(s);
	c->taps.is_skipping[d] = has_all_earlier(c, s);
	if (d == RESPONSES)
		c->taps.announced_end = s->http_lengths.announced_end;
}

/* is_skipped_to reports whether the daemon needs none of a stream's next bytes before a given sequence number. */
INLINE bool is_skipped_to(const struct taps *taps, enum direction d, __u32 end)
{
	return taps->is_skipping[d] && !seq_after(end, taps->skip_to[d]);
}

/* tap_stream copies the payload of a request or response to the daemon. If a message's body is skipped, the daemon receives only
 * the headers and an empty tap for the last segment. */
INLINE void tap_stream(struct conn *c, struct step *s, enum direction d)
{
	struct taps *taps = &c->taps;

	record_http_lengths(c, s, d);
	__u32 end = s->in.seq + s->in.len, head = s->http_lengths.head < s->in.len ? s->http_lengths.head : s->in.len;
	bool is_skipped = is_skipped_to(taps, d, end) && !(s->in.flags & TCP_URG);

	if (!seq_after(taps->skip_to[d], end))
		taps->is_skipping[d] = 0;
	if (d == RESPONSES && seq_after(end, taps->skip_to[d]))
		taps->announced_end = ENDS_UNANNOUNCED; /* after 4 GiB, the stream would reach that number again */
	if (is_skipped && !head && taps->is_skipping[d])
		return;
	plan_tap(s, d == REQUESTS ? TAP_REQUEST : TAP_RESPONSE, s->in.seq);
	if (!is_skipped)
		return;
	s->effects.tap.len = head;
	s->effects.tap.skipped = s->in.len - head;
}

/* is_carried_by_probes reports whether the servers receive the client's data while the connection recovers
 * (carry_client_data). */
INLINE bool is_carried_by_probes(const struct conn *c, const struct step *s)
{
	return c->phase == PHASE_RECOVERING && s->effects.twice;
}

/* report_hold is the stage that tells the daemon when a connection enters or leaves the holding, parked or detached phase. `prev`
 * is the phase before the step. A restarted daemon asks with COMMAND_RECHECK and also learns whether the connection is idle. */
INLINE void report_hold(const struct conn *c, struct step *s, enum phase prev)
{
	bool holds = is_among(c->phase, HELD_PHASES);

	if (c->phase != prev)
		s->effects.tap.has_changed |= holds || is_among(prev, HELD_PHASES);
	if (command_of(s) == COMMAND_RECHECK)
		s->effects.tap.has_changed |= holds || c->client.is_idle;
}

/* report_tap is the stage that decides whether the daemon receives the step's payload. */
FUNCTION report_tap(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	bool is_request = s->found.forwarded && s->in.len;

	if (s->from == DAEMON)
		steer_taps(c, &s->command);
	if (is_tapped(c, s) && is_carried_by_probes(c, s))
		plan_tap(s, TAP_REQUEST, s->in.seq);
	if (!is_tapped(c, s) || !is_conn_open(c))
		return 0;
	if (is_request)
		tap_stream(c, s, REQUESTS);
	else if (s->found.pass)
		tap_stream(c, s, RESPONSES);
	if (s->found.connects && !s->effects.tap.kind)
		plan_tap(s, TAP_OPENED, s->in.seq);
	return 0;
}

INLINE bool has_tap(const struct conn *c, const struct step *s)
{
	return (is_conn_open(c) || is_carried_by_probes(c, s)) && (s->effects.tap.kind || s->effects.tap.has_changed);
}

/* is_tap_urgent reports whether a client or a joining server is waiting for the daemon. While a connection is held, the daemon
 * must learn at once that a response has ended. */
INLINE bool is_tap_urgent(const struct conn *c, const struct step *s)
{
	bool is_watched = is_among(c->phase, HELD_PHASES) || s->policy.settling;

	return is_watched || s->effects.tap.has_changed || s->effects.tap.kind == TAP_HELD;
}

/* is_tap_bulk reports whether a tap has low priority: its payload lies beyond the first HEAD bytes of a message, or comes
 * from a joining server, which retransmits what the daemon misses. */
INLINE bool is_tap_bulk(const struct conn *c, const struct step *s)
{
	__u32 kind = s->effects.tap.kind, first = kind == TAP_REQUEST ? c->client.request : c->client.turn;

	if (kind == TAP_JOINING)
		return true;
	return (kind == TAP_REQUEST || kind == TAP_RESPONSE) && s->effects.tap.len && seq_after(s->effects.tap.seq, first + HEAD);
}

/* describe_tap fills in a tap after decide(). */
INLINE void describe_tap(const struct conn *c, const struct step *s, struct tap *tap)
{
	tap->first_request = c->client.iss + 1;
	tap->first_response = c->sent.iss + 1;
	tap->requests_acked = seq_min(primary_leg(c)->rcv_nxt, data_requested(c));
	tap->responses_acked = data_acked(c);
	if (is_carried_by_probes(c, s)) { /* only the segment has numbers; the session must continue exactly there */
		tap->requests_acked = s->in.seq;
		tap->responses_acked = s->in.ack;
	}
	tap->has_acked = tap->requests_acked != first_request(c) || tap->responses_acked != first_response(c);
	tap->digest = s->effects.tap.digest;
	tap->digest_end = s->effects.tap.digest_end;
	tap->skipped = s->effects.tap.skipped;
	tap->seq = s->effects.tap.seq;
	tap->kind = s->effects.tap.kind;
	tap->flags = s->effects.tap.flags;
	tap->has_changed = s->effects.tap.has_changed;
	tap->was_idle = s->effects.tap.was_idle;
	tap->is_digest_void = c->delivered.is_void;
	tap->attempt = c->join.attempt;
}

#endif
