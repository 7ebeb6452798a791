/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Keeps an idle HTTP connection open without a server (H1 and H2 in proxy/streams/join/resume).
 *
 * The daemon marks a connection as idle when it is between two requests and has no login. The next request clears the mark. After
 * a crash of the daemon, the mark tells the next daemon that it can start parsing here.
 *
 * An idle connection is detached from its server when the server closes it, or on the daemon's command. The data plane then
 * answers the client's keep-alives and FIN itself, and holds the next request until a server has joined (join.h). */
#ifndef CORE_DETACH_H
#define CORE_DETACH_H

#include "park.h"

/* detach drops the only leg. The RST also frees a server that has sent its FIN and waits for the client's. */
INLINE void detach(struct conn *c, struct step *s)
{
	const struct leg *leg = primary_leg(c);

	if (!has_reset(leg))
		reset_leg(c, s, c->primary);
	set_leg_state(c, c->primary, LEG_DROPPED);
	enter(c, PHASE_DETACHED);
}

/* close_detached sends the client a FIN. No server would retransmit a lost FIN, so the daemon repeats COMMAND_CLOSE. */
INLINE void close_detached(struct conn *c, struct step *s) { close_client(c, s, data_delivered(c)); }

/* update_idle is the stage that marks a connection as idle and detaches it. */
FUNCTION update_idle(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	__u32 command = command_of(s);
	bool asks_for_idle = command == COMMAND_MARK_IDLE || command == COMMAND_DETACH;

	if (!s->policy.resumes || !is_in_use(c) || !has_sole_leg(c))
		return 0;
	if (asks_for_idle && rests_at(c, &s->command))
		mark_idle(c);
	if (!c->client.is_idle || is_joining(c))
		return 0;
	if (command == COMMAND_DETACH || (c->phase == PHASE_PARKED && has_closed(primary_leg(c))))
		detach(c, s);
	return 0;
}

/* recover_detached closes a detached connection after a takeover. The replicated state may be out of date: the previous gateway
 * may already have forwarded the next request to a server. If this gateway connected to a server too, a retransmitted write would
 * be executed twice. */
INLINE void recover_detached(struct conn *c, struct step *s)
{
	estimate_prev_leg(c, s);
	recover_idle_client(c, s);
	enter(c, PHASE_DETACHED);
	close_detached(c, s);
}

/* hold_request passes the client's data to the daemon, which finds a server for it. If the daemon stays down for DAEMON_RESTART,
 * the client is reset so that it does not hang. */
INLINE void hold_request(struct conn *c, struct step *s)
{
	if (!c->client.awaits_leg || s->policy.daemon_runs || s->policy.frozen)
		await_leg(c, s->now);
	if (s->now - c->client.request_at > DAEMON_RESTART)
		abort_all(c, s);
	else
		parked_client_segment(c, s);
}

/* detached_client_segment handles a client segment that is neither a SYN nor a RST. */
FUNCTION detached_client_segment(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	const struct segment *in = &s->in;
	bool follows_new_data = seq_after(in->seq + in->len, c->client.snd_nxt);
	bool may_follow_fin = in->seq == c->client.snd_nxt + 1 && segment_end(in) == in->seq;

	if (!is_acceptable_from_client(c, in)) {
		s->effects.drop = DROP_OUT_OF_WINDOW;
		if (c->sent.closed && was_taken_over(c))
			reset_sender(c, s); /* the connection continued through the previous gateway */
		return 0;
	}
	if (may_follow_fin && c->sent.closed)
		return parked_client_segment(c, s); /* the client's FIN was held or lost, so it will come again */
	if (follows_new_data && c->sent.closed)
		return abort_all(c, s); /* as a closed socket does: RFC 9293, 3.6.1 */
	if (follows_new_data) {
		hold_request(c, s);
		return 0;
	}
	record_client(c, s);
	s->found.reply = in->flags & TCP_FIN || seq_after(c->sent.ack, in->seq);
	if (in->flags & TCP_FIN && c->client.closed)
		close_detached(c, s);
	return 0;
}

#endif
