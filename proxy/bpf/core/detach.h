/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Keeps an idle HTTP connection open without a server (H1 and H2 in docs/design/resume.md).
 *
 * The daemon marks a connection as idle when it is between two requests and has no login. The next data clear the mark. After
 * a crash of the daemon, the mark tells the next daemon that it can start parsing here.
 *
 * An idle connection is detached from its server when the server closes it, or on the daemon's command. The data plane then
 * answers the client's keep-alives and FIN itself, and holds the next request until a server has joined (join.h). The former
 * leg is kept in a closed state, because it has the sequence numbers at which the next leg begins. */
#ifndef CORE_DETACH_H
#define CORE_DETACH_H

#include "park.h"

/* detach gives up the only leg. The RST also frees a server that has sent its FIN and waits for the client's. */
INLINE void detach(struct conn *c, struct step *s)
{
	struct leg *leg = primary_leg(c);

	if (!has_reset(leg))
		reset_leg(c, s, c->primary, leg->rcv_nxt);
	leg->close = CLOSE_FIN;
	leg->fin = c->sent.end + 1;
	leg->awaited = 0;
	set_hold(c, s, HOLD_DETACHED);
}

/* settle_idle is the stage that marks a connection as idle, and detaches it. */
FUNCTION settle_idle(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	__u32 command = command_of(s);
	bool asks_for_mark = command == COMMAND_MARK_IDLE || command == COMMAND_DETACH;

	if (!s->policy.resumes || !is_in_use(c) || !has_sole_leg(c) || is_detached(c))
		return 0;
	if (asks_for_mark && rests_at(c, &s->command))
		c->client.is_idle = 1;
	if (!c->client.is_idle || is_joining(c))
		return 0;
	if (command == COMMAND_DETACH || (is_parked(c) && has_closed(primary_leg(c))))
		detach(c, s);
	return 0;
}

/* recover_detached closes a detached connection after a takeover. The replicated state may be out of date: the former gateway
 * may already have passed the next request to a server. If this gateway connected to a server too, a retransmitted write
 * would be executed twice. */
INLINE void recover_detached(struct conn *c, struct step *s)
{
	struct leg *leg = primary_leg(c);

	leg->state = LEG_ESTABLISHED;
	leg->snd_nxt = leg->data_end = data_sent(leg);
	leg->rcv_nxt = c->client.snd_nxt;
	leg->rcv_edge = leg->rcv_nxt + 65535;
	leg->tsval = c->sent.tsval - leg->ts_offset;
	leg->data_at = c->opened_at = s->now;
	estimate_client(c);
	c->client.acked = c->sent.end;
	c->takeover = TAKEOVER_SETTLED;
	c->state = CONN_OPEN;
	close_client(c, s, leg);
	s->effects.tap.has_changed = 1;
}

/* hold_request passes the client's data to the daemon, which finds a server for them. If no daemon runs for DAEMON_RESTART,
 * the client is reset, so that it does not hang. */
INLINE void hold_request(struct conn *c, struct step *s)
{
	struct leg *leg = primary_leg(c);

	if (s->policy.daemon_runs || s->policy.frozen)
		leg->awaited = 0;
	await(leg, s->now);
	if (s->now - leg->awaited_at > DAEMON_RESTART)
		abort_all(c, s);
	else
		parked_client_segment(c, s);
}

/* detached_client_segment handles a segment of the client that is neither a SYN nor a RST. */
FUNCTION detached_client_segment(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	const struct segment *in = &s->in;
	bool follows_new_data = seq_after(in->seq + in->len, c->client.snd_nxt);

	if (!is_acceptable_from_client(c, in)) {
		s->effects.drop = DROP_OUT_OF_WINDOW;
		if (c->sent.closed && was_taken_over(c))
			reset_sender(c, s); /* the connection has gone on through the former gateway */
		return 0;
	}
	if (follows_new_data && c->sent.closed)
		return abort_all(c, s); /* as a closed socket does: RFC 9293, 3.6.1 */
	if (follows_new_data) {
		hold_request(c, s);
		return 0;
	}
	note_client(c, in);
	c->client.checked_at = s->now;
	c->client.keep_alives = 0;
	s->found.reply = in->flags & TCP_FIN || seq_after(c->sent.ack, in->seq);
	if (in->flags & TCP_FIN && c->client.closed) {
		primary_leg(c)->rcv_nxt = c->client.fin;
		close_client(c, s, primary_leg(c));
	}
	return 0;
}

/* handle_detached handles a packet or command of a detached connection, in place of all other handlers. No server would
 * retransmit a lost FIN, so the daemon repeats COMMAND_CLOSE. */
FUNCTION handle_detached(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	__u32 command = command_of(s);

	if (c->state == CONN_RECOVERING)
		recover_detached(c, s);
	if (command == COMMAND_KILL || command == COMMAND_IDLE_TIMEOUT)
		abort_all(c, s);
	else if (command == COMMAND_KEEP_ALIVE)
		keep_alive(c, s);
	else if (command == COMMAND_CLOSE)
		close_client(c, s, primary_leg(c));
	else if (s->from == DAEMON)
		s->found.reply = command == COMMAND_RECHECK; /* a freeze may have ended, so the client must get its new window */
	else if (s->from < LEGS)
		reset_sender(c, s);
	else if (s->in.flags & TCP_RST)
		client_reset(c, s);
	else if (s->in.flags & TCP_SYN)
		s->found.reply = 1;
	else
		detached_client_segment(c, s);
	if (c->state == CONN_CLOSED) {
		c->hold = HOLD_NONE;
		return 0;
	}
	s->found.fin &= seq_after(c->sent.fin, c->client.acked);
	if (s->found.reply || s->found.fin)
		to_client(c, s);
	if (is_finished(c))
		c->state = CONN_FINISHED;
	return 0;
}

#endif
