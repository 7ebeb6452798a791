/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* The core makes two servers look like one. It takes a connection and one packet or command, updates the connection, and
 * returns the segments to send. It reads no clock, map or packet memory, so the same source code runs in the kernel (../tc)
 * and in the simulation (e2e/model). Handling one packet or command is a step, which has these parts:
 *
 *   1. begin_step() translates a server's sequence numbers and selects the bytes to compare or to digest (step.rx_plan).
 *   2. The caller does that and may read the lengths of an HTTP message (step.http_lengths).
 *   3. decide() calls the handler of the connection's phase, which records what happened (handlers.h). Then a fixed series of
 *      functions, the stages, act on that. A join is independent of the phases, and its steps go to handle_join() instead.
 *   4. The caller updates the store and digests the bytes that pass (step.digest). end_step() records that digest.
 *
 * The core's terms, each with the file that explains it:
 *   leg              the connection between the gateway and one server (conn.h)
 *   phase            the state of a connection as a whole: opening, serving, parked and so on (phase.h)
 *   proof            the comparison that shows how far both servers have sent the same bytes (proof.h)
 *   visible leg      the leg whose bytes the client has received, normally the primary (proof.h)
 *   shadow leg       the other leg, whose bytes are only compared (proof.h)
 *   gate             holds a response until both servers have sent it (gate.h)
 *   store            keeps the bytes that only one server has sent (store.h)
 *   takeover         this gateway continues a connection that another gateway was serving (takeover.h)
 *   join             adds a server to an open connection (join.h)
 *   compare event    gives the daemon the state of the comparison, with payload (compare_event.h)
 *   tap              copies payload to the daemon, so that it can follow a session (tap.h)
 *
 * These rules always hold; e2e/model checks them after each step:
 *   P1  The data plane acknowledges a client's byte, by ACK or SACK, only when every live leg has it.
 *   P2  No server receives an ACK for data that it has not sent, nor any data that the client has not sent.
 *   P3  After a change of the primary, the client receives the new primary's bytes only if both servers' bytes are proven
 *       equal from the last boundary to the point of the change. Unknown counts as different.
 *   P4  A FIN or RST from one server does not end the connection while the other server can continue.
 *   P5  The data plane accepts only packets whose numbers the endpoints would accept.
 *   P6  No endpoint measures a round trip that is shorter than the path between client and server. A server that lags is the
 *       exception: the data plane acknowledges its bytes so that it can catch up.
 *   P7  The client receives no bytes beyond its window, unless its server would send them on a direct connection too.
 *   P8  Each server's stream begins with the gateway's own PROXY header, if the service has one.
 *   P9  When the gateway stops counting a connection, its servers have ended that connection too, if a RST can reach them.
 *   P10 A client cannot harm other clients of a stateless service. In the core, this means that a healthy server is never
 *       mistaken for a hung one.
 *
 * Each file includes the one before it, and calls only earlier ones:
 *   limits seq conn phase step leg frontend stream delivered proof gate store emit failover progress close handshake hold client
 *   server record takeover park detach join compare_event tap handlers decide */
#ifndef CORE_DECIDE_H
#define CORE_DECIDE_H

#include "handlers.h"

/* begin_step clears the step's output, translates a server's numbers, and plans what the caller must compare. The caller must
 * have set the step's input. */
FUNCTION begin_step(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	__builtin_memset(&s->rx_plan, 0, sizeof(s->rx_plan));
	__builtin_memset(&s->digest, 0, sizeof(s->digest));
	__builtin_memset(&s->effects, 0, sizeof(s->effects));
	__builtin_memset(&s->found, 0, sizeof(s->found));
	__builtin_memset(&s->http_lengths, 0, sizeof(s->http_lengths));
	if (s->policy.resumes) {
		s->effects.tap.was_idle = c->client.is_idle;
		s->effects.tap.digest = c->delivered.sum;
		s->effects.tap.digest_end = digest_end(c);
	}
	if (s->policy.store_is_lost)
		drop_stored(c, s);
	end_reneging(c, s);
	if (s->origin == ORIGIN_RETURNED)
		complete_returned(c, &s->in);
	bool is_of_server = s->from < LEGS && s->origin != ORIGIN_RELEASED;

	if (is_of_server)
		translate_from_server(c, s);
	s->found.is_padded = is_of_server && is_padded_keep_alive(c, s);
	if (s->found.is_padded)
		s->in.len = 0;
	bool has_data = s->in.len && !(s->in.flags & (TCP_SYN | TCP_RST));

	if (is_of_server && has_data && takes_payload(c, s))
		plan_rx_plan(c, s);
	s->found.wants_http_lengths = has_data && s->policy.resumes && is_tapped(c, s) && continues_stream(c, s);
	return 0;
}

/* decide_legs runs the stages that decide which legs survive. The second decide_close() sees the new primary. */
FUNCTION decide_legs(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	apply_failures(c, s);
	if (has_two_legs(c) || is_gate_closed(c, s))
		update_gate(c, s);
	if (is_conn_open(c))
		watch_legs(c, s);
	for (int round = 0; round < 2 && c->phase != PHASE_CLOSED; round++) {
		apply_failures(c, s);
		s->found.splice_failed = is_splicing(c) && !advance_splice(c, s);
		if (s->found.splice_failed)
			return abort_all(c, s);
		if (c->sent.closed || has_closed(&c->leg[LEG0]) || has_closed(&c->leg[LEG1]))
			decide_close(c, s);
	}
	apply_failures(c, s);
	if ((!has_two_legs(c) || is_unconfirmed(c)) && is_gate_closed(c, s))
		update_gate(c, s); /* a leg may have been lost since, or the primary may have changed */
	return has_no_leg(c) && c->phase != PHASE_CLOSED ? abort_all(c, s) : 0;
}

/* keep_bases_near is the stage that advances the stored start positions (of the streams, the current request and so on), so that
 * they never fall far enough behind to wrap around. See first_request(). */
FUNCTION keep_bases_near(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	s->found.moved_base = advance_bases(c);
	if (!s->found.moved_base)
		return 0;
	raise_leg_bases(c);
	raise_join_bases(c);
	return 0;
}

/* send_results runs the stages that compose the step's remaining segments, and then updates the proof and the gate with what
 * was sent. */
FUNCTION send_results(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	if (s->found.from_server && is_live(leg_at(c, s->from)))
		answer_server(c, s);
	to_client(c, s);
	if (!is_conn_open(c))
		return 0;
	acknowledge_shadow(c, s);
	update_proof(c, s);
	if (gate_holds(c))
		record_held(c, s);
	plan_recheck(c, s);
	if (s->from == CLIENT && !is_client_seq_unknown(c))
		keep_bases_near(c, s);
	report_comparison(c, s);
	park_after_fin(c, s);
	finish_if_done(c);
	return 0;
}

/* run_stages acts on what the handler found. */
INLINE void run_stages(struct conn *c, struct step *s)
{
	if (s->found.accepted || s->found.failed) {
		decide_legs(c, s);
		if (c->phase != PHASE_CLOSED)
			send_results(c, s);
	} else if (is_client_due(s)) {
		to_client(c, s);
	}
	for (__u32 l = 0; l < LEGS; l++)
		if (lacks_header(&c->leg[l]))
			add_header(c, s, l);
}

/* decide handles the packet or command of a step. begin_step() must have run first. */
FUNCTION decide(struct conn *c, struct step *s)
{
	GIVEN(c, s);
	enum phase prev = c->phase;

	if (is_for_join(c, s)) {
		handle_join(c, s);
	} else {
		if (s->origin == ORIGIN_RESTORED)
			restored_segment(c, s);
		else
			step_phase(c, s);
		if (is_open_or_finished(c))
			run_stages(c, s);
	}
	if (c->phase == PHASE_CLOSED)
		follow_up_reset(c, s, prev);
	cancel_unwanted_join(c, s);
	if (s->from == DAEMON || c->phase == PHASE_PARKED)
		update_idle(c, s);
	report_hold(c, s, prev);
	if (s->policy.has_session)
		report_tap(c, s);
	if (uses_store(c) || s->found.is_taken)
		plan_store(c, s);
	publish_protection(c);
	return 0;
}

/* end_step completes a step that selected bytes to digest, after the caller has set digest.sum. */
FUNCTION end_step(struct conn *c, const struct step *s)
{
	GIVEN(c, s);
	add_digest(c, &s->digest);
	return 0;
}

#endif
