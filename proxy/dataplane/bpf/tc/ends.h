/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Reports to the daemon that a connection has ended. Each report contains the connection's table entry.
 *
 * A connection that ends just as the gateway crashes may lack its line in the log. The gateway that takes over may log it as
 * server_reset, because the servers no longer know it. */
#ifndef ENDS_H
#define ENDS_H

#include "stall.h"

/* Why a connection ended. Package proxy maps these values to the names in the log. */
enum end_reason {
	END_NONE,
	END_CLIENT_CLOSED, /* the client sent the first FIN */
	END_SERVER_CLOSED, /* the server sent the first FIN */
	END_CLIENT_RESET,
	END_SERVER_RESET,    /* the last remaining server reset the connection */
	END_REFUSED,         /* all servers refused the connection */
	END_SERVERS_OUT,     /* all of the connection's servers are in maintenance or stale */
	END_DIFFERS,         /* the primary was lost, and the other server's response differs */
	END_UNPROVEN,        /* the primary was lost, and the other server did not match its response in time */
	END_KILLED,          /* the daemon reset it, on an operator's command or at shutdown */
	END_CLIENT_VANISHED, /* the client did not answer keep-alives */
	END_IDLE_TIMEOUT,
	END_GATE_TIMEOUT,     /* the gate held the client's next bytes for too long */
	END_RECOVERY_TIMEOUT, /* a server did not answer the probes of a takeover */
};

struct ending {
	struct event event;
	__u8 entry[sizeof(struct entry)];
};

/* send_end sends the daemon EVENT_END or EVENT_LEG_END with a copy of the entry. The caller holds the entry's lock. */
__noinline int send_end(const struct workspace *w, struct entry *e, __u32 kind, __u32 leg, __u32 why)
{
	if (!w || !e)
		return 0;
	bool has_room = has_room_for_event(e, sizeof(*e), STATE_QUOTA);
	struct ending *ending = has_room ? bpf_ringbuf_reserve(&events, sizeof(*ending), 0) : 0;
	struct counts *counts = cpu_counts();

	if (!ending) {
		if (counts && kind == EVENT_END)
			counts->ends_lost++;
		return 0;
	}
	ending->event = new_event(w, e, kind);
	ending->event.leg = leg;
	ending->event.why = why;
	__u8 *copy = __builtin_assume_aligned(ending->entry, 8);
	const __u32 half = sizeof(*e) / 2; /* the compiler copies at most 1 KiB at once */

	__builtin_memcpy(copy, e, half);
	__builtin_memcpy(copy + half, __builtin_assume_aligned((const __u8 *)e + half, 8), half);
	bpf_ringbuf_submit(ending, wakeup_flags(false));
	return 0;
}

/* why_ended returns why a connection ended. `before` is its phase before the current packet. */
static __always_inline __u8 why_ended(const struct workspace *w, const struct entry *e, __u8 before)
{
	const struct conn *c = &e->conn;
	bool is_reset = w->step.in.flags & TCP_RST;

	/* While the backup is silent, the client repeats its FIN, and a primary that has finished answers with a RST. */
	bool has_primary_finished = has_client_finished(c) && primary_leg(c)->rcv_nxt == c->client.fin;

	if (c->phase == PHASE_FINISHED || has_primary_finished)
		return e->closed;
	if (c->sent.is_killed || (w->from == DAEMON && w->step.command.kind == COMMAND_KILL))
		return END_KILLED;
	if (w->from == DAEMON && w->step.command.kind == COMMAND_IDLE_TIMEOUT)
		return END_IDLE_TIMEOUT;
	if (w->from == DAEMON && w->step.command.kind == COMMAND_GATE_TIMEOUT)
		return END_GATE_TIMEOUT;
	if (w->from == DAEMON && w->step.command.kind == COMMAND_RECOVERY_TIMEOUT)
		return END_RECOVERY_TIMEOUT;
	if (w->from == DAEMON && has_vanished(c))
		return END_CLIENT_VANISHED;
	if (before == PHASE_OPENING)
		return END_REFUSED;
	if (w->from == CLIENT && is_reset)
		return END_CLIENT_RESET;
	if (primary_leg(c)->state == LEG_EVICTED)
		return END_SERVERS_OUT;
	if (c->proof.is_abandoned)
		return c->client.closed ? END_CLIENT_CLOSED : END_SERVER_CLOSED;
	if ((is_reset && w->from == c->primary) || has_reset(primary_leg(c)))
		return END_SERVER_RESET;
	if (!seems_equal(c))
		return c->proof.uncompared ? END_UNPROVEN : END_DIFFERS;
	bool was_splicing = (before == PHASE_RECOVERING ? c->recorded_phase : before) == PHASE_SPLICING;

	return was_splicing || w->step.found.splice_failed ? END_UNPROVEN : END_SERVER_RESET;
}

/* holds_fin reports whether the step withholds the client's FIN from the servers (core/hold.h). */
static __always_inline bool holds_fin(const struct step *s)
{
	return s->effects.tap.kind == TAP_HELD && s->effects.tap.flags & TCP_FIN;
}

/* record_end records which end closes the connection first and reports the end of the connection. */
static __always_inline void record_end(const struct workspace *w, struct entry *e, __u8 before)
{
	const struct conn *c = &e->conn;
	bool has_client_closed = c->client.closed || holds_fin(&w->step);

	if (!e->closed && (has_client_closed || c->sent.closed))
		e->closed = has_client_closed ? END_CLIENT_CLOSED : END_SERVER_CLOSED;
	if (!is_among(c->phase, FINAL_PHASES) || is_among(before, FINAL_PHASES))
		return;
	e->seen_at = w->now;
	if (e->termination != TERMINATION_DIRECT)
		send_end(w, e, EVENT_END, 0, why_ended(w, e, before));
	else if (!e->is_ftp_data && before != PHASE_OPENING) /* the worker uses it as a leg of a client's connection */
		send_end(w, e, EVENT_LEG_END, c->primary, END_NONE);
}

/* has_resumed reports whether this command has replaced the only leg in the middle of an HTTP exchange. */
static __always_inline bool has_resumed(const struct workspace *w, const struct conn *c)
{
	return w->before.joins != c->join.count && w->step.command.resumes && w->step.command.replaces;
}

/* has_given_up_request reports whether this command has reset a client that was waiting for a server that stopped responding. */
static __always_inline bool has_given_up_request(const struct workspace *w, const struct conn *c)
{
	bool is_reset = is_among(w->before.phase, OPEN_PHASES) && c->phase == PHASE_CLOSED;
	bool has_missed_probe = primary_leg(c)->probed_at > primary_leg(c)->received_at;

	return is_reset && c->client.unanswered && has_missed_probe;
}

/* record_resume runs after a command and records the details of a resume for the log: how long the client waited and why it lost
 * its server. The wait is also recorded if no resume is possible. */
__noinline int record_resume(const struct workspace *w, struct entry *e)
{
	if (!w || !e)
		return 0;
	if (has_given_up_request(w, &e->conn))
		begin_resume_wait(w, e);
	if (!has_resumed(w, &e->conn))
		return 0;
	const struct leg *prev = backup_leg(&e->conn);
	__u8 *why = &e->reported[leg_index(e->conn.primary + 1)];

	begin_resume_wait(w, e);
	if (w->before.visible_leg == e->conn.primary)
		return 0; /* the same server continues */
	if (has_closed(prev))
		*why = has_reset(prev) ? LOST_RESET : LOST_ENDED;
	else
		*why = logged_reason(&w->step, e->conn.primary + 1, LOST_SILENT);
	return 0;
}

#endif
