/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* The handshake. The client receives a single SYN-ACK once both servers have answered. */
#ifndef CORE_HANDSHAKE_H
#define CORE_HANDSHAKE_H

#include "close.h"

/* common_options returns the TCP options to offer the client. Timestamps and SACK need both servers; if only one server agreed to
 * them, it continues without them, which Linux accepts. Window scaling needs only one server, because the data plane converts the
 * windows for the other server. */
INLINE __u8 common_options(const struct conn *c)
{
	const struct leg *primary = primary_leg(c), *backup = backup_leg(c);

	if (!is_live(backup))
		return c->options & primary->options;
	__u8 of_both = primary->options & (backup->options | OPT_MSS), of_either = primary->options | backup->options;

	return c->options & (of_both | (of_either & OPT_WSCALE));
}

/* establish opens the connection with the legs that have answered and sends the client the SYN-ACK. */
FUNCTION establish(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	if (!is_live(primary_leg(c)))
		set_primary(c, !c->primary);
	c->options = common_options(c);
	start_frontend(c, s);
	start_leg(c, s, c->primary);
	if (is_live(backup_leg(c)))
		start_leg(c, s, !c->primary);
	else
		remember_mss(c);
	enter(c, PHASE_SERVING);
	begin_proof(c, s, c->sent.end);
	begin_gate(c, s, true);
	return send_syn_ack(c, s);
}

INLINE void drop_spare(struct conn *c) { c->spare = 0; }

/* only_leg returns the live leg of an opening connection that has only one. That is not the primary if the primary refused a
 * connection with two legs. */
INLINE __u32 only_leg(const struct conn *c) { return is_live(&c->leg[LEG1]) ? LEG1 : LEG0; }

/* redispatch moves a connection from its only leg, l, to its spare server. It returns false if there is none. */
INLINE bool redispatch(struct conn *c, __u32 l)
{
	if (!has_bit(c->spare, (l + 1) & 1))
		return false;
	set_leg_state(c, l, LEG_NONE);
	retry_leg(c, l + 1);
	set_primary(c, l + 1);
	drop_spare(c);
	return true;
}

/* redispatch_silent tries the spare server, because the first server has not answered and the client has repeated its SYN.
 * The silent server may only have a full accept queue, so it becomes the new spare. Otherwise the client would be refused if
 * the second server turns out to be dead. */
INLINE void redispatch_silent(struct conn *c, const struct step *s)
{
	__u32 silent = only_leg(c);

	if (!is_only_one_not_up(s, silent + 1) && redispatch(c, silent))
		c->spare = 1 << silent;
}

/* is_syn_repeated reports whether the client retransmitted its SYN, as opposed to the network duplicating it. */
INLINE bool is_syn_repeated(const struct conn *c, const struct step *s)
{
	return input_of(s) == INPUT_CLIENT_SYN && s->in.seq == c->client.iss && s->now != c->opened_at;
}

/* begin_opening starts a connection from the client's SYN. */
INLINE void begin_opening(struct conn *c, const struct step *s)
{
	record_syn(c, s);
	c->options = s->in.options | OPT_MSS;
	set_primary(c, s->choice.primary);
	c->spare = s->choice.spare & ~s->choice.legs;
	prepare_legs(c, s);
}

/* keep_choice restarts a connection with its current servers. The caller chooses servers only for a new entry. */
INLINE void keep_choice(const struct conn *c, struct step *s)
{
	s->choice.primary = c->primary;
	s->choice.legs = is_live(&c->leg[LEG0]) << LEG0 | is_live(&c->leg[LEG1]) << LEG1;
	s->choice.spare = c->spare;
}

/* repeated_syn handles a SYN on an open connection. Unless the SYN-ACK was lost, the data plane answers with a challenge ACK, as
 * a server would (RFC 5961, 4.2). */
INLINE void repeated_syn(struct conn *c, struct step *s)
{
	bool lost_syn_ack = s->in.seq == c->client.iss && (lacks_syn_ack(c) || is_client_seq_unknown(c));

	if (!is_conn_open(c) || !lost_syn_ack) {
		s->found.reply = 1;
		return;
	}
	record_syn_timestamp(c, &s->in);
	if (is_client_seq_unknown(c) || is_only_one_not_up(s, c->primary)) { /* a server that is down does not repeat its SYN-ACK */
		send_syn_ack(c, s);
		return;
	}
	if (!(c->options & OPT_WSCALE))
		s->in.options &= ~OPT_WSCALE; /* a server that has restarted would scale the client's windows */
	forward_syn(c, s, LEG0);          /* the servers must repeat their SYN-ACKs */
	forward_syn(c, s, LEG1);
}

/* opening_syn handles a client's SYN during the handshake. If the handshake has lasted for LONG_HANDSHAKE, the first SYN may have
 * been an old or forged one. Only then does a SYN with a different sequence number replace it, because that SYN may be forged
 * too. */
FUNCTION opening_syn(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	if (s->in.seq != c->client.iss && s->now - c->opened_at >= LONG_HANDSHAKE) {
		keep_choice(c, s);
		begin_opening(c, s);
	}
	if (s->in.seq != c->client.iss) {
		s->effects.drop = DROP_OPENING;
		return 0;
	}
	record_syn_timestamp(c, &s->in);
	if (is_syn_repeated(c, s) && !has_answered(primary_leg(c)))
		redispatch_silent(c, s);
	forward_syn(c, s, LEG0);
	forward_syn(c, s, LEG1);
	return 0;
}

/* repeat_syn reconstructs the client's SYN and sends it to a server. */
INLINE void repeat_syn(struct conn *c, struct step *s, __u32 l)
{
	__builtin_memset(&s->in, 0, sizeof(s->in));
	s->in.seq = c->client.iss;
	s->in.options = c->options;
	s->in.window = c->client.max_edge;
	s->in.mss = c->client.mss;
	s->in.wscale = c->client.wscale;
	s->in.tsval = c->client.tsval;
	forward_syn(c, s, l);
}

/* is_too_late reports whether to stop waiting for leg l's SYN-ACK. The other server's SYN-ACKs serve as the clock: the wait
 * ends at the third, or at the first if leg l's server is not up. */
INLINE bool is_too_late(const struct conn *c, const struct step *s, __u32 l)
{
	return leg_at(c, l)->state == LEG_SYN_SENT && other_leg(c, l)->syn_acks >= (is_only_one_not_up(s, l) ? 1 : 3);
}

/* recheck_opening leaves a silent server that is no longer up, without waiting a second for the next SYN or SYN-ACK. The other
 * server must answer again: it may have lost its network too, and would then forget the half-open connection. */
FUNCTION recheck_opening(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	__u32 l = is_only_one_not_up(s, LEG1);

	if (s->policy.stateful || !is_only_one_not_up(s, l) || leg_at(c, l)->state != LEG_SYN_SENT)
		return 0;
	if (has_answered(other_leg(c, l))) {
		repeat_syn(c, s, l + 1); /* see is_too_late() */
	} else if (!has_two_legs(c)) {
		redispatch_silent(c, s);
		repeat_syn(c, s, l + 1);
	}
	return 0;
}

INLINE bool is_refusal(const struct segment *in) { return in->flags & TCP_RST; }

/* replaceable_leg returns the leg that needs another server because the handshake has failed with the current ones, or NOBODY.
 * The caller asks before the step and sets choice.has_further_server if it found a server for that leg.
 *
 *   - If the last server refuses, the unused leg becomes its spare. Without another server, the client is refused at once.
 *   - If the client repeats its SYN, all live legs have been silent. The new server replaces the backup or the spare. The
 *     connection thus keeps a silent server, which may only be overloaded, in case all other servers refuse. */
FUNCTION replaceable_leg(const struct conn *c, const struct step *s)
{
	if (!c || !s || c->phase != PHASE_OPENING)
		return NOBODY;
	if (has_answered(&c->leg[LEG0]) || has_answered(&c->leg[LEG1]))
		return NOBODY;
	if (has_two_legs(c))
		return is_syn_repeated(c, s) ? !c->primary : NOBODY;
	bool last_refuses = s->from == only_leg(c) && is_refusal(&s->in) && !c->spare;

	return last_refuses || is_syn_repeated(c, s) ? !only_leg(c) : NOBODY;
}

/* add_spare makes an unused leg that has been given a new server the fallback for the only leg. */
INLINE void add_spare(struct conn *c, const struct step *s)
{
	if (s->choice.has_further_server && !has_two_legs(c))
		c->spare = 1 << !only_leg(c);
}

/* opening_segment handles a server's reply to the SYN. */
FUNCTION opening_segment(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	__u32 l = s->from;
	const struct leg *leg = leg_at(c, l), *other = other_leg(c, l);

	if (!is_live(leg) && is_ack(&s->in)) {
		reset_sender(c, s); /* the server has an older connection from this port (P9) */
	} else if (!(s->in.flags & TCP_ACK) || !is_live(leg)) {
		s->effects.drop = DROP_OPENING;
	} else if (s->found.wire_ack != leg->to_server.at + leg->to_server.before) {
		reset_sender(c, s); /* a reply from an older connection: RFC 9293, 3.10.7.3 */
	} else if (s->in.flags & TCP_SYN) {
		record_syn_ack(c, s);
		if (s->policy.stateful || other->state != LEG_SYN_SENT)
			return 0;
		if (is_too_late(c, s, l + 1)) {
			report_lost(s, l + 1, LOST_SILENT);
			set_leg_state(c, l + 1, LEG_NONE);
		} else if (leg->syn_acks > 1) {
			repeat_syn(c, s, l + 1); /* the first SYN may have been lost */
		}
	} else if (is_refusal(&s->in)) {
		report_lost(s, l, LOST_REFUSED);
		record_refusal(c, s);
		if (redispatch(c, l))
			repeat_syn(c, s, l + 1);
	}
	return 0;
}

/* drop_syn ends an opening connection without telling the client. The client then retransmits its SYN, which is given another
 * server or a place in the service's queue. */
INLINE void drop_syn(struct conn *c)
{
	set_leg_state(c, LEG0, LEG_NONE);
	set_leg_state(c, LEG1, LEG_NONE);
	enter(c, PHASE_CLOSED);
}

INLINE bool has_had_server(const struct conn *c) { return c->leg[LEG0].state != LEG_NONE || c->leg[LEG1].state != LEG_NONE; }

/* overlaps_reset_stream reports whether a SYN would begin a stream where a server may still expect the bytes of a connection that
 * was reset. That server's ACK would then seem to belong to the new connection and would not trigger a RST (P9). */
INLINE bool overlaps_reset_stream(const struct conn *c, const struct segment *syn, bool has_header)
{
	bool may_have_missed_reset = c->phase == PHASE_CLOSED && c->client.is_ambiguous && !is_client_seq_unknown(c);

	return may_have_missed_reset && seq_within(syn->seq + 1, c->sent.ack, c->client.snd_nxt + (has_header ? MAX_HEADER : 0));
}

/* decide_opening is the stage that opens a connection when all live legs have answered and refuses it when none accepts it. If
 * only one server of a stateful service accepts it, the daemon decides. */
FUNCTION decide_opening(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	bool all_refuse = true, all_accept = true;

	for (int l = 0; l < LEGS; l++) {
		const struct leg *leg = &c->leg[l];

		if (leg->close_confirmed) {
			refuse(c, s);
			return 0;
		}
		all_refuse &= !is_live(leg) || has_reset(leg);
		all_accept &= !is_live(leg) || has_answered(leg);
	}
	if (s->policy.awaits_promotion && (all_refuse || has_bit(s->policy.not_up, c->primary & 1))) {
		drop_syn(c);
		return 0;
	}
	if (all_refuse) {
		refuse(c, s);
		return 0;
	}
	if (all_accept)
		return establish(c, s);
	for (__u32 l = 0; l < LEGS && s->policy.stateful; l++) {
		if (has_reset(leg_at(c, l)))
			report_lost(s, l, LOST_REFUSED);
		else if (is_too_late(c, s, l))
			report_lost(s, l, LOST_SILENT);
	}
	return 0;
}

/* repeated_syn_ack handles a server's SYN-ACK on an open connection. If the client has already acknowledged the SYN-ACK, a probe
 * makes it repeat this ACK, so that the server measures a real round trip (P6). Otherwise the client receives the SYN-ACK
 * again. */
FUNCTION repeated_syn_ack(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	const struct leg *leg = leg_at(c, s->from);

	if (s->found.wire_ack != leg->to_server.at + leg->to_server.before) {
		s->effects.drop = DROP_OUT_OF_WINDOW;
		return 0;
	}
	record_repeated_syn_ack(c, s);
	if (lacks_syn_ack(c) || is_client_seq_unknown(c))
		return send_syn_ack(c, s);
	s->found.probe = s->found.reply = 1;
	return 0;
}

#endif
