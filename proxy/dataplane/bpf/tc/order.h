/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* With `serialize: true`, both servers receive the requests of all clients in the same order (proxy/streams/order).
 *
 * Each service has a token, and only the connection that holds it may send new data to the servers. The data plane diverts the
 * packets of other connections to the daemon and records in the token how far the servers have progressed with the holder's
 * request. The daemon decides when the holder's time slice ends, passes the token on, and reinjects the next connection's packets
 * (proxy/streams/order). The core sees these as ordinary delayed packets. */
#ifndef ORDER_H
#define ORDER_H

#include "ends.h"

#define ONE_READ 4096 /* bytes that a server reliably reads from its socket in one call */
#define NS_PER_MS 1000000ull
#define BOTH_LEGS 3

/* How far the servers have progressed with the token holder's data. */
enum token_state {
	TOKEN_FREE,           /* the token has no holder, or the holder's data no longer needs ordering */
	TOKEN_GRANTED,        /* the daemon is returning the holder's packets */
	TOKEN_UNUSED,         /* these packets had nothing for the servers: they were duplicates, or a freeze holds them */
	TOKEN_UNACKNOWLEDGED, /* a server may be missing some of the data */
	TOKEN_SERVER_LAGS,    /* one server has sent less of its response than the other, although nothing blocks it */
	TOKEN_CLIENT_LAGS,    /* the same, but that server may be waiting for the client's acknowledgement */
	TOKEN_WINDOW_FULL,    /* the client does not read, so the servers cannot respond */
	TOKEN_SILENT,         /* both servers have the data, and neither has responded */
	TOKEN_RESPONDING,     /* both have sent equally much, but the data may have contained several requests */
	TOKEN_ANSWERED,       /* both have sent equally much in response to one short segment */
};

/* token.holder packs the holder's slot, the time slice's state and the end of the request into one word. A single
 * compare-and-swap thus prevents the daemon from moving the token just while the data plane forwards a packet of the holder. */
#define HOLDER_SLOT_BITS 24

static __always_inline __u64 make_holder(__u32 slot, enum token_state state, __u32 request_end)
{
	return (__u64)request_end << 32 | state << HOLDER_SLOT_BITS | slot;
}

static __always_inline __u32 holder_slot(__u64 holder) { return holder & ((1 << HOLDER_SLOT_BITS) - 1); }
static __always_inline enum token_state holder_state(__u64 holder) { return (__u32)holder >> HOLDER_SLOT_BITS; }
static __always_inline __u32 holder_request_end(__u64 holder) { return holder >> 32; }
static __always_inline __u64 current_holder(const struct token *t) { return *(volatile __u64 *)&t->holder; }

static __always_inline bool replace_holder(struct token *t, __u64 prev, __u64 next)
{
	return __sync_val_compare_and_swap(&t->holder, prev, next) == prev;
}

static __always_inline bool holds_token(const struct workspace *w, __u64 holder)
{
	return holder_state(holder) != TOKEN_FREE && holder_slot(holder) == w->slot;
}

/* is_ordered reports whether a connection's requests must be serialized, because two servers with the same data execute them. */
static __always_inline bool is_ordered(const struct entry *e, const struct step *s)
{
	const struct conn *c = &e->conn;

	if (!has_two_legs(c) || !s->policy.gated)
		return false;
	return is_conn_open(c) || c->phase == PHASE_RECOVERING;
}

/* needs_token reports whether a client's segment would give a server data or a FIN that it has not received yet. That
 * includes the retransmission of a lost segment. */
static __always_inline bool needs_token(const struct entry *e, const struct step *s)
{
	const struct conn *c = &e->conn;
	__u32 end = segment_end(&s->in);

	if (end == s->in.seq || s->in.flags & (TCP_SYN | TCP_RST) || !is_ordered(e, s))
		return false;
	if (c->phase == PHASE_RECOVERING)
		return true; /* the probes carry the data */
	if (is_frozen_out(c, s) || (is_held(c, s) && seq_after(end, c->client.snd_nxt)))
		return false; /* hold_back() removes the data */
	if (!seq_after(end, common_ack(c)))
		return false;
	return s->origin == ORIGIN_RETURNED || is_acceptable_from_client(c, &s->in); /* a returned segment has no ACK number */
}

/* may_take_token reports whether a connection may take the token without the daemon. While the daemon is absent, waiting clients
 * retransmit, and the first client that arrives after the end of a time slice gets the token. */
static __always_inline bool may_take_token(const struct token *t, enum token_state state, const struct policy *policy)
{
	if (!policy->daemon_is_late)
		return state == TOKEN_FREE && !t->has_queue;
	if (state == TOKEN_FREE || state == TOKEN_ANSWERED)
		return true;
	bool lags = state >= TOKEN_UNACKNOWLEDGED && state <= TOKEN_CLIENT_LAGS;

	return bpf_ktime_get_ns() > t->active_at + (lags ? policy->lag_limit : t->timeout) * NS_PER_MS;
}

/* may_extend reports whether the holder may send more than the daemon has granted. */
static __always_inline bool may_extend(const struct token *t, const struct policy *policy)
{
	return !t->has_queue || policy->daemon_is_late;
}

/* take_token reports whether a client's segment may pass now. */
__noinline int take_token(const struct workspace *w, const struct entry *e, struct token *t)
{
	if (!w || !e || !t || !needs_token(e, &w->step))
		return true;
	__u64 holder = current_holder(t);
	enum token_state state = holder_state(holder);
	bool is_holder = holds_token(w, holder);
	__u32 end = segment_end(&w->step.in);

	if (is_holder && !seq_after(end, holder_request_end(holder)))
		end = holder_request_end(holder);
	else if (is_holder ? !may_extend(t, &w->step.policy) : !may_take_token(t, state, &w->step.policy))
		return false;
	t->active_at = bpf_ktime_get_ns(); /* first, so that the new time slice never seems to have timed out */
	if (!replace_holder(t, holder, make_holder(w->slot, TOKEN_UNACKNOWLEDGED, end)))
		return false;
	bool is_unanswered = is_holder && state >= TOKEN_UNACKNOWLEDGED && state <= TOKEN_SILENT;

	t->is_batch = is_unanswered || w->step.in.len > ONE_READ;
	for (int l = 0; l < LEGS; l++)
		if (!is_unanswered || seq_after(end, e->conn.leg[l].rcv_nxt))
			t->responded &= ~(1 << l);
	return true;
}

/* may_lack_request reports whether the holder's data may still be on its way to a server. It returns false if both servers have
 * acknowledged up to the same gap: the client must then retransmit, which takes another time slice. */
static __always_inline bool may_lack_request(const struct conn *c, __u32 request_end)
{
	const struct leg *a = &c->leg[LEG0], *b = &c->leg[LEG1];

	if (a->rcv_nxt != b->rcv_nxt)
		return !is_full(c, a) && !is_full(c, b);
	return seq_after(request_end, a->rcv_nxt) && (a->awaited || b->awaited);
}

/* have_responded_equally reports whether both servers have sent the same amount. If their responses differ, the lengths mean
 * nothing, so it only checks that both or neither have responded. */
static __always_inline bool have_responded_equally(const struct conn *c, const struct token *t)
{
	if (has_difference(c))
		return !t->responded || t->responded == BOTH_LEGS;
	return data_sent(&c->leg[LEG0]) == data_sent(&c->leg[LEG1]);
}

/* next_token_state returns the state of a time slice after a step of its holder. */
static __always_inline enum token_state next_token_state(const struct entry *e, const struct step *s, const struct token *t,
                                                         __u64 holder)
{
	const struct conn *c = &e->conn;
	const struct leg *a = &c->leg[LEG0], *b = &c->leg[LEG1];
	enum token_state state = holder_state(holder);

	if (!is_ordered(e, s) || (has_closed(a) && has_closed(b)))
		return TOKEN_FREE;
	if (state == TOKEN_GRANTED || state == TOKEN_UNUSED)
		return state;
	if (c->phase == PHASE_RECOVERING)
		return TOKEN_UNACKNOWLEDGED;
	if (is_window_small(c, a->snd_nxt) && is_window_small(c, b->snd_nxt))
		return may_lack_request(c, holder_request_end(holder)) ? TOKEN_UNACKNOWLEDGED : TOKEN_WINDOW_FULL;
	if (!have_responded_equally(c, t))
		return lacks_delivered(c) ? TOKEN_CLIENT_LAGS : TOKEN_SERVER_LAGS;
	if (may_lack_request(c, holder_request_end(holder)))
		return TOKEN_UNACKNOWLEDGED;
	if (t->responded != BOTH_LEGS)
		return TOKEN_SILENT;
	return t->is_batch ? TOKEN_RESPONDING : TOKEN_ANSWERED;
}

/* record_holder_response records new data or the FIN of a server. Only a server that has the whole request responds to it. */
static __always_inline void record_holder_response(const struct workspace *w, struct token *t, __u64 holder)
{
	if (!seq_after(holder_request_end(holder), w->step.in.ack))
		t->responded |= 1 << leg_index(w->from);
}

/* update_token updates the token after a step of its holder and wakes the daemon if the time slice may be over. Call it after
 * send_tap(): the daemon consults the session's parser, which must have seen this step's data. */
__noinline int update_token(const struct workspace *w, const struct entry *e, struct token *t)
{
	if (!w || !e || !t)
		return 0;
	const struct step *s = &w->step;
	__u64 holder = current_holder(t);

	if (!holds_token(w, holder))
		return 0;
	if (s->found.is_new)
		record_holder_response(w, t, holder);
	enum token_state state = next_token_state(e, s, t, holder);

	if (state == TOKEN_GRANTED && w->from == CLIENT && s->origin != ORIGIN_WIRE)
		state = TOKEN_UNUSED;
	if (state == holder_state(holder) && !s->found.is_new && !s->found.pass)
		return 0;
	t->active_at = bpf_ktime_get_ns();
	if (replace_holder(t, holder, make_holder(w->slot, state, holder_request_end(holder))) && t->has_queue &&
	    state != TOKEN_SERVER_LAGS)
		wake_daemon();
	return 0;
}

/* send_early_chunk sends the daemon the prepared header with the next part of the payload and returns this part's length. */
__noinline int send_early_chunk(struct __sk_buff *skb, const struct workspace *w, struct copy *copy)
{
	if (!w || !copy)
		return 0;
	int len = load_chunk(skb, w, &copy->event, w->step.in.len, copy->early);

	if (len < 0)
		return 0;
	if (bpf_ringbuf_output(&events, copy, sizeof(copy->event) + sizeof(copy->segment) + len, BPF_RB_NO_WAKEUP))
		drop_packet(DROP_OUT_OF_TURN);
	return len;
}

/* send_early sends the daemon a client's segment that arrived before its time slice. If the ring buffer is short of room, the
 * client retransmits the segment. */
__noinline int send_early(struct __sk_buff *skb, struct workspace *w, const struct entry *e, struct token *t)
{
	__u32 zero = 0;
	struct copy *copy = bpf_map_lookup_elem(&copies, &zero);

	if (!copy || !w || !e || !t || !has_room_for_event(e, sizeof(copy->segment) + w->step.in.len, REPEATED_QUOTA))
		return drop_packet(DROP_OUT_OF_TURN);
	if (w->step.origin == ORIGIN_WIRE && is_damaged(skb, &w->packet))
		return drop_packet(DROP_MALFORMED); /* the returned segment gets a new checksum */
	copy->event = new_event(w, e, EVENT_EARLY);
	copy->event.why = w->step.origin;
	if (w->step.in.flags & TCP_URG)
		copy->event.urgent = bpf_ntohl(w->packet.tcp[4]);
	copy->segment = w->step.in;
	for (int i = 0; i < CHUNKS; i++) {
		copy->event.offset += send_early_chunk(skb, w, copy);
		if (copy->event.offset >= w->step.in.len)
			break;
	}
	bool is_first = !__sync_lock_test_and_set(&t->has_queue, 1);

	if (is_first)
		wake_daemon();
	return 0;
}

#endif
