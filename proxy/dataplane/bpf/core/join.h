/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* A join adds a server to an open connection, as a new leg.
 *
 *   1. COMMAND_JOIN connects to the server, from the connection's source port and with the client's TCP options.
 *   2. The daemon replays the journal: the requests that rebuild the session, such as a login (ORIGIN_REPLAYED). The server's
 *      responses go to the daemon, which acknowledges them with COMMAND_ACKNOWLEDGE.
 *   3. To resume an HTTP response, the daemon also repeats the open requests, and checks that the server sends the same bytes
 *      that the client already has.
 *   4. COMMAND_SWITCH_ON turns the new connection into a leg, if both streams are at the positions that the daemon expects.
 *
 * Before step 4 the new connection exists only in struct join, so the rest of the core ignores it. These rules always hold:
 *   J1  No byte of a joining leg reaches the client unless it is proven, and the leg never delays an acknowledgement.
 *   J2  A new server receives the journal, followed by the client's stream from the beginning of a request.
 *   J3  At the switch-on the client has every byte before the place where the new leg begins.
 *   J4  If the new leg replaces the only leg, no byte outside the journal and the repeated requests reaches two servers.
 *   J5  A failed join delays at most one client request.
 *
 * proxy/streams/join/resume has the additional rules of a resume. */
#ifndef CORE_JOIN_H
#define CORE_JOIN_H

#include "detach.h"

/* to_joining sends the joining server a segment without payload and returns it. */
INLINE struct segment *to_joining(const struct conn *c, struct step *s, __u32 seq, __u32 flags)
{
	const struct join *join = &c->join;
	struct segment *out = new_segment(s, join->leg & 1);

	out->seq = seq;
	out->ack = join->rcv_nxt;
	out->flags = flags;
	out->window = window_field(join->rcv_nxt, join->rcv_edge, join->options & OPT_WSCALE ? c->client.wscale : 0);
	out->options = c->options & OPT_TS;
	out->tsval = c->client.tsval + c->ts_shift;
	out->tsecr = join->tsval;
	return out;
}

/* offer_room opens the joining server's window for `room` bytes beyond those that the daemon has consumed, up to JOIN_WINDOW. */
INLINE void offer_room(struct conn *c, __u32 room)
{
	struct join *join = &c->join;
	__u32 window = room + full_segment(c);

	if (room)
		join->rcv_edge = seq_max(join->rcv_edge, join->rcv_nxt + (window < JOIN_WINDOW ? window : JOIN_WINDOW));
}

INLINE void end_join(struct conn *c, struct step *s, enum join_state how)
{
	c->join.state = how;
	s->effects.tap.has_changed = 1;
}

/* abort_join ends a join and resets the server's connection. As in abort_leg(), the server may not have received the last
 * bytes. */
FUNCTION abort_join(struct conn *c, struct step *s, __u32 how)
{
	GIVEN(c, s);
	to_joining(c, s, c->join.acked, TCP_RST);
	if (c->join.snd_nxt != c->join.acked)
		probe_first(s, c->join.leg, c->join.snd_nxt - c->join.acked);
	end_join(c, s, how);
	return 0;
}

/* ---- opening ---- */

/* takes_new_leg reports whether a connection is in use and has at most one leg. */
INLINE bool takes_new_leg(const struct conn *c) { return is_in_use(c) && (has_sole_leg(c) || is_detached(c)); }

/* may_join reports whether a join may use leg l. Normally that is the unused leg. A parked connection may also reuse its only
 * leg to reconnect to the same server: the old and the new leg cannot coexist, as they have the same addresses and ports. */
INLINE bool may_join(const struct conn *c, __u32 l)
{
	return takes_new_leg(c) && !is_joining(c) && (!is_primary(c, l) || is_suspended(c));
}

/* begin_join initializes a join. The new leg's sequence numbers lie at least JOIN_DISTANCE from the previous leg's. Otherwise the
 * server, or a gateway with outdated replicated state, could confuse the packets of the two legs. */
INLINE void begin_join(struct conn *c, struct step *s)
{
	struct join *join = &c->join;
	const struct leg *leg = leg_at(c, s->command.leg);

	join->state = JOIN_SYN_SENT;
	join->leg = s->command.leg & 1;
	join->attempt = s->command.attempt;
	join->iss = c->client.snd_nxt + leg->to_server.after + JOIN_DISTANCE + s->command.random % JOIN_DISTANCE;
	join->snd_nxt = join->acked = join->iss + 1;
	join->tsval = join->options = 0;
	join->mss = s->command.mss;
	join->rcv_nxt = join->rcv_edge = 0; /* until the SYN-ACK, both are relative to the server's first byte */
	offer_room(c, s->command.room);
	if (!is_primary(c, join->leg))
		set_leg_state(c, join->leg, LEG_NONE);
	else if (is_live(leg))
		mark_reset(c, join->leg); /* if the server still has the previous connection, joining_reply() resets it */
	s->effects.readdress = 1;
}

/* open_join carries out COMMAND_JOIN. The daemon repeats it to retransmit the SYN. */
INLINE void open_join(struct conn *c, struct step *s)
{
	if (s->command.attempt != c->join.attempt && may_join(c, s->command.leg))
		begin_join(c, s);
	if (s->command.attempt != c->join.attempt || c->join.state != JOIN_SYN_SENT)
		return;
	struct segment *syn = to_joining(c, s, c->join.iss, TCP_SYN);

	syn->options = c->options | OPT_MSS;
	syn->mss = c->client.mss;
	syn->wscale = c->client.wscale;
}

/* suits_connection reports whether the server's SYN-ACK has all options that the client relies on. */
INLINE bool suits_connection(const struct conn *c)
{
	__u32 needed = c->options & (OPT_TS | OPT_SACK_OK);

	return (c->join.options & needed) == needed && c->join.mss >= client_mss_bound(c);
}

/* joining_reply handles the server's reply to the SYN. */
FUNCTION joining_reply(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct join *join = &c->join;
	const struct segment *in = &s->in;

	if (!(in->flags & TCP_ACK) || s->found.wire_ack != join->snd_nxt) {
		if (in->flags & TCP_ACK && !(in->flags & TCP_RST)) /* the server still has an older connection: RFC 9293, 3.10.7.3 */
			to_joining(c, s, s->found.wire_ack, TCP_RST);
		return 0;
	}
	if (in->flags & TCP_RST)
		end_join(c, s, JOIN_REFUSED);
	if (in->flags & TCP_RST || !(in->flags & TCP_SYN))
		return 0;
	join->state = JOIN_REPLAYING;
	join->irs = s->found.wire_seq;
	join->rcv_nxt = join->rcv_max = join->irs + 1;
	join->rcv_edge += join->rcv_nxt;
	join->edge = join->acked + in->window;
	join->tsval = in->tsval;
	join->mss = max64(join->mss, mss_of(in)); /* any client's "packet too big" can lower the MSS in the SYN-ACK */
	join->options = in->options & c->options;
	join->wscale = join->options & OPT_WSCALE ? in->wscale : 0;
	if (!suits_connection(c))
		return abort_join(c, s, JOIN_UNSUITABLE);
	to_joining(c, s, join->snd_nxt, TCP_ACK);
	s->effects.tap.has_changed = 1;
	return 0;
}

/* ---- the replay ---- */

/* is_acceptable_from_joining checks the numbers of the joining server's segment (P5). */
INLINE bool is_acceptable_from_joining(const struct conn *c, const struct step *s)
{
	const struct join *join = &c->join;
	bool seq_fits = seq_within(s->found.wire_seq, join->rcv_nxt - JOIN_WINDOW - 1, seq_max(join->rcv_edge, join->rcv_max));
	bool ack_fits = s->in.flags & TCP_ACK && seq_within(s->found.wire_ack, join->iss, join->snd_nxt);

	return seq_fits && (ack_fits || s->in.flags & TCP_RST);
}

/* joining_segment handles a segment from the joining server. Data and FIN go to the daemon and are not acknowledged until the
 * daemon has consumed them. That way the server can still retransmit the rest, which the client may need after the switch-on. */
FUNCTION joining_segment(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct join *join = &c->join;
	const struct segment *in = &s->in;
	__u32 seq = s->found.wire_seq, ack = s->found.wire_ack, end = seq + (segment_end(in) - in->seq);

	if (!is_acceptable_from_joining(c, s)) {
		s->effects.drop = DROP_OUT_OF_WINDOW;
		return 0;
	}
	if (in->flags & TCP_RST && (seq == join->rcv_nxt || seq == join->rcv_max)) {
		end_join(c, s, JOIN_ENDED);
		return 0;
	}
	if (in->flags & (TCP_SYN | TCP_RST)) { /* the ACK of the SYN-ACK was lost; or a challenge ACK (RFC 5961, 3.2) */
		to_joining(c, s, join->snd_nxt, TCP_ACK);
		return 0;
	}
	join->edge = window_update(ack, (__u32)in->window << (join->wscale & 15), join->acked, join->edge);
	join->acked = seq_max(join->acked, ack);
	if (in->options & OPT_TS)
		join->tsval = seq_max(join->tsval, in->tsval);
	s->effects.tap.has_changed = 1;
	join->rcv_max = seq_max(join->rcv_max, end);
	if (end != seq && seq_after(end, join->rcv_nxt))
		plan_tap(s, TAP_JOINING, seq - join->irs - 1);
	if (seq_after(join->rcv_nxt, seq)) /* a retransmission or a probe */
		to_joining(c, s, join->snd_nxt, TCP_ACK);
	return 0;
}

/* may_take reports whether command.received is valid: no less than is already acknowledged, and no more than the joining
 * server has sent. */
INLINE bool may_take(const struct conn *c, const struct command *command)
{
	return seq_within(end_of_taken(c, command), c->join.rcv_nxt - 1, c->join.rcv_max);
}

/* acknowledge_joining carries out COMMAND_ACKNOWLEDGE. */
FUNCTION acknowledge_joining(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	const struct command *command = &s->command;
	struct join *join = &c->join;

	if (!is_current_join(c, command) || !may_take(c, command))
		return 0;
	join->rcv_nxt = end_of_taken(c, command);
	offer_room(c, command->room);
	struct segment *out = to_joining(c, s, join->snd_nxt, TCP_ACK);

	if (command->sack_from != command->sack_to && join->options & OPT_SACK_OK)
		add_sack(out, join->irs + 1 + command->sack_from, join->irs + 1 + command->sack_to);
	return 0;
}

/* replayed_segment sends the joining server a part of the journal or of the open requests. In the daemon's segment, seq is
 * the offset within the replay, and ack is the ID of the join attempt. */
INLINE void replayed_segment(struct conn *c, struct step *s)
{
	struct join *join = &c->join;
	__u32 seq = join->iss + 1 + s->in.seq;

	if (join->state != JOIN_REPLAYING || s->in.ack != join->attempt) {
		s->effects.drop = DROP_HELD;
		return;
	}
	join->snd_nxt = seq_max(join->snd_nxt, seq + s->in.len);
	to_joining(c, s, seq, TCP_ACK | TCP_PSH)->len = s->in.len;
}

/* ---- the switch-on ---- */

/* has_replayed reports whether the joining server has acknowledged the whole replay. Unless it resumes a response, the server
 * must also have sent nothing beyond what the daemon has checked (J2). */
INLINE bool has_replayed(const struct conn *c, const struct command *command)
{
	const struct join *join = &c->join;
	bool has_all = join->snd_nxt == join->iss + 1 + command->replayed && join->acked == join->snd_nxt;
	bool is_checked = command->resumes || end_of_taken(c, command) == join->rcv_max;

	return is_current_join(c, command) && has_all && is_checked && may_take(c, command);
}

/* has_no_new_request reports whether the client has sent nothing after the requests that were replayed. The joining server
 * would miss such data (R2). */
INLINE bool has_no_new_request(const struct conn *c, const struct command *command)
{
	return c->client.snd_nxt == command->request_end;
}

/* covers_client reports whether the daemon has compared the joining server's response with every byte that the client may
 * have received. Otherwise the client could get a mix of two different responses (R3). */
INLINE bool covers_client(const struct conn *c, const struct command *command)
{
	return c->sent.end == command->response_end && digest_end(c) == command->response_end;
}

/* may_resume_at reports whether the new leg can be switched on in the middle of a response. A leg that replaces the primary
 * must have caught up completely. A new backup may still lag, because the data plane continues the comparison. */
INLINE bool may_resume_at(const struct conn *c, const struct step *s)
{
	const struct command *command = &s->command;
	bool client_has_prefix = seq_within(command->response_end, c->sent.end - FAR / 2, c->client.acked);

	if (!keeps_digest(c, s) || !has_no_new_request(c, command) || !client_has_prefix)
		return false;
	if (c->delivered.surplus || c->delivered.is_void)
		return false; /* renew_proof() needs the digest of exactly the bytes in delivered.stream */
	return !command->replaces || covers_client(c, command);
}

/* may_switch_on reports whether the joining leg can continue the connection at the command's positions. A stateful server may
 * be switched on only during a freeze, because only then does it have the same data as the primary. */
INLINE bool may_switch_on(const struct conn *c, const struct step *s)
{
	bool server_may_serve = !has_bit(s->policy.out, c->join.leg & 1) && (!s->policy.stateful || s->policy.frozen);
	bool primary_can_stay = !is_suspended(c) && !has_closed(primary_leg(c));

	if (!server_may_serve || !(primary_can_stay || s->command.replaces))
		return false;
	if (!takes_new_leg(c) || !has_replayed(c, &s->command))
		return false;
	return s->command.resumes ? may_resume_at(c, s) : rests_at(c, &s->command);
}

/* drop_prev_leg drops the leg that the new leg replaces. Between two HTTP requests this is ordinary load balancing, so the roles
 * are swapped first, and drop_leg() does not count a failover. For a detached connection this repeats the RST, which may have
 * been lost. */
INLINE void drop_prev_leg(struct conn *c, struct step *s)
{
	__u32 prev = c->primary;

	if (s->policy.resumes && !s->command.resumes)
		set_primary(c, !prev);
	drop_leg(c, s, prev, LEG_DROPPED);
}

/* switch_on carries out COMMAND_SWITCH_ON: the joining server becomes a leg, and the comparison restarts at response_end. */
FUNCTION switch_on(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	const struct command *command = &s->command;
	struct join *join = &c->join;

	if (!may_switch_on(c, s))
		return 0;
	if (c->phase != PHASE_SERVING)
		enter(c, PHASE_SERVING);
	renew_proof(c, s);
	adopt_leg(c, s);
	join->first_request = command->request_end;
	join->first_response = command->response_end;
	join->count = join->count % 255 + 1;
	begin_gate(c, s, !command->replaces && command->response_end == c->sent.end);
	drop_spare(c);
	cancel_recheck(c);
	record_new_leg(c);
	if (command->replaces && !is_primary(c, join->leg))
		drop_prev_leg(c, s);
	acknowledge_leg(c, s, join->leg); /* tell the new server the client's window */
	if (is_splicing(c)) {             /* the client's reply ends the splice, which would not survive a takeover */
		s->found.probe = s->found.reply = 1;
		to_client(c, s);
	}
	end_join(c, s, JOIN_SWITCHED_ON);
	return 0;
}

/* raise_join_bases keeps the numbers at which the newest leg began from falling behind first_request() and first_response(). */
INLINE void raise_join_bases(struct conn *c)
{
	c->join.first_request = seq_max(c->join.first_request, first_request(c));
	c->join.first_response = seq_max(c->join.first_response, first_response(c));
}

/* ---- in decide() ---- */

INLINE bool is_for_join(const struct conn *c, const struct step *s)
{
	if (s->from == DAEMON)
		return s->command.kind >= COMMAND_JOIN && s->command.kind <= COMMAND_CANCEL_JOIN;
	return s->origin == ORIGIN_REPLAYED || (is_joining(c) && s->from == c->join.leg && s->origin == ORIGIN_WIRE);
}

/* handle_join handles a packet or command of a join, in place of all other handlers and stages (J1). */
FUNCTION handle_join(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	if (s->origin == ORIGIN_REPLAYED)
		replayed_segment(c, s);
	else if (s->from != DAEMON && c->join.state == JOIN_SYN_SENT)
		joining_reply(c, s);
	else if (s->from != DAEMON)
		joining_segment(c, s);
	else if (s->command.kind == COMMAND_JOIN)
		open_join(c, s);
	else if (s->command.kind == COMMAND_ACKNOWLEDGE)
		acknowledge_joining(c, s);
	else if (s->command.kind == COMMAND_SWITCH_ON)
		switch_on(c, s);
	else if (is_joining(c) && s->command.attempt == c->join.attempt)
		abort_join(c, s, JOIN_CANCELLED);
	return 0;
}

/* cancel_unwanted_join is the stage that cancels a join if the connection is closing or the daemon is no longer running. */
INLINE void cancel_unwanted_join(struct conn *c, struct step *s)
{
	if (is_joining(c) && !(is_in_use(c) && s->policy.daemon_runs))
		abort_join(c, s, JOIN_CANCELLED);
}

#endif
