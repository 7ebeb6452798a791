/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* decide() makes two servers look like one: it takes a packet and a connection, and returns the
 * segments to send.
 *
 * These rules always hold; e2e/model checks them after each step:
 *   P1  The plane acknowledges a client's byte, by ACK or SACK, only when every living leg has it.
 *   P2  No server gets an acknowledgement of data that it has not sent, or data that the client
 *       has not sent.
 *   P3  The client gets one server's answer up to a point, and from there the other server's only
 *       if that continues the same answer. If this is unknown, the plane resets the connection.
 *   P4  A FIN or RST of one server does not end the connection while the other server goes on.
 *   P5  The plane accepts only packets whose numbers the endpoints would accept.
 *
 * There are no timers. An endpoint that waits retransmits, and the plane uses that packet to find
 * out which server causes the wait. */
#ifndef DECIDE_H
#define DECIDE_H

#include "conn.h"

#ifdef __bpf__
/* The verifier checks a global function once, instead of once for each caller. */
#define FUNCTION __attribute__((noinline)) int
#define INLINE static __attribute__((always_inline)) inline
#define MISTAKE(m) 0
#else
#define FUNCTION static int
#define INLINE static inline
/* Faults that the model can insert, to show that its checks detect them. */
enum mistake {
	NO_MISTAKE,
	ACK_OF_ONE,           /* the plane acknowledges what only one server has */
	SACK_OF_ONE,
	WINDOW_OF_ONE,
	ACK_OF_UNSENT,        /* a server gets an acknowledgement of data that it has not sent */
	SPLICE_ANYTHING,      /* after a change of servers, a different answer continues the primary's */
	END_OF_ONE,           /* the FIN of one server ends the connection, although the other server goes on */
	RESET_OF_ONE,
	ANY_CLIENT_NUMBERS,   /* sequence numbers of the client are not checked */
	ANY_SERVER_NUMBERS,
	ANY_RESET_NUMBER,
	SILENCE_COUNTS,       /* a leg is dropped while the network is down */
	SLOW_FOREVER,         /* a slow server is never dropped */
	DEAD_FOREVER,         /* a dead server is never dropped */
	DUPLICATES_UNANSWERED, /* a duplicate ACK of a server does not reach the client */
	PROBES_UNANSWERED,    /* a keep-alive of a server does not reach the client */
	KEEP_ALIVES_FAIL,     /* nobody answers the client's keep-alives while the servers are silent */
	DROPPED_SILENTLY,     /* a dropped server gets no RST */
	REFUSAL_IS_SILENCE,
	CLOCK_GOES_BACK,      /* timestamps decrease after a change of servers */
	HOLES_STAY,           /* servers do not retransmit data that the comparison lacks */
	ANSWERS_NEVER_END,    /* a difference between two answers also counts for later answers */
	ANY_BACKUP_REPLACES,  /* a silent primary is dropped although the backup cannot continue its answer */
	SHORT_ANSWER_HANGS,   /* the client waits for a new primary whose different answer was shorter */
	DROPPED_ALONE,        /* stateful service: the plane drops a leg without a decision of the process */
	INACTIVE_ANSWERS,     /* the client gets packets of a server that is not active */
	END_UNCHECKED,        /* the active server's FIN ends the connection although the server may have failed */
	FROZEN_FLOWS,         /* new data are forwarded during a freeze */
	MISTAKES,
};
static enum mistake mistake;
#define MISTAKE(m) (mistake == (m))
#endif

/* The verifier assumes that pointer arguments of a global function may be null. */
#define GIVEN(c, s) do { if (!(c) || !(s)) return 0; } while (0)

#define PATIENCE 150    /* ms that the plane waits for a server's acknowledgement before it probes the server */
#define PROBE_EVERY 1000  /* ms between two probes if the first one was not answered */
#define PROBE_AGAIN 500   /* ms between two probes if the first one was answered; Linux ignores earlier ones */
#define STILL 200       /* ms without new data after which an answer counts as complete */
#define ROUTES_SETTLE 120000  /* ms after a takeover in which client data may still reach servers through the former gateway (maximum RTO) */
#define MAX_FLIGHT (4 << 20)  /* maximum number of unacknowledged bytes that the former gateway may have sent */
#define DOWNLOAD (128 << 10)  /* bytes after which an answer counts as a download; shorter ones are more often pages that differ further down */
#define END_DELAY 1000  /* ms after the primary's FIN until a backup is dropped that has sent more data, but nothing new in this time */
#define PRIMARY_OUTAGE 120000 /* ms that a connection keeps both legs although its irreplaceable primary is silent */
#define OUTAGE 900000   /* ms that the plane answers the client's keep-alives for silent servers; Linux retransmits as long (tcp_retries2) */
#define HOLD 3000       /* ms after a change of the primary in which its answer waits for the result of the comparison */

INLINE int after(__u32 a, __u32 b) { return (__s32)(a - b) > 0; }
INLINE __u32 later(__u32 a, __u32 b) { return after(a, b) ? a : b; }
INLINE __u32 earlier(__u32 a, __u32 b) { return after(a, b) ? b : a; }

/* leg_at returns a leg. It hides the index from the compiler, which would otherwise remove the
 * mask that the verifier needs. */
INLINE struct leg *leg_at(struct conn *c, __u32 l)
{
	__asm__ volatile("" : "+r"(l));
	return &c->leg[l & 1];
}

/* is_down reports whether leg l's server is not up (step.down), but the other leg's server is. */
INLINE int is_down(const struct step *s, __u32 l) { return (s->down & 3) == (1 << (l & 1)); }

#include "stateful.h"

/* data_sent returns the end of the data that the server has sent, as far as the plane knows. */
INLINE __u32 data_sent(const struct leg *x) { return x->ended ? x->fin - 1 : x->data_end; }

/* must_repeat reports whether a server must retransmit data that the plane has missed, even if the client has
 * them from the other server. The process needs the first COMPARED bytes of each answer to compare them. */
INLINE int must_repeat(const struct conn *c, const struct leg *x, __u32 l)
{
	return c->compared && !MISTAKE(HOLES_STAY) && (l != c->primary || c->spliced) && !after(x->data_end, c->answer + COMPARED);
}

/* ack_limit returns the highest acknowledgement number that the plane may send to a server. If the
 * process still needs missing data, this is the beginning of the first gap. */
INLINE __u32 ack_limit(const struct conn *c, const struct leg *x, __u32 l)
{
	if (!must_repeat(c, x, l) || (x->ended && x->data_end == x->fin - 1))
		return x->snd_nxt;
	return x->data_end;
}

/* acknowledged returns the number up to which every living leg has acknowledged the client's data. */
INLINE __u32 acknowledged(const struct conn *c)
{
	const struct leg *a = &c->leg[0], *b = &c->leg[1];

	if (MISTAKE(ACK_OF_ONE))
		return c->leg[c->primary & 1].rcv_nxt;
	if (!a->up || !b->up)
		return a->up ? a->rcv_nxt : b->rcv_nxt;
	return earlier(a->rcv_nxt, b->rcv_nxt);
}

/* window_edge returns the smallest right edge of the windows of all living legs. */
INLINE __u32 window_edge(const struct conn *c)
{
	const struct leg *a = &c->leg[0], *b = &c->leg[1];
	__u32 edge;

	if (!a->up || !b->up || MISTAKE(WINDOW_OF_ONE))
		edge = a->up ? a->rcv_edge : b->rcv_edge;
	else
		edge = earlier(a->rcv_edge, b->rcv_edge);
	return later(edge, acknowledged(c));
}

/* new_edge returns the right edge of an endpoint's window after a segment. Without new acknowledged
 * data, only a window of 0 can move the edge back: Linux sends it when it has no memory. */
INLINE __u32 new_edge(const struct segment *in, __u32 acked, __u32 edge, __u32 window)
{
	__u32 now = in->ack + window;

	if (after(acked, in->ack) || (acked == in->ack && window && !after(now, edge)))
		return edge;
	return now;
}

INLINE __u16 window_field(__u32 ack, __u32 edge, __u8 scale)
{
	__u32 w = after(edge, ack) ? (edge - ack) >> (scale & 15) : 0;

	return w > 65535 ? 65535 : w;
}

INLINE void add_sack(struct segment *o, __u32 left, __u32 right)
{
	__u32 n = o->sacks;

	if (n >= SACK_BLOCKS)
		return;
	o->sacks++;
	__asm__ volatile("" : "+r"(n));
	n &= SACK_BLOCKS - 1;
	o->sack[2 * n] = left;
	o->sack[2 * n + 1] = right;
}

/* ---- packets to the legs ---- */

/* echo returns the timestamp echo (TSecr) of a segment to a leg: the server's own last timestamp. Only if the plane
 * forwards a client's acknowledgement of data to the primary, it returns the echo that the client has sent. */
INLINE __u32 echo(const struct conn *c, const struct step *s, const struct leg *x, __u32 l)
{
	__u32 seen = s->in.tsecr - x->ts_offset;

	if (s->from != CLIENT || l != c->primary || s->in.ack == c->irs + 1 || after(seen, x->tsval))
		return x->tsval;
	return seen;
}

/* to_leg sends a segment to a leg. seq is a number that the client sees. An acknowledgement of data that the leg has
 * not sent is lowered, because Linux would drop the whole segment. The right edge of the window stays the same. */
FUNCTION to_leg(struct conn *c, struct step *s, __u32 l, __u32 seq, __u32 flags)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, l);
	struct segment *o = l & 1 ? &s->out[LEG1] : &s->out[LEG0];
	__u32 ack = MISTAKE(ACK_OF_UNSENT) ? c->acked : earlier(c->acked, ack_limit(c, x, l));

	if (s->from == CLIENT && !(flags & TCP_RST) && after(ack, s->in.ack))
		ack = s->in.ack; /* the client has sent an old acknowledgement number, for example in a probe */
	o->seq = seq;
	o->ack = ack - x->delta;
	o->flags = flags;
	o->len = 0;
	o->sacks = 0;
	o->window = window_field(ack, c->edge, x->options & OPT_WSCALE ? c->client_wscale : 0);
	o->options = c->options & OPT_TS;
	o->tsval = s->from == CLIENT && s->in.options & OPT_TS ? s->in.tsval : c->tsval;
	o->tsecr = echo(c, s, x, l);
	if (flags & TCP_ACK) {
		x->acked = later(x->acked, ack);
		x->data_end = later(x->data_end, ack); /* the server will not retransmit acknowledged data */
	}
	if (ack == x->data_end && after(earlier(x->ahead_end, c->acked), x->ahead))
		add_sack(o, x->ahead - x->delta, earlier(x->ahead_end, c->acked) - x->delta);
	s->send |= 1 << (l & 1);
	return 0;
}

/* reset_leg sends a RST to a server. If the server expects another sequence number than seq, it
 * sends a challenge ACK (RFC 5961), and the plane replies with a RST that has the right number. */
INLINE void reset_leg(struct conn *c, struct step *s, __u32 l, __u32 seq)
{
	if (!MISTAKE(DROPPED_SILENTLY))
		to_leg(c, s, l, seq, TCP_RST);
}

/* ---- changes of servers ---- */

/* continues reports whether the primary's segment may follow the part of the former primary's
 * answer that the client has: 1 yes, 0 not known yet, -1 no. */
INLINE int continues(const struct conn *c, const struct step *s)
{
	__u32 to = earlier(c->splice, s->in.seq + s->in.len);

	if (!c->spliced || MISTAKE(SPLICE_ANYTHING))
		return 1;
	if (after(to, c->answer + COMPARED))
		to = c->answer + COMPARED;
	if (c->differs && after(c->splice, c->unlike)) /* wait before a reset, because the client's ACK of the whole answer may be delayed */
		return s->now - c->spliced_at < STILL ? 0 : -1;
	if (!after(to, c->alike))
		return 1;
	if (c->compared && s->process)
		return s->now - c->spliced_at < HOLD ? 0 : -1;
	return s->unlike_service ? -1 : 1;
}

/* is_alike reports whether the whole part of the current answer that is compared is equal. */
INLINE int is_alike(const struct conn *c) { return !after(c->answer + COMPARED, c->alike); }

/* alike_to reports whether the answers count as equal up to a number. Answers that were not
 * compared count as equal unless earlier answers of the service differed. */
INLINE int alike_to(const struct conn *c, const struct step *s, __u32 to)
{
	if (c->differs && after(to, c->unlike))
		return 0;
	if (after(to, c->answer + COMPARED))
		to = c->answer + COMPARED;
	return !after(to, c->alike) || (!(c->compared && s->process) && !s->unlike_service);
}

/* unlike_to reports whether the answers are known to differ before a number. Answers that were not
 * compared count as different if earlier answers of the service differed. */
INLINE int unlike_to(const struct conn *c, const struct step *s, __u32 to)
{
	return (c->differs && after(to, c->unlike)) ||
	       (after(earlier(to, c->answer + COMPARED), c->alike) && s->unlike_service && !(c->compared && s->process));
}

/* both_quiet reports whether both answers seem to be complete: neither server has sent new data lately. */
INLINE int both_quiet(const struct step *s, const struct leg *x, const struct leg *y)
{
	return s->now - x->data_at > STILL && s->now - y->data_at > STILL;
}

/* only_greeted reports whether the servers have only sent different greetings, and the client has that of leg x. */
INLINE int only_greeted(const struct conn *c, const struct step *s, const struct leg *x, const struct leg *y)
{
	return c->differs && c->snd_nxt == c->iss + 1 && c->acked == data_sent(x) && c->acked != c->irs + 1 && both_quiet(s, x, y);
}

/* is_irreplaceable reports whether leg l is the primary of a stateless connection whose backup cannot continue the
 * answer, because the client has different data. The answer is over if both servers stop at the same number, and the
 * backup has closed or has the next request. Right after a takeover the plane does not know, so it tries the backup. */
FUNCTION is_irreplaceable(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	const struct leg *x = leg_at(c, l), *y = leg_at(c, l + 1);
	int over = c->acked - data_sent(y) <= c->fin_sent && (y->ended || after(y->rcv_nxt, x->rcv_nxt));

	if (s->stateful || c->state == CONN_RESUMING || c->resumed == 1 || MISTAKE(ANY_BACKUP_REPLACES))
		return 0;
	return (l & 1) == c->primary && unlike_to(c, s, c->sent_end) && !over;
}

/* falls_short reports whether a new primary has completed an answer that is different from the client's, and shorter.
 * This server never sends the data at which forward_answer() would reset the connection. While the answer may still
 * grow, the leg counts as behind, so that the process sends EVENT_RECHECK. */
FUNCTION falls_short(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, c->primary), *former = leg_at(c, c->primary + 1);

	if (s->stateful || c->resumed == 1 || !unlike_to(c, s, c->splice) || !after(earlier(c->splice, data_sent(former)), data_sent(x)))
		return 0;
	x->behind = BEHIND;
	x->behind_at = later(x->data_at, former->data_at);
	if (!s->lost && (s->in.flags & (TCP_SYN | TCP_RST) || s->from == !c->primary))
		return 0; /* the packet may be forged (P5) */
	return (x->ended || !s->process || both_quiet(s, x, former)) && !MISTAKE(SHORT_ANSWER_HANGS);
}

/* align changes a leg's constants so that the client sees the server's next byte at number `end`.
 * This is necessary after answers of different lengths. */
INLINE void align(struct leg *y, __u32 end)
{
	__u32 by = end - data_sent(y);

	y->delta += by;
	y->snd_nxt += by;
	y->fin += by;
	y->data_end = y->ahead = y->ahead_end = y->acked = end;
}

/* change_primary makes leg `to` the primary, and records up to where the client has the former primary's answer. The
 * new primary's timestamps continue from the last one that the client has seen, because the client would drop older
 * ones (PAWS, RFC 7323, 5). */
FUNCTION change_primary(struct conn *c, struct step *s, __u32 to)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, to + 1), *y = leg_at(c, to);

	if (c->state == CONN_RESUMING)
		return 0; /* resumed() will choose the primary */
	c->primary = to & 1;
	if (c->changes < 255)
		c->changes++;
	if (!MISTAKE(CLOCK_GOES_BACK))
		y->ts_offset = c->clock + 1 - y->tsval;
	if (only_greeted(c, s, x, y))
		align(y, data_sent(x));
	c->splice = c->resumed ? later(c->sent_end, data_sent(x)) : c->sent_end;
	c->spliced = after(c->splice, c->answer);
	if (c->differs & DIFFERS_LENGTH) {
		c->spliced = 1;
		c->unlike = c->splice - 1;
	}
	return 0;
}

/* drop_leg drops a leg and resets the server's connection. If the leg was the primary, the other one becomes it. For
 * a stateful service it only reports the leg to the process, until the process orders to drop it (leg.gone). */
FUNCTION drop_leg(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, l);

	if (!x->gone) {
		report_lost(c, s, l);
		if (s->stateful && !MISTAKE(DROPPED_ALONE))
			return 0;
	}
	x->up = 0;
	if (s->from != (l & 1) || !(s->in.flags & TCP_RST))
		reset_leg(c, s, l, x->rcv_nxt);
	if (leg_at(c, l + 1)->up && c->primary == (l & 1))
		change_primary(c, s, l + 1);
	return 0;
}

/* abort_all resets the client and both servers. */
FUNCTION abort_all(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct segment *o = &s->out[CLIENT];

	for (__u32 l = 0; l < LEGS; l++)
		if (leg_at(c, l)->up) {
			leg_at(c, l)->up = 0;
			reset_leg(c, s, l, c->snd_nxt);
		}
	__builtin_memset(o, 0, sizeof(*o));
	o->seq = later(c->sent_end, c->acked);
	o->ack = c->sent_ack;
	o->flags = TCP_RST | TCP_ACK;
	s->send |= 1 << CLIENT;
	c->state = CONN_CLOSED;
	return 0;
}

/* ---- which server causes a wait? ---- */

INLINE void wait_for(struct leg *x, __u32 now)
{
	if (!x->waited) {
		x->waited = 1;
		x->waited_at = now;
	}
}

/* leg_to_drop returns the leg that the plane must drop because leg l is silent, or NOBODY. The client waits for an
 * irreplaceable primary. After PRIMARY_OUTAGE it changes servers if it seems to be between two answers. Otherwise it
 * loses the backup, which would answer its keep-alives for ever. */
FUNCTION leg_to_drop(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	if (!is_irreplaceable(c, s, l))
		return l;
	const struct leg *x = leg_at(c, l), *y = leg_at(c, l + 1);

	if (s->now - x->waited_at <= PRIMARY_OUTAGE)
		return NOBODY;
	return data_sent(y) == c->sent_end || only_greeted(c, s, x, y) ? l : l + 1;
}

/* probe_leg probes a server. If this step already sends the server a packet, that packet is the probe; otherwise the
 * plane sends a keep-alive. If the other server has sent something since the wait began, it drops the leg after two
 * unanswered probes, a second apart, or at once if the server is down. leg_to_drop() has an exception. */
FUNCTION probe_leg(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, l), *y = leg_at(c, l + 1);

	wait_for(x, s->now);
	if (x->probes && after(x->probed_at, y->received_at) && !MISTAKE(SILENCE_COUNTS))
		x->probes = x->behind = 0; /* both are silent, so the network is down */
	if (!MISTAKE(DEAD_FOREVER) && y->up && !is_down(s, l + 1) && !after(x->waited_at, y->received_at) && (is_down(s, l) || (x->probes >= 2 && s->now - x->probed_at >= PROBE_EVERY))) {
		__u32 lost = leg_to_drop(c, s, l);

		if (lost != NOBODY)
			return drop_leg(c, s, lost);
	}
	if (s->now - x->probed_at < (x->probes ? PROBE_EVERY : PROBE_AGAIN))
		return 0;
	x->probes++;
	x->probed_at = s->now;
	if (!(s->send & 1 << (l & 1)))
		to_leg(c, s, l, x->rcv_nxt - 1, TCP_ACK);
	return 0;
}

/* lacks_answer reports whether leg x has sent less of an answer than leg y, although the client
 * has all that x has sent. For a backup this matters only if the other server has closed. */
INLINE int lacks_answer(const struct conn *c, const struct step *s, const struct leg *x, const struct leg *y, __u32 l)
{
	if (x->ended || after(x->snd_nxt, c->acked))
		return 0;
	if (y->ended && !after(c->snd_nxt, y->rcv_nxt) && (c->ended || (after(c->request_at, y->data_at) && !after(c->request_at, y->ended_at))))
		return 1; /* the other server has answered the client's last segment with a FIN */
	return !unlike_to(c, s, x->data_end) && (y->ended || l == c->primary) && after(y->data_end, x->snd_nxt);
}

INLINE int is_full(const struct conn *c, const struct leg *x) { return !window_field(x->rcv_nxt, x->rcv_edge, c->wscale); }

/* is_blocked reports whether the client's window leaves a server no room for another full segment. */
INLINE int is_blocked(const struct conn *c, const struct leg *x) { return !after(c->edge, x->snd_nxt + x->mss); }

/* is_behind reports whether leg l is behind the other one: it has acknowledged less, its window is closed, or
 * it has sent less of the answer. A closed window does not count if the other server's is closed too, if
 * the client's window stops this server's answer, or if this server has sent more than the other one. */
FUNCTION is_behind(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	const struct leg *x = leg_at(c, l), *y = leg_at(c, l + 1);
	int full = is_full(c, x);

	return (!(full && (is_full(c, y) || is_blocked(c, x) || after(x->snd_nxt, y->snd_nxt))) && (after(y->rcv_nxt, x->rcv_nxt) || (full && after(y->rcv_edge, x->rcv_edge)))) ||
	       lacks_answer(c, s, x, y, l & 1);
}

/* is_slow reports whether a server has been behind for longer than lag_limit. If it lacks data of the client, the
 * limit is four times as long until the client has retransmitted them. It is 16 times as long if a stateful server
 * only has a closed window: both programs may wait for the same lock, but have buffered different amounts. Both
 * servers must have sent packets in the meantime, which shows that the network works. */
FUNCTION is_slow(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, l), *y = leg_at(c, l + 1);
	int lacks_data = x->behind == BEHIND && after(y->rcv_nxt, x->rcv_nxt);
	int full = s->stateful && is_full(c, x) && !after(y->snd_nxt, x->snd_nxt);

	if (lacks_data && s->from == CLIENT && !after(s->in.seq, x->rcv_nxt)) {
		x->behind = BEHIND_REPEATED;
		return 0;
	}
	return x->behind && !is_down(s, l + 1) && s->now - x->behind_at > s->lag_limit * (full ? 16 : lacks_data ? 4 : 1) &&
	       !after(x->behind_at + (c->resumed ? 0 : PROBE_EVERY), earlier(x->received_at, y->received_at));
}

/* is_overtaken reports whether leg l is a stateless primary that has paused for a third of lag_limit within a
 * download, which the backup has continued. The servers then change roles. This keeps both legs, so it can be done
 * earlier than dropping one. A proxy hides such a pause with its buffers. */
FUNCTION is_overtaken(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	const struct leg *x = leg_at(c, l), *y = leg_at(c, l + 1);

	if (s->stateful || (l & 1) != c->primary || c->differs || !is_alike(c) || !after(c->sent_end, c->answer + DOWNLOAD))
		return 0;
	return x->behind && s->now - x->behind_at > s->lag_limit / 3 && lacks_answer(c, s, x, y, l & 1) && !y->behind && !is_down(s, l + 1);
}

/* check_progress checks whether a server causes a wait, and probes, replaces or drops it if so. */
FUNCTION check_progress(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, l), *y = leg_at(c, l + 1);

	if (!x->up || !y->up || c->state == CONN_FINISHED)
		return 0;
	int behind = is_behind(c, s, l);
	/* The primary may have failed if the backup has sent data that the client has not
	 * acknowledged. The backup may have failed if the primary has sent more data or a FIN. */
	int lost = after(y->snd_nxt, l == c->primary ? c->acked : x->data_end) || y->ended > x->ended;

	if (behind && (is_down(s, l) || is_slow(c, s, l)) && !is_irreplaceable(c, s, l) && !MISTAKE(SLOW_FOREVER))
		return drop_leg(c, s, l);
	if (is_overtaken(c, s, l))
		return change_primary(c, s, l + 1);
	if (behind || lost || (x->waited && (is_down(s, l) || s->now - x->waited_at > PATIENCE)))
		return probe_leg(c, s, l);
	return 0;
}

/* check_legs checks whether either server causes a wait. It runs when an endpoint retransmits, and on EVENT_RECHECK. */
INLINE void check_legs(struct conn *c, struct step *s)
{
	check_progress(c, s, 0);
	check_progress(c, s, 1);
}

/* ---- ends ---- */

/* settle_end decides whether a server's FIN closes the client's connection. It does if the other server has closed at
 * the same number, or has no leg. If the other server has sent more of the same answer, the connection continues with
 * that server. If the answers differ, the primary's FIN counts. */
FUNCTION settle_end(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, l), *y = leg_at(c, l + 1);

	if (s->stateful)
		return settle_active_end(c, s, l);
	if (x->up && c->fin_sent && after(data_sent(x), c->fin_seq - 1))
		return drop_leg(c, s, l); /* the server has sent data after the end of the client's connection */
	if (!x->up || !x->ended || c->fin_sent)
		return 0;
	__u32 last = x->fin - 1;

	/* After a takeover, data_sent(y) may be one too high, because it can include a FIN. Payload
	 * at this number shows that it does not. */
	int data = s->from < LEGS && s->in.len && after(s->in.seq + s->in.len, last);
	int more = y->up && after(data_sent(y), last + (c->resumed == 1 && !data));

	if (more && (l != c->primary || last == c->answer || alike_to(c, s, last)))
		return drop_leg(c, s, l);
	/* If a process runs, it has checked the server's port and would have reported a crash by
	 * now, so a shorter delay is enough. */
	__u32 enough = s->process ? END_DELAY : HOLD;

	if (y->up && l == c->primary && (unlike_to(c, s, last) ? y->snd_nxt - y->ended != last : more && s->now - later(x->ended_at, y->data_at) >= enough))
		drop_leg(c, s, l + 1);
	if (!y->up || (y->ended && y->fin == x->fin) || MISTAKE(END_OF_ONE)) {
		c->fin_sent = s->fin = 1;
		c->fin_seq = x->fin;
	}
	return 0;
}

/* leg_ended records a server's FIN. If the other server of a stateless service has not closed, the process checks
 * this server's port. If the port refuses connections, the program has exited, and the leg is dropped. */
FUNCTION leg_ended(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, l), *y = leg_at(c, l + 1);
	__u32 end = s->in.seq + s->in.len + 1;

	if (!x->ended)
		x->ended_at = s->now;
	x->ended = 1;
	x->fin = end;
	x->data_end = earlier(x->data_end, end - 1); /* after a takeover, data_end and sent_end may include the FIN */
	if (c->resumed == 1 && c->sent_end == end && !c->fin_sent)
		c->sent_end = end - 1;
	if (y->up && !y->ended && !c->fin_sent && !s->stateful)
		s->check |= 1 << (l & 1);
	return 0;
}

/* ---- the packet to the client ---- */

/* common_sacks copies a server's SACK blocks to the packet to the client, without data that the other leg lacks (P1),
 * and without D-SACKs (RFC 2883), which would make the client undo its congestion response. */
FUNCTION common_sacks(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	struct leg *y = leg_at(c, l + 1);
	struct segment *o = &s->out[CLIENT];
	__u32 top = c->sent_ack;

	o->sacks = 0;
	for (__u32 i = 0; i < SACK_BLOCKS; i++) {
		__u32 left = s->in.sack[2 * i], right = s->in.sack[2 * i + 1], from = left, to = right;

		if (i >= s->in.sacks || !after(left, s->in.ack))
			continue;
		if (y->up && !MISTAKE(SACK_OF_ONE)) {
			to = earlier(right, y->rcv_nxt);
			for (__u32 k = 0; k < SACK_BLOCKS; k++) {
				__u32 a = later(left, y->sack[2 * k]), b = earlier(right, y->sack[2 * k + 1]);

				if (k < y->sacks && after(b, a) && (!after(to, from) || b - a > to - from)) {
					from = a;
					to = b;
				}
			}
		}
		if (!after(to, from))
			continue;
		add_sack(o, from, to);
		top = later(top, to);
	}
	return top - c->sent_ack; /* number of bytes from the acknowledgement to the end of the highest block */
}

/* stamp sets the timestamps of a packet to the client. */
INLINE void stamp(struct conn *c, struct step *s, struct segment *o)
{
	int own = s->from == c->primary && s->in.options & OPT_TS;

	o->options = c->options & OPT_TS;
	o->tsval = own ? s->in.tsval + leg_at(c, s->from)->ts_offset : c->clock;
	o->tsecr = s->from < LEGS && s->in.options & OPT_TS ? s->in.tsecr : c->tsval;
	c->clock = later(c->clock, o->tsval);
}

/* bare_number returns the sequence number of a packet to the client without payload: the one that the client expects
 * next, or the previous one for a probe. */
INLINE __u32 bare_number(const struct conn *c, const struct step *s)
{
	if (s->probe)
		return c->acked - 1;
	if (s->fin)
		return c->fin_seq - 1;
	return later(c->sent_end, c->acked);
}

/* to_client sends the client what is new: payload, a FIN, an acknowledgement, or a larger window. It sends nothing if
 * nothing is new. */
FUNCTION to_client(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct segment *o = &s->out[CLIENT];
	__u32 ack = acknowledged(c), edge = s->frozen ? ack : window_edge(c), sacks = 0;
	int opens = (__s32)(edge - c->sent_now) >= 1 << (c->wscale & 15), closes = edge == ack && after(c->sent_now, ack);

	o->sacks = 0;
	if (s->in.sacks && s->from < LEGS && s->in.ack == ack)
		sacks = common_sacks(c, s, s->from);
	int news = after(ack, c->sent_ack) || (!after(c->sent_ack, ack) && (opens || closes)) ||
		   (sacks && after(ack + sacks, c->sent_sack));
	if (after(c->fin_seq - 1, c->sent_end))
		s->fin = 0; /* the client must get all data before the FIN */
	if ((!s->pass && !s->reply && !s->fin && !news) || s->send >> CLIENT) /* in this step the client gets a SYN-ACK instead */
		return 0;
	o->seq = s->pass ? s->in.seq : bare_number(c, s);
	o->len = s->pass ? s->in.len : 0;
	o->flags = TCP_ACK | (s->pass ? s->in.flags & (TCP_PSH | TCP_URG) : 0);
	if (c->fin_sent && (s->pass || s->fin) && !s->probe && o->seq + o->len == c->fin_seq - 1)
		o->flags |= TCP_FIN;
	o->ack = ack;
	o->window = window_field(ack, edge, c->wscale);
	stamp(c, s, o);
	c->sent_ack = later(c->sent_ack, ack);
	c->sent_now = ack + ((__u32)o->window << (c->wscale & 15));
	c->sent_edge = later(c->sent_edge, c->sent_now);
	if (c->sent_edge - c->sent_ack > c->sent_window)
		c->sent_window = c->sent_edge - c->sent_ack;
	c->sent_sack = later(c->sent_sack, ack + sacks);
	c->sent_end = later(c->sent_end, o->seq + o->len + (o->flags & TCP_FIN ? 1 : 0));
	s->send |= 1 << CLIENT;
	return 0;
}

/* finish evaluates FINs, composes the packet to the client, and updates the connection's state. */
FUNCTION finish(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	if (c->state == CONN_OPENING && s->stateful)
		return settle_opening(c, s);
	if ((c->state != CONN_OPEN && c->state != CONN_FINISHED) || s->drop == DROP_OUT_OF_WINDOW)
		return 0;
	settle_end(c, s, 0);
	settle_end(c, s, 1);
	settle_end(c, s, 0); /* again, because the previous line may have dropped leg 1 */
	if ((!c->leg[0].up && !c->leg[1].up) || (c->spliced && falls_short(c, s)))
		return abort_all(c, s);
	to_client(c, s);
	if (c->ended && c->fin_sent && !after(c->fin, acknowledged(c)) && !after(c->fin_seq, c->acked))
		c->state = CONN_FINISHED;
	return 0;
}

/* ---- the handshake ---- */

/* forward_syn sends the client's SYN to a server, without ECN. */
FUNCTION forward_syn(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	struct segment *o = l & 1 ? &s->out[LEG1] : &s->out[LEG0];

	if (!leg_at(c, l)->up)
		return 0;
	*o = s->in;
	o->flags = TCP_SYN;
	o->len = 0; /* the client retransmits the data of TCP Fast Open */
	s->send |= 1 << (l & 1);
	return 0;
}

/* synack sends the SYN-ACK to the client, with the smaller window and MSS of both servers. */
FUNCTION synack(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, c->primary), *y = leg_at(c, c->primary + 1);
	struct segment *o = &s->out[CLIENT];

	__builtin_memset(o, 0, sizeof(*o));
	o->seq = c->irs;
	o->ack = c->iss + 1;
	o->flags = TCP_SYN | TCP_ACK;
	o->window = y->up && y->window < x->window ? y->window : x->window;
	o->mss = y->up && y->mss < x->mss ? y->mss : x->mss;
	o->wscale = c->wscale;
	stamp(c, s, o);
	o->tsecr = c->tsval; /* of the last SYN: the wait for a silent server is no part of the round-trip time */
	o->options = c->options;
	c->sent_ack = later(c->sent_ack, o->ack);
	c->sent_now = o->ack + o->window;
	c->sent_edge = later(c->sent_edge, c->sent_now);
	s->send |= 1 << CLIENT;
	return 0;
}

/* start_leg sets a leg's constants from the server's initial sequence number. */
INLINE void start_leg(struct conn *c, struct step *s, struct leg *x)
{
	x->delta = c->irs - x->snd_nxt;
	x->snd_nxt = x->data_end = x->ahead = x->ahead_end = x->acked = c->irs + 1;
	x->rcv_nxt = c->iss + 1;
	x->rcv_edge = c->iss + 1 + x->window;
	x->ts_offset = c->clock - x->tsval;
	x->probes = 0;
	x->probed_at = s->now - PROBE_EVERY;
	x->data_at = x->received_at = s->now;
}

/* establish opens the connection with the legs that have answered, and sends the client the SYN-ACK. If only one
 * server uses timestamps or SACK, the connection continues without this option, which Linux accepts. */
FUNCTION establish(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	if (!leg_at(c, c->primary)->up)
		c->primary ^= 1;
	struct leg *x = leg_at(c, c->primary), *y = leg_at(c, c->primary + 1);

	c->irs = x->snd_nxt;
	c->clock = x->tsval;
	c->acked = c->irs;
	c->edge = c->rcv_edge += c->irs + 1;
	c->sent_end = c->answer = c->alike = c->splice = c->irs + 1;
	c->wscale = x->options & OPT_WSCALE ? x->wscale : y->wscale;
	start_leg(c, s, x);
	if (y->up)
		start_leg(c, s, y);
	c->options &= x->options | (y->up ? y->options & OPT_WSCALE : 0);
	if (!(c->options & OPT_WSCALE))
		c->wscale = c->client_wscale = 0;
	c->compared = y->up && s->budget;
	c->request_at = s->now;
	c->state = CONN_OPEN;
	if (y->up)
		c->options &= y->options | OPT_WSCALE | OPT_MSS;
	return synack(c, s);
}

/* redispatch moves a connection that has only one leg to its spare server. It returns 0 if there is none. */
INLINE int redispatch(struct conn *c, __u32 l)
{
	if (!(c->spare & 2 >> (l & 1)))
		return 0;
	leg_at(c, l)->up = 0;
	leg_at(c, l + 1)->up = 1;
	c->primary = (l + 1) & 1;
	c->spare = 0;
	return 1;
}

/* client_syn handles a client's SYN. It forwards the SYN of a new connection to the servers. On an open connection
 * the plane answers with a challenge ACK, as a server would (RFC 5961, 4.2). */
FUNCTION client_syn(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	if (c->state == CONN_OPEN && s->in.seq == c->iss && (c->acked == c->irs || c->estimated)) {
		c->tsval = s->in.tsval;
		if (c->estimated)
			return synack(c, s);
		forward_syn(c, s, 0); /* the first SYN-ACK was lost, so the servers must repeat theirs */
		return forward_syn(c, s, 1);
	}
	if (c->state == CONN_OPEN || c->state == CONN_FINISHED) {
		s->reply = 1;
		return 0;
	}
	/* If the connection is still opening after a second, its SYN may have been an old or forged
	 * one. Then a SYN with another number replaces it. */
	if (c->state == CONN_NEW || (c->state == CONN_OPENING && s->in.seq != c->iss && s->now - c->opened_at >= PROBE_EVERY)) {
		c->state = CONN_OPENING;
		c->iss = c->sent_ack = c->sent_edge = c->sent_sack = s->in.seq;
		c->snd_nxt = s->in.seq + 1;
		c->options = s->in.options | OPT_MSS;
		c->client_wscale = s->in.options & OPT_WSCALE ? s->in.wscale : 0;
		c->max_window = c->sent_window = 65535;
		c->rcv_edge = s->in.window; /* relative to irs + 1, which is not known yet */
		c->tsval = s->in.tsval;
		c->primary = s->primary & 1;
		c->opened_at = s->now;
		c->leg[0].up = s->legs & 1;
		c->leg[1].up = s->legs >> 1 & 1;
		c->leg[0].answered = c->leg[1].answered = 0;
		c->leg[0].reset = c->leg[1].reset = 0;
		c->leg[0].gone = s->stateful && !c->leg[0].up;
		c->leg[1].gone = s->stateful && !c->leg[1].up;
		c->leg[0].mss = c->leg[1].mss = s->in.mss;
		c->spare = s->spare & ~s->legs;
	}
	if (c->state != CONN_OPENING || s->in.seq != c->iss) {
		s->drop = DROP_OPENING;
		return 0;
	}
	c->tsval = s->in.tsval;
	if (s->now != c->opened_at && !leg_at(c, c->primary)->answered)
		redispatch(c, c->primary); /* the client has repeated its SYN, because the server does not reply */
	forward_syn(c, s, 0);
	forward_syn(c, s, 1);
	return 0;
}

/* refuse resets the client, because no server accepts the connection. */
FUNCTION refuse(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct segment *o = &s->out[CLIENT];

	__builtin_memset(o, 0, sizeof(*o));
	o->ack = c->iss + 1;
	o->flags = TCP_RST | TCP_ACK;
	s->send |= 1 << CLIENT;
	c->state = CONN_CLOSED;
	return 0;
}

/* repeat_syn composes the client's SYN again and sends it to a server. */
INLINE int repeat_syn(struct conn *c, struct step *s, __u32 l)
{
	__builtin_memset(&s->in, 0, sizeof(s->in));
	s->in.seq = c->iss;
	s->in.options = c->options;
	s->in.window = c->rcv_edge;
	s->in.mss = leg_at(c, l)->mss;
	s->in.wscale = c->client_wscale;
	s->in.tsval = c->tsval;
	return forward_syn(c, s, l);
}

/* leg_synack handles a server's SYN-ACK. The connection opens when the other server has answered as well. It opens
 * without the other server if that one is down, or if this server has already sent three SYN-ACKs, a second apart. */
FUNCTION leg_synack(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, l), *y = leg_at(c, l + 1);

	if (!x->answered || s->now - x->probed_at >= PROBE_EVERY - 100) {
		x->answered += x->answered < 3;
		x->probed_at = s->now;
	}
	x->snd_nxt = s->in.seq; /* the server's own number; start_leg() translates it */
	x->tsval = s->in.tsval;
	x->window = s->in.window;
	x->mss = s->in.options & OPT_MSS ? s->in.mss : 536;
	x->wscale = s->in.options & OPT_WSCALE ? s->in.wscale : 0;
	x->options = s->in.options;
	x->reset = x->stands = 0;
	if (s->stateful)
		return 0; /* settle_opening() decides */
	if (y->up && !y->answered && (x->answered >= 3 || is_down(s, l + 1))) {
		report_lost(c, s, l + 1);
		y->up = 0;
	}
	if (!y->up || y->answered)
		return establish(c, s);
	return x->answered > 1 ? repeat_syn(c, s, l + 1) : 0; /* the SYN to the other server may have been lost */
}

/* leg_opening handles a server's reply to the SYN. A refused connection opens with the other server, if there is one. */
FUNCTION leg_opening(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, l), *y = leg_at(c, l + 1);

	if (!(s->in.flags & TCP_ACK) || !x->up) {
		s->drop = DROP_OPENING;
		return 0;
	}
	if (s->in.ack != c->iss + 1) { /* reply of an older connection: RFC 9293, 3.10.7.3 */
		if (!(s->in.flags & TCP_RST))
			reset_leg(c, s, l, s->in.ack);
		return 0;
	}
	if (s->in.flags & TCP_SYN)
		return leg_synack(c, s, l);
	if (!(s->in.flags & TCP_RST) || MISTAKE(REFUSAL_IS_SILENCE))
		return 0;
	x->answered = 0;
	x->reset = 1;
	report_lost(c, s, l);
	if (s->stateful)
		return 0;
	x->up = 0;
	if (redispatch(c, l))
		return repeat_syn(c, s, l + 1);
	if (!y->up)
		return refuse(c, s);
	if (y->answered)
		return establish(c, s);
	return 0;
}

/* leg_synack_again handles a repeated SYN-ACK on an open connection. If the client has already acknowledged
 * the SYN-ACK, the plane repeats this ACK to the server. Otherwise it repeats the SYN-ACK to the client. */
FUNCTION leg_synack_again(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, l);

	if (s->in.ack != c->iss + 1) {
		s->drop = DROP_OUT_OF_WINDOW;
		return 0;
	}
	x->received_at = s->now;
	x->behind = 0; /* the server is not slow: it lacks the client's ACK */
	if (s->in.seq + x->delta != c->irs && c->acked == c->irs && !c->resumed) { /* the server has forgotten its first SYN-ACK */
		x->snd_nxt = s->in.seq;
		x->tsval = s->in.tsval;
		start_leg(c, s, x);
	}
	/* With an echo of the first SYN-ACK, the server would measure a round-trip time of a second, and
	 * would retransmit only after three seconds (RFC 6298, 2.2). */
	if (s->in.seq + x->delta == c->irs && s->in.options & OPT_TS)
		x->tsval = later(x->tsval, s->in.tsval);
	if (c->acked == c->irs || c->estimated)
		return synack(c, s);
	return to_leg(c, s, l, c->iss + 1, TCP_ACK);
}

/* ---- packets of the client ---- */

/* start_answer records that a new answer begins at sequence number `at`. If a server is down, its
 * leg is dropped now, because here a change of servers cannot mix two answers. */
INLINE int start_answer(struct conn *c, struct step *s, __u32 at)
{
	int both = c->leg[0].up && c->leg[1].up;

	c->answer = c->alike = at;
	c->other_end = 0;
	if (!MISTAKE(ANSWERS_NEVER_END)) {
		c->differs &= DIFFERS_LENGTH;
		c->unlike = at;
		c->spliced = 0;
	}
	c->compared = both && s->budget && s->process;
	c->resumed += c->resumed == 1;
	if (both && is_down(s, 0))
		return drop_leg(c, s, 0);
	if (both && is_down(s, 1))
		return drop_leg(c, s, 1);
	return 0;
}

/* other_length handles two complete answers of different lengths. If they were greetings, it
 * adjusts the backup's constants; otherwise it drops the backup. A stateful service keeps its
 * backup, which must get all data; the new constants are then only an estimate. */
INLINE int other_length(struct conn *c, struct step *s, __u32 end)
{
	struct leg *x = leg_at(c, c->primary), *y = leg_at(c, c->primary + 1);

	if (s->stateful && !both_quiet(s, x, y))
		return 0;
	if (!s->stateful && (c->snd_nxt != c->iss + 1 || !both_quiet(s, x, y)))
		return drop_leg(c, s, c->primary + 1);
	if (c->snd_nxt != c->iss + 1)
		c->differs |= DIFFERS_LENGTH;
	align(y, end);
	return start_answer(c, s, end);
}

/* next_answer handles new data of the client. If the client has acknowledged the whole previous answer, and the
 * backup (if there is one) has sent an equally long one, the next answer begins, which either server can send.
 * other_length() handles answers of different lengths. */
FUNCTION next_answer(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, c->primary), *y = leg_at(c, c->primary + 1);

	__u32 end = data_sent(x);

	if (s->in.ack != end || after(x->snd_nxt, x->ended ? x->fin : end) || !after(c->edge, end))
		return 0; /* the answer continues, or waits for the client's window */
	if (c->spliced && end == c->answer)
		return 0; /* more data of the request that the former primary has not answered */
	int same_end = data_sent(y) == end && (y->ended || y->snd_nxt == end); /* snd_nxt is higher if the plane has missed data */

	if (!y->up || (same_end && !(c->differs && c->other_end)))
		return start_answer(c, s, end);
	if (!c->spliced && after(end, data_sent(y)))
		c->splice = end;
	if (after(c->snd_nxt, y->rcv_nxt))
		return 0; /* the backup has not acknowledged all requests yet */
	if (c->differs && c->resumed != 1 && data_sent(y) != c->irs + 1 && (after(data_sent(y), end) || both_quiet(s, x, y)))
		return other_length(c, s, end);
	return 0; /* the backup has not completed the previous answer; after a takeover this is not certain */
}

/* client_reset closes the connection and resets the servers, if a server would accept the RST's number. */
FUNCTION client_reset(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	__u32 seq = s->in.seq;

	if (!MISTAKE(ANY_RESET_NUMBER) && seq != c->sent_ack && seq != c->snd_nxt && seq != c->leg[0].rcv_nxt && seq != c->leg[1].rcv_nxt) {
		if (after(seq, c->sent_ack) && !after(seq, c->sent_edge))
			s->reply = 1; /* a challenge ACK: RFC 5961, 3.2 */
		else
			s->drop = DROP_OUT_OF_WINDOW;
		return 0;
	}
	for (__u32 l = 0; l < LEGS; l++)
		if (leg_at(c, l)->up) {
			leg_at(c, l)->up = 0;
			reset_leg(c, s, l, earlier(seq, leg_at(c, l)->rcv_edge)); /* the server ignores a RST beyond its window */
		}
	c->state = CONN_CLOSED;
	return 0;
}

/* acceptable_from_client checks a segment's numbers as a server would (RFC 9293, 3.10.7.4; RFC 5961, 5.2). After a
 * takeover the plane does not know how much of the answer the client has, so it accepts more acknowledgement numbers. */
INLINE int acceptable_from_client(const struct conn *c, const struct segment *in)
{
	__u32 sent = later(c->sent_end, c->leg[c->primary & 1].snd_nxt) + (c->resumed == 1 ? MAX_FLIGHT : 0);

	if (MISTAKE(ANY_CLIENT_NUMBERS))
		return in->flags & TCP_ACK;
	return in->flags & TCP_ACK && !after(in->ack, sent) && !after(c->acked - c->max_window, in->ack) &&
	       !after(in->seq, c->sent_edge) && !after(c->sent_ack - c->sent_window, in->seq + in->len);
}

/* note_client updates the client's state from a segment. */
INLINE void note_client(struct conn *c, const struct segment *in, __u32 end)
{
	__u32 window = (__u32)in->window << (c->client_wscale & 15);

	if (c->estimated) { /* first segment since a takeover */
		c->estimated = 0;
		c->acked = in->ack;
		c->edge = c->rcv_edge = c->sent_end; /* initial values, which the lines below raise */
		c->sent_end = in->ack;
		c->max_window = 65535;
	}
	note_opening(c, in, end);
	c->snd_nxt = later(c->snd_nxt, end);
	c->edge = new_edge(in, c->acked, c->edge, window);
	c->acked = later(c->acked, in->ack);
	c->sent_end = later(c->sent_end, in->ack);
	c->rcv_edge = later(c->rcv_edge, in->ack + window);
	if (window > c->max_window)
		c->max_window = window;
	if (in->options & OPT_TS)
		c->tsval = later(c->tsval, in->tsval);
	if (in->flags & TCP_FIN && !after(c->sent_ack, end)) {
		c->ended = 1;
		c->fin = end;
	}
}

/* forward sends the client's segment to a server. */
FUNCTION forward(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, l);
	struct segment *o = l & 1 ? &s->out[LEG1] : &s->out[LEG0];

	if (!x->up || is_too_early(c, s, x))
		return 0;
	to_leg(c, s, l, s->in.seq, s->in.flags & ~(TCP_ECE | TCP_CWR));
	o->len = s->in.len;
	/* If the plane has closed the client's window, the client sends ACKs with an older sequence
	 * number. The server would ignore the window in such a segment (SND.WL1: RFC 9293,
	 * 3.10.7.4), so the plane uses the current number. */
	if (!o->len && !(o->flags & (TCP_SYN | TCP_FIN | TCP_RST)) && !after(c->sent_ack, o->seq))
		o->seq = later(o->seq, x->rcv_nxt);
	for (__u32 i = 0; i < SACK_BLOCKS; i++)
		if (i < s->in.sacks && !after(s->in.sack[2 * i + 1], x->snd_nxt))
			add_sack(o, s->in.sack[2 * i] - x->delta, s->in.sack[2 * i + 1] - x->delta);
	return 0;
}

/* is_outage reports whether all living legs are silent, and for less than OUTAGE. The plane then answers the client's
 * keep-alives, as the kernel of a proxy does. Otherwise the client would close a connection that the servers still have. */
FUNCTION is_outage(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	for (__u32 l = 0; l < LEGS; l++) {
		const struct leg *x = leg_at(c, l);
		__u32 silent = x->waited ? s->now - x->waited_at : 0;

		if (x->up && (silent <= PATIENCE || silent > OUTAGE))
			return 0;
	}
	return !MISTAKE(KEEP_ALIVES_FAIL);
}

FUNCTION client_segment(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct segment *in = &s->in;

	if (in->flags & TCP_RST)
		return client_reset(c, s);
	if (!acceptable_from_client(c, in)) {
		s->drop = DROP_OUT_OF_WINDOW;
		return 0;
	}
	remove_new_data(c, s);
	__u32 end = in->seq + in->len + (in->flags & TCP_FIN ? 1 : 0);
	int old = after(c->sent_ack, end), repeat = (end != in->seq && !after(end, c->snd_nxt)) || old;

	if (in->len && after(end, c->snd_nxt)) {
		next_answer(c, s);
		c->request_at = s->now;
	}
	note_client(c, in, end);
	forward(c, s, 0);
	forward(c, s, 1);
	if (end != in->seq || old) {
		wait_for(&c->leg[0], s->now);
		wait_for(&c->leg[1], s->now);
	}
	if (repeat)
		check_legs(c, s);
	if (repeat && !after(end, c->sent_ack) && is_outage(c, s))
		s->reply = 1;
	return 0;
}

/* ---- packets of the servers ---- */

/* leg_reset handles a server's RST. It drops the leg if the RST has the sequence number that the client expects. If
 * the number is another one within the window, it probes the server. It ignores the RST if the connection has
 * finished, because a server's kernel then answers late packets with a RST. */
FUNCTION leg_reset(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, l);

	if (c->state == CONN_FINISHED)
		return 0;
	if (s->in.seq == x->snd_nxt || s->in.seq == x->acked)
		return MISTAKE(RESET_OF_ONE) ? abort_all(c, s) : s->stateful ? stateful_reset(c, s, l) : drop_leg(c, s, l);
	if (after(s->in.seq, x->acked) && !after(s->in.seq, c->rcv_edge))
		return probe_leg(c, s, l);
	s->drop = DROP_OUT_OF_WINDOW;
	return 0;
}

/* acceptable_from_leg checks a segment's numbers as the client would. A segment is too old if it
 * ends more than a window before the data that this leg has an acknowledgement for. */
INLINE int acceptable_from_leg(const struct conn *c, const struct leg *x, const struct segment *in, __u32 end)
{
	if (MISTAKE(ANY_SERVER_NUMBERS))
		return 1;
	return in->flags & TCP_ACK && !after(in->ack, c->snd_nxt) && !after(c->sent_ack - c->sent_window, in->ack) &&
	       !after(in->seq, c->rcv_edge) && !after(x->acked - c->max_window, end);
}

/* note_data records the data that a server has sent. Packets can arrive out of order, so it also stores one range of
 * data after a gap. The server must retransmit other data after the gap. */
INLINE void note_data(struct leg *x, __u32 from, __u32 to, int gaps)
{
	if (gaps || !after(from, x->data_end)) {
		x->data_end = later(x->data_end, to);
		if (!after(x->ahead, x->data_end))
			x->data_end = x->ahead = x->ahead_end = later(x->data_end, x->ahead_end);
	} else if (x->ahead == x->ahead_end) {
		x->ahead = from;
		x->ahead_end = to;
	} else if (from == x->ahead_end) {
		x->ahead_end = to;
	}
}

/* compare_ends records that the backup's previous answer was longer than the primary's, which ended at `splice`. Then
 * both servers' numbers can become equal by chance, although the backup has not answered the next request yet. */
INLINE void compare_ends(struct conn *c, const struct segment *in, __u32 l)
{
	if (l != c->primary && !c->spliced && after(c->splice, in->seq) && after(in->seq + in->len, c->splice) && after(c->snd_nxt, in->ack))
		c->other_end = 1;
}

/* note_leg updates a server's state from its segment. If `gaps` is 0, the server must retransmit
 * data that the plane has missed. */
INLINE void note_leg(struct step *s, struct leg *x, __u32 end, int gaps)
{
	struct segment *in = &s->in;

	if (in->len && after(in->seq + in->len, x->data_end)) {
		note_data(x, in->seq, in->seq + in->len, gaps);
		x->data_at = s->now;
	}
	x->snd_nxt = later(x->snd_nxt, end);
	x->rcv_edge = new_edge(in, x->rcv_nxt, x->rcv_edge, (__u32)in->window << (x->wscale & 15));
	x->rcv_nxt = later(x->rcv_nxt, in->ack);
	if (in->options & OPT_TS)
		x->tsval = later(x->tsval, in->tsval);
	x->received_at = s->now;
	x->waited = x->probes = 0;
	x->sacks = in->sacks;
	if (in->sacks)
		__builtin_memcpy(x->sack, in->sack, sizeof(x->sack));
}

/* note_behind records since when a server is behind the other one. The time restarts when it makes progress. */
FUNCTION note_behind(struct conn *c, struct step *s, __u32 l, int progress)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, l), *y = leg_at(c, l + 1);
	int behind = y->up && is_behind(c, s, l);

	if (behind && x->behind && !progress)
		return 0;
	x->behind = behind;
	x->behind_at = s->now;
	return 0;
}

/* answers_client reports whether the client needs a server's acknowledgement that contains nothing
 * new. It can be the reply to the client's probe, or a duplicate ACK that shows a loss. */
INLINE int answers_client(const struct conn *c, const struct step *s, const struct leg *y, __u32 l)
{
	if (!y->up)
		return 1;
	if (s->in.ack != acknowledged(c))
		return 0;
	return l == c->primary || after(y->rcv_nxt, s->in.ack) || (y->waited && s->now - y->waited_at > PATIENCE);
}

/* advance_answer moves the numbers that describe a long answer, so that they stay less than 2 GiB behind its end.
 * Otherwise they would seem to lie ahead, and a different answer could continue this one. */
INLINE void advance_answer(struct conn *c, __u32 end)
{
	const __u32 by = 1 << 29;

	if (!after(end, c->answer + 2 * by))
		return;
	c->answer += by;
	c->alike += by;
	if (after(c->answer, c->unlike))
		c->unlike += by;
	if (after(c->answer, c->splice))
		c->splice += by;
}

/* forward_answer lets the primary's payload pass to the client, if it continues the answer that the client has. If
 * this is not known yet, it drops the payload. If it does not, it resets the connection. */
INLINE void forward_answer(struct conn *c, struct step *s)
{
	if (!is_active(c, s, c->primary)) {
		s->drop = DROP_HELD;
		return;
	}
	advance_answer(c, s->in.seq);
	if (c->spliced == 1) {
		c->spliced = 2;
		c->spliced_at = s->now;
	}
	int ok = continues(c, s);

	if (ok > 0)
		s->pass = 1;
	else if (ok == 0)
		s->drop = DROP_HELD;
	else {
		if (!c->estimated)
			c->sent_end = c->acked; /* the RST needs the number that the client expects */
		abort_all(c, s);
	}
}

/* raise_snd_nxt raises c->snd_nxt (the end of the client's data) to a server's acknowledgement, if the client may
 * have sent the acknowledged data through another gateway around a takeover. */
INLINE void raise_snd_nxt(struct conn *c, const struct step *s)
{
	if (c->resumed && (c->resumed == 1 || s->now - c->opened_at < ROUTES_SETTLE) && after(s->in.ack, c->snd_nxt) && !after(s->in.ack, c->snd_nxt + MAX_FLIGHT))
		c->snd_nxt = s->in.ack;
}

FUNCTION leg_segment(struct conn *c, struct step *s, __u32 l)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, l), *y = leg_at(c, l + 1);
	struct segment *in = &s->in;

	if (!x->up) {
		if (!(in->flags & TCP_RST))
			reset_leg(c, s, l, in->ack);
		return 0;
	}
	if (in->flags & TCP_SYN)
		return leg_synack_again(c, s, l);
	in->seq += x->delta;
	if (in->flags & TCP_RST)
		return leg_reset(c, s, l);
	__u32 end = in->seq + in->len + (in->flags & TCP_FIN ? 1 : 0);

	raise_snd_nxt(c, s);
	if (!acceptable_from_leg(c, x, in, end)) {
		s->drop = DROP_OUT_OF_WINDOW;
		return 0;
	}
	int data = end != in->seq, repeat = data && !after(end, x->snd_nxt);
	int probe = !data && after(x->snd_nxt, in->seq);
	int same = !data && in->ack == x->rcv_nxt;

	__u32 delta = x->delta;
	int news = after(end, x->snd_nxt);
	/* A server's kernel acknowledges requests even if its program hangs. So an acknowledgement is
	 * progress only if the server was behind with acknowledgements or had closed its window. */
	int progress = news || (after(in->ack, x->rcv_nxt) && (after(y->rcv_nxt, x->rcv_nxt) || is_full(c, x)));

	if (after(y->probed_at, x->received_at) && s->now - y->probed_at > PROBE_EVERY && !MISTAKE(SILENCE_COUNTS))
		y->probes = 0; /* both were silent, so the network was down, not this server */
	if (c->resumed == 1 && !data)
		x->data_end = later(x->data_end, in->seq); /* data_end may come from a keep-alive, whose number is one too low */
	compare_ends(c, in, l);
	note_leg(s, x, end, !must_repeat(c, x, l));
	note_behind(c, s, l, progress);
	note_behind(c, s, l + 1, 0);
	if (in->flags & TCP_FIN && end == x->snd_nxt) /* not a late FIN of the port's previous connection */
		leg_ended(c, s, l);
	if (repeat || probe)
		check_legs(c, s);
	if (c->resumed && !data && after(c->acked, x->snd_nxt))
		probe_leg(c, s, l); /* snd_nxt is too low: it may come from a keep-alive, whose number is one less */
	if (!x->up || x->delta != delta)
		return 0;
	if (in->len && c->compared && (y->up || c->spliced) && in->seq - c->answer < COMPARED) {
		s->copy = c->compared = s->process;
		s->copy_seq = in->seq;
	}
	if ((data || news) && !after(end, c->acked)) /* the client has acknowledged the data, but the server has not got this acknowledgement */
		return to_leg(c, s, l, c->snd_nxt, TCP_ACK);
	/* A server without memory closes its window and drops data. The client then sends lower sequence numbers than
	 * before, so the server ignores the client's window (SND.WL1). Its window probe gets the highest number. */
	if (probe && is_full(c, x) && after(c->snd_nxt, x->rcv_nxt) && after(c->edge, x->snd_nxt))
		to_leg(c, s, l, c->snd_nxt, TCP_ACK);
	if (in->len && l == c->primary)
		forward_answer(c, s);
	if (in->flags & TCP_FIN && c->fin_sent && end == c->fin_seq)
		s->fin = 1;
	if ((probe && !MISTAKE(PROBES_UNANSWERED)) || (c->estimated && !s->pass))
		s->probe = s->reply = 1;
	else if (same && !MISTAKE(DUPLICATES_UNANSWERED) && answers_client(c, s, y, l))
		s->reply = 1;
	return 0;
}

/* ---- the process ---- */

FUNCTION control(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct leg *x = leg_at(c, s->leg), *y = leg_at(c, s->leg + 1);

	switch (s->event) {
	case EVENT_ALIKE:
		c->alike = later(c->alike, s->in.seq);
		return 0;
	case EVENT_UNLIKE:
		if (after(c->answer, s->in.seq))
			return 0; /* the difference was in an earlier answer */
		if (!c->differs || after(c->unlike, s->in.seq))
			c->unlike = s->in.seq;
		c->alike = later(c->alike, c->unlike);
		c->differs |= DIFFERS_HERE;
		return 0;
	case EVENT_PORT_REFUSES:
		if (x->up && y->up && x->ended && !y->ended && !c->fin_sent)
			return drop_leg(c, s, s->leg);
		return 0;
	case EVENT_FAILS:
		return x->up && y->up && !c->fin_sent ? drop_leg(c, s, s->leg) : 0;
	case EVENT_RECHECK:
		s->reply = s->stateful; /* a freeze may have ended, so the client must get its new window */
		check_legs(c, s);
		if (x->behind != y->behind && !c->resumed && !s->stateful)
			probe_leg(c, s, x->behind ? s->leg + 1 : s->leg); /* is_slow() needs a recent packet of each server */
		return 0;
	case EVENT_KILL:
		return abort_all(c, s);
	}
	return 0;
}

/* closed answers a packet of a closed connection by a RST, as a host without this connection does. */
FUNCTION closed(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	s->drop = DROP_CLOSED;
	if (s->from < LEGS && !after(s->in.ack, c->snd_nxt)) /* lacks() needs the last acknowledgement */
		leg_at(c, s->from)->rcv_nxt = later(leg_at(c, s->from)->rcv_nxt, s->in.ack);
	if (s->in.flags & TCP_RST || s->from >= CONTROL)
		return 0;
	if (s->from != CLIENT)
		return to_leg(c, s, s->from, s->in.ack, TCP_RST);
	__builtin_memset(&s->out[CLIENT], 0, sizeof(s->out[CLIENT]));
	s->out[CLIENT].seq = s->in.ack;
	s->out[CLIENT].flags = TCP_RST;
	s->send |= 1 << CLIENT;
	return 0;
}

#include "resume.h"

/* decide handles a packet of a connection, or an event from the process. */
FUNCTION decide(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	if (s->stateful || s->gone)
		apply_decisions(c, s);
	if (c->state == CONN_RESUMING)
		resume(c, s);
	if (c->state == CONN_RESUMING)
		s->drop = DROP_HELD;
	else if (s->from == CLIENT && (s->in.flags & (TCP_SYN | TCP_ACK)) == TCP_SYN)
		client_syn(c, s);
	else if (c->state == CONN_CLOSED || (c->state == CONN_OPENING && s->from == CLIENT))
		closed(c, s); /* in CONN_OPENING the client cannot have a SYN-ACK of the plane to acknowledge */
	else if (c->state == CONN_OPENING && s->from < LEGS)
		leg_opening(c, s, s->from);
	else if (c->state == CONN_NEW || c->state == CONN_OPENING)
		s->drop = DROP_OPENING;
	else if (s->from == CLIENT)
		client_segment(c, s);
	else if (s->from == CONTROL)
		control(c, s);
	else
		leg_segment(c, s, s->from);
	return finish(c, s);
}

#endif
