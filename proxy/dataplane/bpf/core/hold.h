/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Holds back the client's new data during a freeze or until a join ends.
 *
 * The data plane does not forward such payload, but copies it to the daemon (TAP_HELD), which knows where requests end. The
 * daemon injects the payload again (ORIGIN_RETURNED): at once if the current exchange needs it to complete, and otherwise
 * when the hold ends. If the daemon fails to do so, the client retransmits. */
#ifndef CORE_HOLD_H
#define CORE_HOLD_H

#include "handshake.h"

/* is_within_upload reports whether the client's segment lies within a request body that the daemon skips. A hold waits for
 * the end of an exchange, so holding such a segment would only slow the upload down. */
INLINE bool is_within_upload(const struct conn *c, const struct step *s)
{
	return c->taps.is_skipping[REQUESTS] && !seq_after(segment_end(&s->in), c->taps.skip_to[REQUESTS]);
}

/* is_held reports whether the client's new data must wait for the daemon. */
INLINE bool is_held(const struct conn *c, const struct step *s)
{
	bool is_settling = s->policy.settling && s->policy.daemon_runs && is_tapped(c, s);
	bool awaits_boundary = c->phase == PHASE_HOLDING && !is_within_upload(c, s);

	return is_suspended(c) || ((awaits_boundary || is_settling) && s->origin != ORIGIN_RETURNED);
}

/* is_frozen_out reports whether a segment has data that no server has yet, while the service is frozen. */
INLINE bool is_frozen_out(const struct conn *c, const struct step *s)
{
	const struct leg *a = &c->leg[LEG0], *b = &c->leg[LEG1];
	__u32 received = has_two_legs(c) ? seq_max(a->rcv_nxt, b->rcv_nxt) : common_ack(c);

	return s->policy.frozen && s->in.len && seq_after(s->in.seq + s->in.len, received);
}

/* plan_tap arranges for the step's payload to be copied to the daemon, labeled with kind and seq. */
INLINE void plan_tap(struct step *s, enum tap_kind kind, __u32 seq)
{
	s->effects.tap.kind = kind;
	s->effects.tap.seq = seq;
	s->effects.tap.len = s->in.len;
	s->effects.tap.flags = s->in.flags;
}

/* strip_content removes a segment's payload and FIN. */
INLINE void strip_content(struct segment *in)
{
	in->len = 0;
	in->flags &= ~(TCP_FIN | TCP_PSH | TCP_URG);
}

/* hold_back strips payload and FIN from the client's segment if the servers must not receive them yet, which leaves a bare ACK.
 * The client's later segments have sequence numbers beyond the held bytes. hold_back lowers these numbers too, so that
 * client.snd_nxt stays at the end of the forwarded data. */
FUNCTION hold_back(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct segment *in = &s->in;

	if (is_client_seq_unknown(c) && !s->policy.frozen) /* the previous gateway may have forwarded all earlier bytes */
		assume_forwarded(c, in->seq);
	bool is_new = seq_after(segment_end(in), c->client.snd_nxt), has_content = segment_end(in) != in->seq;
	bool follows_held_bytes = s->policy.frozen && seq_after(in->seq, c->client.snd_nxt);

	if (is_frozen_out(c, s))
		s->found.reply = 1; /* the client receives a window of 0 and continues with window probes */
	else if (!follows_held_bytes && !(is_new && is_held(c, s)))
		return 0;
	if (has_content && s->origin != ORIGIN_RETURNED)
		plan_tap(s, TAP_HELD, in->seq);
	in->seq = seq_min(in->seq, c->client.snd_nxt);
	strip_content(in);
	return 0;
}

/* complete_returned fills in the TCP header for held payload that the daemon injects again. It uses the client's current
 * acknowledgement number, window and timestamp. */
INLINE void complete_returned(const struct conn *c, struct segment *in)
{
	in->ack = c->client.acked;
	in->window = window_field(c->client.acked, c->client.edge, c->client.wscale);
	in->options = c->options & OPT_TS;
	in->tsval = c->client.tsval;
	in->tsecr = 0;
}

#endif
