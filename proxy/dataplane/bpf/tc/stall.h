/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Measures the longest stall that a connection's client experiences, for the log, and how long clients wait for each server. The
 * time that the faster server takes to respond does not count as a stall. Nothing here affects forwarding. */
#ifndef STALL_H
#define STALL_H

#include "events.h"

#define FIRST_TIMEOUT 300 /* ms within which a nearby endpoint first retransmits a lost segment */

/* client_lacks reports whether a server has sent data that the client has not received. */
static __always_inline int client_lacks(const struct conn *c, const struct leg *leg)
{
	return is_live(leg) && seems_equal(c) && seq_after(leg->data_end, c->sent.end);
}

/* awaits_data reports whether the client is ready for bytes that it has not been sent. A client that does not read, or owes an
 * acknowledgement, is responsible for its own stall. */
__noinline int awaits_data(const struct conn *c, const struct step *s)
{
	if (!c || !s)
		return false;
	if (lacks_delivered(c) && owes_probe_reply(primary_leg(c), s->now))
		return true; /* the primary is not retransmitting what the client lost */
	bool has_hole = has_gap(&c->delivered.stream) && tracks_delivered(c, s);

	if (!has_hole && !is_splicing(c) && !client_lacks(c, &c->leg[LEG0]) && !client_lacks(c, &c->leg[LEG1]))
		return false;
	__u32 next = has_hole ? c->delivered.stream.contiguous_end : data_delivered(c);

	return !seq_after(next, c->client.acked) && !is_window_closed(c, next);
}

/* is_blocked_by_one reports whether the client cannot send only because the slower server has closed its window. */
__noinline int is_blocked_by_one(const struct conn *c)
{
	if (!c || !has_two_legs(c) || c->client.closed)
		return false;
	__u32 l = is_full(c, &c->leg[LEG0]) ? LEG0 : LEG1;

	return is_full(c, leg_at(c, l)) && lacks_requests(c, l);
}

static __always_inline bool holds_payload(const struct step *s) { return s->effects.tap.kind == TAP_HELD && s->effects.tap.len; }

/* count_wait ends the client's current wait. It keeps the wait's length and server, if the wait is the longest so far. */
static __always_inline void count_wait(struct entry *e, __s64 now)
{
	if (e->waits_since && now > e->waits_since + e->stall) {
		e->stall = now - e->waits_since;
		e->stall_server = e->blamed_leg ? 1 + e->server[leg_index(e->blamed_leg - 1)] : 0;
	}
	e->blamed_leg = 0;
}

/* keeps_waiting reports whether the client waits for something that only the other leg's server has sent. A server is not blamed
 * for a delayed ACK, or while the server itself waits for the client's window or acknowledgement. */
static __always_inline bool keeps_waiting(const struct conn *c, const struct step *s, __u32 l)
{
	const struct leg *leg = &c->leg[l], *other = &c->leg[!l];

	if (seq_after(other->rcv_nxt, leg->rcv_nxt) && is_overdue_reply(leg, s->now))
		return true;
	return client_lacks(c, other) && !needs_client(c, leg) && !has_sent_closing_message(c, s, !l);
}

/* find_awaited_leg returns the value of entry.awaited_leg. */
__noinline int find_awaited_leg(const struct conn *c, const struct step *s)
{
	if (!c || !s || c->phase != PHASE_SERVING)
		return 0;
	if (keeps_waiting(c, s, LEG0))
		return 1 + LEG0;
	return keeps_waiting(c, s, LEG1) ? 1 + LEG1 : 0;
}

static __always_inline struct waits *waits_of(const struct entry *e, __u32 l)
{
	__u32 server = e->server[leg_index(l)];

	return bpf_map_lookup_elem(&server_waits, &server);
}

/* count_lateness counts an occasion on which leg l's server sent something much later than the other server. */
static __always_inline void count_lateness(const struct entry *e, __u32 l)
{
	struct waits *slower = waits_of(e, l), *faster = waits_of(e, l + 1);

	if (!slower || !faster)
		return;
	slower->behind++;
	faster->ahead++;
}

/* charge_awaited_leg counts a wait that has just ended. */
static __always_inline void charge_awaited_leg(const struct workspace *w, struct entry *e)
{
	__u32 l = e->awaited_leg - 1;
	__s64 waited = max64(w->now - e->awaited_since, 0); /* another CPU may have read the clock later */
	bool begins_response = w->before.delivered == e->conn.client.turn;
	struct waits *slower = waits_of(e, l), *faster = waits_of(e, l + 1);

	if (!slower || !faster)
		return;
	slower->millis += waited;
	slower->responses += begins_response;
	faster->responses += begins_response;
	if (waited < LONG_WAIT)
		return;
	count_lateness(e, l);
	if (e->waits_since && 2 * waited >= w->now - e->waits_since)
		e->blamed_leg = e->awaited_leg;
}

/* record_awaited_leg measures how long the client waits for the slower of two servers. */
static __always_inline void record_awaited_leg(const struct workspace *w, struct entry *e)
{
	__u8 awaited = has_two_legs(&e->conn) ? find_awaited_leg(&e->conn, &w->step) : 0;

	if (awaited == e->awaited_leg)
		return;
	if (e->awaited_leg)
		charge_awaited_leg(w, e);
	e->awaited_leg = awaited;
	e->awaited_since = w->now;
}

/* record_late_backup counts a segment of a backup that is so late that the gate no longer waits for it. */
static __always_inline void record_late_backup(const struct workspace *w, const struct entry *e)
{
	const struct step *s = &w->step;
	__u32 l = !e->conn.primary;
	const struct proof *proof = &e->conn.proof;
	__s64 owed_since = proof->is_protected ? primary_leg(&e->conn)->data_at : proof->equal_at;
	bool repeats_old_bytes = s->from == l && s->found.proved && w->now - owed_since >= s->policy.hold_limit;

	if (has_bit(s->policy.late, l) && repeats_old_bytes && has_gate_opened(&e->conn))
		count_lateness(e, l);
}

/* begin_resume_wait runs when another server has taken over the open HTTP requests. Only now is it known that the previous server
 * was not just slow, so the wait is backdated to the last payload. A client with a full window has not waited. */
static __always_inline void begin_resume_wait(const struct workspace *w, struct entry *e)
{
	const struct conn *c = &e->conn;

	if (is_window_small(c, c->sent.end))
		return;
	count_wait(e, w->now);
	e->waits_since = max64(w->before.data_at, c->client.request_at);
	e->wait_cause = WAIT_RESUME;
	count_wait(e, w->now);
}

/* may_be_delayed reports whether a segment may originally have been sent while no gateway was active. TCP doubles its timeout, so
 * a retransmission can take twice as long as the outage. */
static __always_inline bool may_be_delayed(const struct workspace *w, const struct entry *e, const struct globals *set)
{
	return w->now - e->waits_since <= 2 * set->outage + FIRST_TIMEOUT;
}

/* record_refused_payload begins a wait if the gateway drops new payload before the step, so that no sequence number shows it. */
__noinline int record_refused_payload(const struct workspace *w, struct entry *e)
{
	if (!w || !e || e->wait_cause != WAIT_PLAIN)
		return 0;
	const struct conn *c = &e->conn;
	__u32 passed = w->from == CLIENT ? c->client.snd_nxt : c->sent.end;

	if (!seq_after(arriving_end(w, c), passed))
		return 0;
	e->wait_cause = WAIT_HOLD;
	if (!e->waits_since)
		e->waits_since = w->now;
	return 0;
}

/* continue_wait handles a step of a connection that has a wait_cause. It returns true while that cause lasts. */
__noinline int continue_wait(const struct workspace *w, struct entry *e, const struct globals *set)
{
	if (!w || !e || !set)
		return false;
	const struct conn *c = &e->conn;
	bool has_response = w->before.delivered != data_delivered(c);
	bool has_request = w->before.requested != data_requested(c);
	bool has_payload = w->step.in.len || holds_payload(&w->step);

	switch (e->wait_cause) {
	case WAIT_HOLD:
		if (!has_response && w->before.ack == c->sent.ack && is_in_use(c))
			return true;
		break;
	case WAIT_RESUME:
		if (!has_response && !has_request)
			return true;
		if (!has_response)
			e->waits_since = 0; /* the client had its whole response and has been idle since */
		break;
	case WAIT_TAKEOVER:
		if (!has_payload)
			return true;
		if (!may_be_delayed(w, e, set))
			e->waits_since = w->now; /* the connection was idle during the takeover */
		break;
	}
	e->wait_cause = WAIT_PLAIN;
	return false;
}

/* record_stall measures how long the client waits for an acknowledgement, for the slower server's window, for data that a server
 * has already sent, or for a new primary to catch up. If the client is missing data, an acknowledgement does not end the
 * stall. */
__noinline int record_stall(const struct workspace *w, struct entry *e, const struct globals *set)
{
	if (!w || !e || !set)
		return 0;
	const struct conn *c = &e->conn;

	record_awaited_leg(w, e);
	record_late_backup(w, e);
	if (e->wait_cause != WAIT_PLAIN && continue_wait(w, e, set))
		return 0;
	if (c->phase == PHASE_RECOVERING)
		return 0; /* the sequence numbers are unknown */
	bool is_held = holds_payload(&w->step);
	bool lacks = awaits_data(c, &w->step);
	bool progress = w->before.delivered != data_delivered(c) || (w->before.ack != c->sent.ack && !lacks);
	bool cannot_send = seq_after(c->client.snd_nxt, c->sent.ack) || is_blocked_by_one(c);
	bool waits = lacks || is_held || c->phase == PHASE_OPENING || cannot_send;

	if (progress || !waits || c->phase == PHASE_CLOSED)
		count_wait(e, w->now);
	if (!waits)
		e->waits_since = 0;
	else if (progress || !e->waits_since)
		e->waits_since = w->now;
	if (is_held && seq_after(w->step.effects.tap.seq + w->step.effects.tap.len, c->sent.ack))
		e->wait_cause = WAIT_HOLD;
	return 0;
}

#endif
