/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* A compare event gives the daemon the state of the comparison and a copy of the payload. proxy/streams/compare uses compare
 * events to apply masks and to release bytes that the gate held back.
 *
 * The data plane compares the two servers' bytes itself (proof.h); a byte is "proven" once both servers have sent it identically.
 * Copying every byte to the daemon would be too slow, so this file selects the few parts that the daemon needs, mainly the start of
 * each request and response. The visible leg is the leg whose bytes the client receives, and the store (store.h) keeps the bytes
 * that only one server has sent so far. */
#ifndef CORE_COMPARE_EVENT_H
#define CORE_COMPARE_EVENT_H

#include "join.h"

/* The state of the proof after a step, and the step's payload. Numbers are those that the client sees now. */
struct compare_event {
	__s64 response_base; /* offset of first_response in the stream */
	__u32 contiguous_end[LEGS];
	__u32 shift[LEGS];
	__u32 equal_to, digested_to;
	__u32 delivered;                       /* end of the bytes that the data plane has sent to the client */
	__u32 contiguous;                      /* every byte before this number has been sent */
	__u32 releasable;                      /* the client may receive the visible leg's bytes up to here */
	__u32 first_response;                  /* see first_response() */
	__u32 first_request;                   /* see first_request() */
	__u32 joined_response, joined_request; /* if joins is not 0: where the newest leg began */
	__u32 requested;                       /* end of the client's data */
	__u32 turn;                            /* see struct client */
	__u32 seq, len;                        /* the payload; the daemon receives only the part in effects.copy */
	__u32 ack;                             /* the segment's acknowledgement number */
	__u8 from;                             /* enum sender */
	__u8 state;                            /* enum proof_state */
	__u8 primary, visible_leg;
	__u8 epoch;
	__u8 is_proving;
	__u8 is_gate_closed;
	__u8 awaits_confirmation; /* held bytes wait for COMMAND_CONFIRM */
	__u8 confirm_seq;         /* see struct gate */
	__u8 was_taken_over;
	__u8 is_turn; /* the segment carries new client data */
	__u8 joins;   /* changes with each new leg */
	__u8 is_uncompared;
	__u8 is_resumed;         /* the newest leg began within an exchange */
	__u8 is_after_same;      /* the step has accepted or refused a COMMAND_SAME */
	__u8 seems_abandoned;    /* the data plane awaits COMMAND_ABANDONED or COMMAND_DIVERGED */
	__u8 is_abandoned;       /* see struct proof */
	__u8 begins_exchange;    /* the segment is the first one of a request, and no earlier response is known to be incomplete */
	__u8 lacks_bytes;        /* a server has sent bytes beyond its contiguous end: a segment was lost, or the store had no room */
	__u8 may_have_discarded; /* see may_have_discarded() */
	__u8 recheck_after;      /* if not 0: the client's FIN waits for a COMMAND_RECHECK, which is due in so many ms */
	__u8 padding[3];
};

/* payload_end returns the number after the payload, including any remainder that the gate cut off and stored. */
INLINE __u32 payload_end(const struct step *s) { return s->found.is_taken ? s->rx_plan.end : s->in.seq + s->in.len; }

/* head_of returns the part of the payload to copy, if only the start of the message that begins at `first` is wanted. Requests to
 * a stateful service are exempt from the rate limit, because an unseen request can cause the backup to be dropped. */
INLINE struct range head_of(const struct step *s, __u32 first)
{
	bool is_spared = s->policy.stateful && s->from == CLIENT;
	__u32 head = s->policy.has_budget || is_spared ? HEAD : SHORT_HEAD, seq = s->in.seq;

	return range_of(seq, seq_after(first + head, seq) ? seq_min(payload_end(s), seq + head) : seq);
}

/* response_copy returns the part of a server's payload that is copied to the daemon. The store keeps a byte only until it is
 * proven or digested and does not record segment boundaries. The daemon therefore receives the start of each response, to find
 * its end, and each short or urgent segment. That is also where masked text usually is. */
INLINE struct range response_copy(const struct conn *c, const struct step *s)
{
	const struct segment *in = &s->in;
	__u32 end = payload_end(s);
	bool client_lacks_it = is_primary(c, s->from) && !s->found.pass && seq_after(end, c->sent.end);
	bool is_unproven = is_proving(c) && (has_difference(c) || seq_after(end, c->proof.equal_to));
	bool is_short = in->flags & TCP_PSH && end - in->seq < SHORT_HEAD;

	if (client_lacks_it && s->rx_plan.placement == UNTRACKED && seq_after(end, window_limit(c)))
		return range_of(in->seq, seq_min(end, in->seq + HEAD)); /* with one leg, the daemon holds it instead of the store */
	if (s->rx_plan.placement == PLACED_NOWHERE || is_client_seq_unknown(c) || (!is_unproven && !client_lacks_it))
		return range_of(in->seq, in->seq);
	return head_of(s, in->flags & TCP_URG || (is_short && s->policy.has_budget) ? in->seq : c->client.turn);
}

/* context_copy returns the last bytes that the step proved. Masked text may begin there and differ only in the next segment. The
 * daemon has the start of a response anyway, though less of it if the rate limit was reached a moment ago. A stateful service
 * cannot take that chance, because it would lose its backup. */
INLINE struct range context_copy(const struct conn *c, const struct step *s)
{
	const struct range *match = &s->rx_plan.match;
	bool is_proven = s->found.proved && !is_empty(*match) && match->to == c->proof.equal_to;
	__u32 copied = s->policy.has_budget && !s->policy.stateful ? HEAD : SHORT_HEAD;
	bool is_needed = s->policy.has_masks && seq_after(match->to, c->client.turn + copied);

	return range_of(is_proven && is_needed ? seq_max(match->from, match->to - MASK_CONTEXT) : match->to, match->to);
}

/* awaits_confirmation reports whether the client waits until the standby gateways have confirmed the record. The daemon does not
 * need to ask them unless bytes are being held. */
INLINE bool awaits_confirmation(const struct conn *c) { return is_unconfirmed(c) && (gate_holds(c) || is_splicing(c)); }

/* needs_daemon reports whether the client waits for bytes that only the daemon can prove or return. */
INLINE bool needs_daemon(const struct conn *c, const struct step *s)
{
	if (has_backlog(c, s) || awaits_confirmation(c))
		return true;
	if (is_proving(c) && seems_equal(c))
		return seq_after(common_contiguous_end(c), c->proof.equal_to); /* the last verdict has not covered all stored bytes */
	return is_splicing(c) ? !seems_equal(c) : needs_verdict(c);
}

/* report_comparison is the stage that decides whether the daemon receives a compare event for this step, and how urgently. If no
 * daemon is running, the event waits in the ring buffer for the next daemon. */
FUNCTION report_comparison(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	struct effects *effects = &s->effects;
	bool has_payload = s->in.len && s->from != DAEMON;
	bool awaits_verdict = is_proving(c) && !seems_equal(c);

	if (s->origin == ORIGIN_RELEASED) {
		bool has_closed_gap = seq_after(released_seq(c), s->in.seq + s->in.len); /* a compare event names only the first gap */

		if (has_closed_gap && has_backlog(c, s))
			effects->report = REPORT_NOW;
		return 0;
	}
	if (has_payload && s->found.from_server) {
		effects->context = context_copy(c, s);
		effects->copy = response_copy(c, s);
	}
	if (has_payload && s->from == CLIENT && s->policy.copies_requests && is_proving(c))
		effects->copy = head_of(s, c->client.request);
	bool has_copy = !is_empty(effects->copy) || !is_empty(effects->context);
	bool is_news = has_payload || s->from == DAEMON || s->found.is_waiting || s->found.unblocks;
	bool is_verdict = s->from == DAEMON && s->command.kind >= COMMAND_SAME && s->command.kind <= COMMAND_ABANDONED;
	bool shows_progress = s->found.moved_base && is_proving(c); /* the daemon's numbers must not wrap around either */
	bool awaits_command = (is_news && awaits_verdict) || delays_fin(c, s);

	if (s->found.disputed || (is_news && needs_daemon(c, s)))
		effects->report = REPORT_NOW;
	else if (has_copy || is_verdict || awaits_command || shows_progress)
		effects->report = REPORT_LATER;
	return 0;
}

/* begins_exchange reports whether the client begins a request after receiving everything that the primary sent, with room for
 * more. */
INLINE bool begins_exchange(const struct conn *c, const struct step *s)
{
	bool is_first = s->found.is_turn && s->in.seq == c->client.request;

	return is_first && has_all_responses(c, s) && !is_window_closed(c, s->in.ack);
}

INLINE bool has_sent_beyond_gap(const struct conn *c, __u32 l)
{
	return seq_after(data_sent(leg_at(c, l)), stream_at(c, l)->contiguous_end);
}

/* describe_step fills in a compare event after decide(). */
INLINE void describe_step(const struct conn *c, const struct step *s, struct compare_event *comparison)
{
	comparison->lacks_bytes = has_sent_beyond_gap(c, LEG0) || has_sent_beyond_gap(c, LEG1);
	for (int l = 0; l < LEGS; l++) {
		comparison->contiguous_end[l] = c->proof.stream[l].contiguous_end;
		comparison->shift[l] = c->proof.shift[l];
	}
	comparison->equal_to = c->proof.equal_to;
	comparison->digested_to = c->proof.digested_to;
	comparison->delivered = data_delivered(c);
	comparison->contiguous = seq_min(released_seq(c), comparison->delivered);
	comparison->releasable = releasable(c, s);
	if (c->gate.status != GATE_OPEN && has_gap(&c->delivered.stream))
		comparison->releasable = seq_min(comparison->releasable, first_range(&c->delivered.stream).from);
	comparison->response_base = c->sent.base;
	comparison->first_response = first_response(c);
	comparison->first_request = first_request(c);
	comparison->joined_response = c->join.first_response;
	comparison->joined_request = c->join.first_request;
	comparison->joins = c->join.count;
	comparison->seq = s->in.seq;
	comparison->len = s->in.len;
	comparison->ack = s->in.ack;
	comparison->from = s->from;
	comparison->state = c->proof.state;
	comparison->primary = c->primary;
	comparison->visible_leg = visible_leg(c);
	comparison->epoch = c->proof.epoch;
	comparison->is_proving = is_proving(c);
	comparison->is_gate_closed = is_gate_closed(c, s);
	comparison->awaits_confirmation = awaits_confirmation(c);
	comparison->confirm_seq = c->gate.confirm_seq;
	comparison->is_uncompared = c->proof.uncompared;
	comparison->is_resumed = c->proof.is_resumed;
	comparison->is_after_same = s->from == DAEMON && s->command.kind == COMMAND_SAME;
	comparison->was_taken_over = was_taken_over(c);
	comparison->is_turn = s->found.is_turn;
	comparison->requested = data_requested(c);
	comparison->turn = c->client.turn;
	comparison->seems_abandoned = seems_abandoned(c, s);
	comparison->may_have_discarded = may_have_discarded(c, s);
	comparison->recheck_after = delays_fin(c, s) ? backup_leg(c)->closed_at + RESET_FOLLOWS - s->now : 0;
	comparison->is_abandoned = c->proof.is_abandoned;
	comparison->begins_exchange = begins_exchange(c, s);
}

#endif
