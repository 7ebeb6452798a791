/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* The state of a connection, and predicates on that state.
 *
 * A connection has three ends: the client and two legs. A leg is the connection between the gateway and one server. All
 * sequence numbers are stored as the client sees them; each leg's seqmaps translate to and from the server's numbers. Times
 * are in ms of CLOCK_MONOTONIC, and negative before this machine's boot, as in another gateway's record. Integers are in
 * host byte order. */
#ifndef CORE_CONN_H
#define CORE_CONN_H

#include "seq.h"

/* What triggered a step: a packet from a server or the client, or a command from the daemon. */
enum sender { LEG0, LEG1, CLIENT, DAEMON };
#define LEGS 2
#define ENDS 3
#define NOBODY 255

enum { TCP_FIN = 1, TCP_SYN = 2, TCP_RST = 4, TCP_PSH = 8, TCP_ACK = 16, TCP_URG = 32, TCP_ECE = 64, TCP_CWR = 128 };

/* TCP options that the data plane forwards. It removes all others. */
enum option { OPT_TS = 1, OPT_SACK_OK = 2, OPT_WSCALE = 4, OPT_MSS = 8 };
#define SACK_BLOCKS 4

/*   NONE -> SYN_SENT -> ESTABLISHED -> DROPPED or EVICTED
 *           RECOVERING ->                                     */
enum leg_state {
	LEG_NONE,        /* the leg never existed, or the server refused it */
	LEG_DROPPED,     /* the data plane gave up on the leg */
	LEG_EVICTED,     /* the daemon removed the server: it is stale or in maintenance */
	LEG_SYN_SENT,    /* this state and the following ones are live: the server receives packets */
	LEG_RECOVERING,  /* after a takeover: snd_nxt and rcv_nxt are only lower bounds */
	LEG_ESTABLISHED, /* the server has answered, and its numbers are known */
};

/* How a server has closed its side of the connection. The leg can stay live after that. */
enum leg_close { CLOSE_NONE, CLOSE_FIN, CLOSE_RESET };

enum leg_lag {
	LAG_NONE,
	LAG_BEHIND,   /* the other server has acknowledged or answered more */
	LAG_REPEATED, /* the client has also retransmitted data that this server is missing */
};

/* One server's side of a connection.
 *
 * Invariants of an established leg (<= compares sequence numbers; e2e/model/invariants.go checks them after each step):
 *
 *   data_end <= snd_nxt        snd_nxt may be higher, because a bare ACK or a FIN also shows what the server has sent.
 *   rcv_nxt <= client.snd_nxt  An ACK of bytes that the client has not sent is forged and would make the client discard data.
 *   rcv_nxt <= rcv_edge        Otherwise the window would seem to be almost 4 GiB.
 *
 * `acked` never passes what the server has sent (P2), because the server would ignore such a segment, including its data. But
 * `acked` may pass client.acked: see runs_free().
 *
 * While the leg recovers, snd_nxt and rcv_nxt are lower bounds from the record. They become exact when the server has
 * answered a probe. */
struct leg {
	__s64 received_at; /* time of the server's last packet */
	__s64 data_at;     /* time of the server's last new data */
	__s64 closed_at;   /* time of the server's first FIN */
	__s64 probed_at;   /* time of the last probe */
	__s64 awaited_at;  /* time since which the data plane expects a packet; valid if awaited */
	__s64 behind_at;   /* time since which the server is behind; valid unless lag is LAG_NONE */

	/* Translate sequence numbers between the client's view and this server's, one map for each direction. Each server picks its
	 * own initial sequence number, a PROXY header inserts bytes, and a verdict can shift the responses. The handshake or a join
	 * sets both maps. They are replicated, because no endpoint could tell another gateway these offsets. */
	struct seqmap from_server, to_server;

	/* The number after the last byte or FIN that the server has sent; record_server() raises it. The data plane never
	 * acknowledges beyond it (P2), because the server would drop the whole segment, including the client's data. */
	__u32 snd_nxt;

	/* The number after the last data byte that the data plane has seen. It trails snd_nxt after a FIN, or when a bare ACK reveals
	 * that data was lost on the way. The gate and the lag detection use it, so that they do not wait for bytes that never
	 * arrived. */
	__u32 data_end;

	__u32 fin; /* after the server's FIN; valid unless close is CLOSE_NONE */

	/* The server's highest acknowledgement number. The client is acknowledged only up to the lowest rcv_nxt of all live legs
	 * (P1). The client thus keeps every byte that some server is missing, and the gateway needs no buffer for requests. */
	__u32 rcv_nxt;

	__u32 rcv_edge; /* right edge of the server's receive window */

	/* The highest acknowledgement number sent to the server; to_leg() raises it. The server has discarded the bytes before it and
	 * can never retransmit them. After a takeover, the replicated value is the starting point for the first probe. */
	__u32 acked;

	__u32 tsval;         /* highest timestamp (TSval) that the server has sent */
	__u32 syn_ack_tsval; /* timestamp of the server's latest SYN-ACK */

	/* Added to the server's timestamps to form those that the client sees. Each server has its own clock, and the client drops
	 * segments whose timestamps go backward (PAWS, RFC 7323). start_leg() therefore aligns both clocks, and continue_clock()
	 * moves a new primary's clock ahead at a failover. */
	__u32 ts_offset;

	__u16 window, mss; /* both from the server's SYN-ACK */
	__u8 state;        /* enum leg_state */
	__u8 close;        /* enum leg_close */

	/* The daemon checked the server after its FIN or RST and found it healthy (COMMAND_PORT_OPEN), so the server closed on
	 * purpose. The kernel of a crashed program sends the same FIN, which would make a truncated response look complete if it were
	 * forwarded unchecked. */
	__u8 close_confirmed;

	/* The server sent its FIN after it had received the client's FIN, so this is not an idle timeout. */
	__u8 answers_fin;

	__u8 lag;     /* enum leg_lag */
	__u8 awaited; /* a packet from this server is expected */

	/* The number of unanswered probes, sent a second apart; any segment from the server clears it. The leg fails after two, but
	 * only if the other server has replied in the meantime. Otherwise a network outage would be blamed on this server. */
	__u8 probes;

	/* The number of unanswered background probes (ask_leg). They only reveal that a firewall may have forgotten an idle leg, and
	 * never fail the leg, because no client is waiting for it. */
	__u8 idle_probes;

	__u8 syn_acks; /* number of SYN-ACKs, a second apart, at most 3 */
	__u8 wscale;   /* window scale of the server's segments */
	__u8 options;  /* TCP options in the server's SYN-ACK (bits OPT_*) */
	__u8 sacks;    /* number of blocks in sack */

	/* A segment from this server was lost on its way to the gateway, and its stream still has that gap. record_server() sets it.
	 * It distinguishes a real loss, which the data plane may report at once, from the gap that a takeover leaves
	 * (must_report_gap). */
	__u8 has_loss;

	/* The server's last segment began at or before `acked`, as a window probe does. While the client has shrunk its window, only
	 * such a server is sent duplicate ACKs; they could make lwIP hang otherwise (has_shrunk_window). */
	__u8 is_probing;

	__u16 max_window;            /* largest recent window of the server, in units of its scale */
	__u32 sack[2 * SACK_BLOCKS]; /* SACK blocks of the server's last packet */
};

/* What the client has sent.
 *
 * Invariant: edge <= max_edge. A client may shrink its window, but a server has already been offered max_edge. So max_edge
 * decides which of the servers' segments are acceptable.
 *
 * While `takeover` is TAKEOVER_ESTIMATED, the sequence numbers other than `iss` are estimates. See is_client_seq_unknown(). */
struct client {
	__s64 request_at;    /* time of the last new data; but see await_leg() and record_reopening() */
	__s64 checked_at;    /* time of its last segment, or of the last keep-alive to it */
	__s64 gap_at;        /* time at which it first reported `gap` */
	__s64 base;          /* offset of first_request() in its stream */
	__u32 iss;           /* initial sequence number */
	__u32 snd_nxt;       /* after its last byte or FIN */
	__u32 fin;           /* after its FIN; valid if closed */
	__u32 acked;         /* highest acknowledgement number */
	__u32 edge;          /* right edge of its receive window */
	__u32 max_edge;      /* highest right edge that this window has had */
	__u32 max_window;    /* largest window, in bytes; after a takeover, the record's is a lower bound */
	__u32 tsval;         /* highest timestamp (TSval) */
	__u32 request;       /* start of the current request: its first byte since it last received data */
	__u32 turn;          /* its acknowledgement number when it last sent new data: a response may begin here */
	__u32 gap;           /* the last acknowledgement number that reported a gap */
	__u16 mss;           /* from its SYN */
	__u8 wscale;         /* window scale of its segments */
	__u8 closed;         /* it has sent a FIN */
	__u8 unanswered;     /* the latest request has not been answered yet */
	__u8 keep_alives;    /* number of keep-alives that were due since its last segment */
	__u8 is_idle;        /* HTTP: the daemon has marked it as between two requests; new data clears this (detach.h) */
	__u8 awaits_leg;     /* it has sent a request while the connection has no leg */
	__u8 lacks_syn_ack;  /* it has been sent the SYN-ACK and has not acknowledged it */
	__u8 is_ambiguous;   /* it has sent a segment that two servers may treat differently; see record_ambiguity() */
	__u8 ends_with_data; /* it has sent a byte of data with the number before snd_nxt */
	__u8 has_line_end;   /* its last data followed other data, in a segment of at most LINE_END bytes */
};

/* What the data plane has sent to the client. The client relies on all of it.
 *
 * Invariants:
 *
 *   ack <= client.snd_nxt
 *   ack <= rcv_nxt of each live leg (P1)  The client discards acknowledged bytes, so no server could get them later.
 *   edge <= max_edge                      The client may already have sent bytes up to max_edge.
 *
 * Once `closed` is set, `fin` is the end of the client's stream. A server with data beyond it has responded differently. */
struct sent {
	__s64 base;       /* offset of first_response() in the stream */
	__u32 iss;        /* initial sequence number */
	__u32 end;        /* after the last byte or FIN */
	__u32 fin;        /* after the FIN; valid if closed */
	__u32 ack;        /* highest acknowledgement number */
	__u32 edge;       /* right edge of the last window */
	__u32 max_edge;   /* highest right edge of a window */
	__u32 max_window; /* largest window, in bytes */
	__u32 sack;       /* highest right edge of a SACK block */
	__u32 tsval;      /* highest timestamp (TSval) */
	__u8 wscale;      /* window scale */
	__u8 closed;      /* the data plane has decided to send a FIN after the last byte */
	__u8 had_overlap; /* another gateway was active too and may have sent more (tc/replicate.h) */
	__u8 is_killed;   /* a stateful connection was killed in its recovery, and only waits for the servers' numbers */
};

/* The half-open range of sequence numbers [from, to). */
struct range {
	__u32 from, to;
};

/* Which bytes of a stream have been seen (stream.h). */
struct stream {
	struct range between[GAPS - 1]; /* the ranges between two gaps, in any order; the unused ones are empty */
	struct range ahead;             /* the highest range after the contiguous end; empty if there is no gap */
	__u32 contiguous_end;           /* the first gap, or the end of the data */
};

/* The bytes that were forwarded to the client.
 *
 * `sum` covers the stream up to digest_end(), which only advances at a moment without gaps. A resume compares another server's
 * bytes with `sum`, so a byte that is missing or counted twice must set is_void, or a different response could seem equal. */
struct delivered {
	struct stream stream;
	__u32 unsummed;  /* bytes by which stream.contiguous_end has advanced since the stream was last gap-free */
	__u64 sum;       /* the running digest at that time; see digest_end() */
	__u64 ahead_sum; /* the digest of the bytes that have passed since */
	__u32 surplus;   /* bytes digested minus bytes recorded in `stream` */
	__u8 is_void;    /* the digest missed a byte of the open responses, or counted one twice */
	__u8 padding[3];
};

/*   EQUAL <-> DISPUTED -> DIFFERS -> DIVERGED
 *     ^----------------------'                  */
enum proof_state {
	PROOF_EQUAL,    /* no difference is known */
	PROOF_DISPUTED, /* the bytes differ after `equal_to`; the daemon examines whether masks cover that */
	PROOF_DIFFERS,  /* the responses differ after `equal_to`, until the daemon names a boundary */
	PROOF_DIVERGED, /* the streams differ, or cannot be compared, for the rest of the connection */
};

/* How far both servers' streams are proven equal. proof.h has a diagram.
 *
 * Invariants with two live legs in PROOF_EQUAL:
 *
 *   equal_to <= digested_to                     The bytes between them are known only by `balance`, so they are not proven.
 *   equal_to <= contiguous_end of both streams  A byte is proven only when both servers have sent it, and all bytes before it.
 *   balance == 0 if equal_to == digested_to     If both streams reach digested_to with another balance, they differ. */
struct proof {
	__s64 equal_at;  /* unless is_protected: the oldest unproven byte was delivered at this time or later */
	__s64 sample_at; /* the time that equal_at gets when the proof reaches `sample` */

	/* A failover that makes no progress must not hang the client forever, so has_stalled() resets the client once this timestamp
	 * is too old. take_payload() refreshes it whenever a lagging server catches up a little, and begin_splice() when a failover
	 * starts. */
	__s64 progress_at; /* time when the proof last made progress, or began to wait for a server */

	/* Stands in for the unproven bytes that are no longer in the store, those between equal_to and digested_to: it is the digest
	 * of leg 0's bytes minus the digest of leg 1's. take_payload() updates it. If it is not 0 once both streams have reached
	 * digested_to, the streams differ. Without it, a late backup would be lost as soon as the primary's lead outgrew the
	 * store. */
	__u64 balance;

	/* Which bytes each server has sent, including any gaps. A server is never sent an ACK beyond its stream's contiguous end
	 * (proof_limit), because it would discard bytes that the comparison still needs. */
	struct stream stream[LEGS];

	/* The store holds each stream's bytes from this number on. plan_store() advances it past the bytes that have been both
	 * compared and delivered. Pages are reused without being cleared, so reading before it could return another connection's
	 * data. */
	__u32 kept[LEGS];

	/* The total offset by which verdicts have renumbered each stream, because masked text had different lengths on the two
	 * servers. Only shift_leg() changes it. The store subtracts it from sequence numbers, so that a verdict never has to move
	 * stored bytes. */
	__u32 shift[LEGS];

	/* Both streams are proven equal, apart from masked text, from the last boundary up to this number. The comparison and the
	 * daemon's verdicts advance it. A closed gate releases bytes up to it, and a failover requires that it covers everything that
	 * the client has received; otherwise the client could see a mix of two responses (P3). keep_equal_to_near() also moves it,
	 * but only in a way that proves nothing. */
	__u32 equal_to;

	/* Unproven bytes before this number exist only in `balance`; later ones are in the store. It normally equals equal_to. It
	 * moves ahead when the primary outruns the store behind an open gate (next_digested_to), or when a leg joins in the middle of
	 * a response (renew_proof). A verdict cannot shift digested bytes, because a digest depends on their sequence numbers. */
	__u32 digested_to;

	/* Masked text differed before this number, so a retransmission by the shadow leg would contradict what the client has, for
	 * example by completing a segment that arrived only in part. There is no failover until the client has acknowledged this
	 * number. A verdict raises it (raise_failover_barrier), and it is replicated before the masked text is released. It is valid
	 * only if has_failover_barrier is set. */
	__u32 failover_barrier;

	/* The end of the bytes that had been delivered at sample_at. Together they let record_unproven_time() keep equal_at current
	 * for a backup that is always a little behind. This is used only for the status and statistics. */
	__u32 sample;

	__u8 state; /* enum proof_state */

	/* Set while the client has yet to acknowledge `failover_barrier`. record_client_ack() clears it. The connection is not
	 * protected while it is set. */
	__u8 has_failover_barrier;

	/* Incremented whenever the streams restart or shift, or the store loses their bytes. The daemon copies it from a compare
	 * event into its verdict, and is_current() rejects a verdict with an old value. Such a verdict refers to outdated sequence
	 * numbers and would declare the wrong bytes equal. */
	__u8 epoch;

	/* The result of is_protected() at the end of the last step, set by publish_protection(). The daemon reads it instead of
	 * reimplementing the rule, so that the status always agrees with what a failover would do. */
	__u8 is_protected;

	/* This gateway took over a stateful connection from a record that may be missing the last verdict, and with it a shift or a
	 * failover barrier. The daemon sets it before the takeover. The backup must then match one more byte before it may replace
	 * the primary (doubt_alignment), because its stream may be misaligned. */
	__u8 is_doubted;

	/* The responses are treated as different only because they could not be compared, for example because no daemon was there to
	 * apply the masks. give_up() or a verdict sets it. It keeps the gateway from blaming a server for a difference that nobody
	 * saw. */
	__u8 uncompared;

	/* The newest leg joined in the middle of an exchange, so the proof did not start at a boundary. renew_proof() sets it. The
	 * daemon must not assume that a response begins where that leg began. */
	__u8 is_resumed;

	/* The client stopped reading for at least LONG_PAUSE since its last request. record_pause() sets it, and the next request
	 * clears it. A healthy server may time out on such a client, so a response that ends early is not automatically blamed on the
	 * server (has_client_left). */
	__u8 was_paused;

	/* The client left, and the servers of a stateful service stopped at different bytes. COMMAND_ABANDONED sets it once the
	 * daemon has found that no request is in doubt. Neither server is blamed, but any further request resets the connection,
	 * because only one server would execute it. */
	__u8 is_abandoned;

	/* The record from which this connection was taken over had two legs and an open gate. copy_replicated() sets it. The previous
	 * gateway may then have failed over after its last record, so the recorded primary is not trusted until the client's numbers
	 * confirm it (may_lack_failover). */
	__u8 had_open_gate;

	__u8 padding[6];
};

/*   CLOSED <-> UNCONFIRMED_BARRIER
 *    ^  |       |
 *    |  v       v
 *    | UNCONFIRMED_OPEN
 *    |  ^
 *    |  v
 *    OPEN
 *
 * A change of the primary also leads from both open states to UNCONFIRMED_BARRIER; see hold_for_standbys(). GATE_OPEN must be 0,
 * so that a record or table without this field is read as unproven. */
enum gate_status {
	GATE_OPEN,                /* the primary's bytes pass at once, so the client may have bytes that are not proven */
	GATE_UNCONFIRMED_OPEN,    /* nothing new passes until the standby gateways know that the gate opens */
	GATE_UNCONFIRMED_BARRIER, /* nothing new passes until they know the failover barrier and the shift of the last verdict */
	GATE_CLOSED,              /* only proven bytes pass */
};

/* The state of the gate, which holds a response until both servers have sent it.
 *
 * Invariant: a standby whose record says GATE_CLOSED may continue with either server. As a result, the gate becomes GATE_OPEN
 * only by way of GATE_UNCONFIRMED_OPEN, in which nothing new passes, and only a COMMAND_CONFIRM with the current confirm_seq ends
 * that wait. A gateway without standbys needs no confirmation. */
struct gate {
	__s64 since; /* if holds: time since which the bytes before `end` are held */
	__u32 end;
	__u8 status;            /* enum gate_status */
	__u8 confirm_seq;       /* numbers the confirmation requests, so that a late COMMAND_CONFIRM is ignored */
	__u8 holds;             /* the primary has sent bytes that may not pass yet */
	__u8 is_open_elsewhere; /* another gateway has handed the connection over with an open gate and may still pass packets */
};

/* The phase of a connection selects the handler of its next step. phase.h has the transitions. */
enum phase {
	PHASE_NEW,        /* the entry has no connection yet */
	PHASE_OPENING,    /* the client waits until the servers have answered its SYN */
	PHASE_SERVING,    /* data flows in both directions */
	PHASE_FINISHED,   /* both directions have ended with a FIN, but late packets are still handled */
	PHASE_CLOSED,     /* the connection was reset or refused */
	PHASE_HOLDING,    /* the client's new data goes to the daemon instead of the only server */
	PHASE_PARKED,     /* no new data passes in either direction, because the only server may be replaced */
	PHASE_DETACHED,   /* an idle HTTP connection has no leg until its next request */
	PHASE_SPLICING,   /* the backup has become the primary, but has yet to match what the client has */
	PHASE_RECOVERING, /* the connection was taken over, and only its record is known */
};

enum takeover_state {
	TAKEOVER_NONE,
	TAKEOVER_ESTIMATED, /* the client has sent nothing since the takeover, so its numbers are estimates */
	TAKEOVER_RECENT,    /* the servers' numbers may include a FIN, and the client may have more than the data plane knows */
	TAKEOVER_SETTLED,   /* a new response has begun since the takeover */
};

/*   SYN_SENT -> REPLAYING -> SWITCHED_ON; a join can fail in either state */
enum join_state {
	JOIN_NONE,
	JOIN_SYN_SENT,
	JOIN_REPLAYING,
	JOIN_SWITCHED_ON,
	JOIN_REFUSED,    /* the server has refused the connection */
	JOIN_UNSUITABLE, /* the server does not support a TCP option in use, or has a smaller MSS */
	JOIN_ENDED,      /* it has closed or reset the connection */
	JOIN_CANCELLED,
};

/* The connection to a joining server, in that server's own sequence numbers. */
struct join {
	__u32 iss, snd_nxt; /* of the data plane */
	__u32 acked, edge;  /* the server's acknowledgement, and the right edge of its window */
	__u32 irs, rcv_nxt; /* the server's initial sequence number, and the end of its data that the daemon has taken */
	__u32 rcv_edge;     /* the server may send up to here */
	__u32 rcv_max;      /* after the last byte or FIN that it has sent */
	__u32 tsval;        /* the server's highest timestamp */
	__u32 first_request, first_response; /* if count is not 0: where the last new leg began, or a later base */
	__u16 mss;
	__u8 wscale, options;
	__u8 state;   /* enum join_state of the last join */
	__u8 leg;     /* index of the leg that the joining server will receive */
	__u8 attempt; /* the daemon's ID of this join attempt */
	__u8 count;   /* counts completed joins; skips 0 when it wraps around */
};

enum direction { REQUESTS, RESPONSES };
#define DIRECTIONS 2

/* What a response's headers announce about the server's FIN. */
enum announced_end {
	ENDS_UNANNOUNCED,
	ENDS_AFTER_BODY, /* the FIN follows a body of a known length */
	ENDS_BODY,       /* the body has no length, so the FIN is its end */
};

/* Which payload is copied to the daemon, so that the daemon can follow the session. */
struct taps {
	__u32 skip_to[DIRECTIONS]; /* if is_skipping: the daemon does not need the bytes before this number */
	__u8 is_skipping[DIRECTIONS];
	__u8 is_off;        /* the daemon cannot follow the streams any more */
	__u8 announced_end; /* enum announced_end of the response that skip_to[RESPONSES] belongs to */
};

/* The complete state of a connection.
 *
 * record.h creates it. From then on, each field is written only by the file named at the start of its comment. TestWriters in
 * e2e/model checks that. These fields need more explanation:
 *
 * `primary` selects the leg that serves the client. change_primary() flips it immediately, but the client receives the new
 * primary's bytes only once the proof permits (PHASE_SPLICING). It is replicated, and a standby that missed the change could let
 * the old primary continue the new one's response (P3), so an open gate waits for the standbys first.
 *
 * `waits` and `waiting_since` take the place of a timer, which the data plane does not have. plan_recheck() sets them, and the
 * daemon sends COMMAND_RECHECK lag_limit after waiting_since. To get a different delay, the core backdates or postdates
 * waiting_since. Without them, a timeout would go unnoticed until an endpoint retransmits, which can take a minute.
 *
 * `ts_shift` is added to the client's timestamps on their way to the servers. Source ports are reused for different clients, and
 * a server in TIME-WAIT may reject a SYN whose timestamp is older than the previous connection's (RFC 6191). init_conn() sets it,
 * and shift_client_clock() can raise it after a join.
 *
 * `recorded_phase` is meaningful only in a record. A connection that was taken over stays in PHASE_RECOVERING until its servers
 * have answered, and then enters this phase. Without it, a takeover in the middle of a failover would skip the rest of the proof.
 *
 * `takeover` tells how far the sequence numbers can be trusted after a takeover. Until the client's first segment they are
 * estimates, so nothing is compared and the checks on incoming segments are relaxed. Strict checks would reject a client that
 * received more from the previous gateway than this gateway knows.
 *
 * `options` is fixed once the SYN-ACK is sent, because TCP cannot renegotiate. It includes timestamps and SACK only if all legs
 * support them, and a server without them cannot join later.
 *
 * `spare` matters only during the handshake of a connection with one leg. It names a second server to try if the first one
 * refuses or stays silent, so that the client is not refused in the seconds before the health checks notice a failure. */
struct conn {
	struct client client; /* frontend.h */
	struct sent sent;     /* frontend.h */
	struct leg leg[LEGS]; /* leg.h */
	struct gate gate;     /* gate.h */
	__s64 opened_at;      /* frontend.h: time of the client's SYN; after a takeover: of the first packet */
	__s64 waiting_since;  /* progress.h: if waits, the daemon sends COMMAND_RECHECK lag_limit after this time */
	__u32 ts_shift;       /* frontend.h: timestamp that the servers see = the client's timestamp + ts_shift */
	__u8 phase;           /* phase.h: enum phase */
	__u8 recorded_phase;  /* record.h: enum phase, in which a recovering connection will continue */
	__u8 takeover;        /* frontend.h: enum takeover_state */
	__u8 primary;         /* failover.h: the leg whose bytes the client receives */
	__u8 options;         /* handshake.h: TCP options that the client and all legs use (bits OPT_*) */
	__u8 changes;         /* failover.h: how often the primary has changed, at most 255 */
	__u8 spare;           /* handshake.h: bit l means that leg l replaces the other leg if that cannot connect */
	__u8 waits;           /* progress.h: a timeout is running, so the daemon must send COMMAND_RECHECK */
	__u8 aborted;         /* leg.h: bit l means that leg l's RST, if it has one, came from a program that closed its socket */
	__u8 padding[3];
	struct proof proof;         /* proof.h */
	struct delivered delivered; /* delivered.h */
	struct taps taps;           /* tap.h */
	struct join join;           /* join.h */
};

/* leg_index hides an index from the compiler, which would otherwise remove the mask that the verifier needs. */
INLINE __u32 leg_index(__u32 l)
{
	__asm__ volatile("" : "+r"(l));
	return l & 1;
}

INLINE const struct leg *leg_at(const struct conn *c, __u32 l) { return &c->leg[leg_index(l)]; }
INLINE const struct leg *other_leg(const struct conn *c, __u32 l) { return leg_at(c, l + 1); }
INLINE const struct leg *primary_leg(const struct conn *c) { return leg_at(c, c->primary); }
INLINE const struct leg *backup_leg(const struct conn *c) { return other_leg(c, c->primary); }
INLINE const struct stream *stream_at(const struct conn *c, __u32 l) { return &c->proof.stream[leg_index(l)]; }

INLINE bool is_primary(const struct conn *c, __u32 l) { return (l & 1) == c->primary; }
INLINE bool is_live(const struct leg *leg) { return leg->state >= LEG_SYN_SENT; }
INLINE bool has_two_legs(const struct conn *c) { return is_live(&c->leg[LEG0]) && is_live(&c->leg[LEG1]); }
INLINE bool has_no_leg(const struct conn *c) { return !is_live(&c->leg[LEG0]) && !is_live(&c->leg[LEG1]); }
INLINE bool has_closed(const struct leg *leg) { return leg->close != CLOSE_NONE; }
INLINE bool has_reset(const struct leg *leg) { return leg->close == CLOSE_RESET; }

/* is_client_seq_unknown reports whether the client's numbers are unknown, because it has sent nothing since a takeover. */
INLINE bool is_client_seq_unknown(const struct conn *c) { return c->takeover == TAKEOVER_ESTIMATED; }

INLINE bool was_taken_over(const struct conn *c) { return c->takeover != TAKEOVER_NONE; }
INLINE bool was_just_taken_over(const struct conn *c) { return is_client_seq_unknown(c) || c->takeover == TAKEOVER_RECENT; }

/* lacks_syn_ack reports whether the client has not acknowledged the SYN-ACK. */
INLINE bool lacks_syn_ack(const struct conn *c) { return c->client.lacks_syn_ack; }

/* first_request returns the number of the client's first byte, and first_response that of the servers' first byte.
 *
 * After 2 GiB such a number would seem to lie ahead, and after 4 GiB the stream would seem to be at its beginning again. In a
 * long stream these functions therefore return a later number, the base, which stays between one and two BASE_STEPs behind
 * (keep_bases_near). Only `iss` itself identifies a connection. */
INLINE __u32 first_request(const struct conn *c) { return c->client.iss + 1 + c->client.base; }
INLINE __u32 first_response(const struct conn *c) { return c->sent.iss + 1 + c->sent.base; }

/* lacks_header reports whether a live leg's server has not acknowledged the PROXY header. */
INLINE bool lacks_header(const struct leg *leg) { return is_live(leg) && seqmap_has_insertion(&leg->to_server); }
INLINE bool awaits_header(const struct conn *c) { return lacks_header(&c->leg[LEG0]) || lacks_header(&c->leg[LEG1]); }

/* ignores_probes reports whether the server of an idle leg is silent. A firewall may have forgotten the leg. */
INLINE bool ignores_probes(const struct leg *leg) { return leg->idle_probes >= IDLE_PROBES; }

/* clock_of returns a server's highest timestamp as the client would see it. */
INLINE __u32 clock_of(const struct leg *leg) { return leg->tsval + leg->ts_offset; }

/* is_overdue_reply reports whether a server's kernel should have replied by now. */
INLINE bool is_overdue_reply(const struct leg *leg, __s64 now) { return leg->awaited && now - leg->awaited_at > ACK_TIMEOUT; }

/* owes_probe_reply reports whether a server stays silent although it has been probed. */
INLINE bool owes_probe_reply(const struct leg *leg, __s64 now) { return leg->probes && is_overdue_reply(leg, now); }

/* data_sent returns the end of the data that a server has sent, as far as the data plane knows. */
INLINE __u32 data_sent(const struct leg *leg) { return has_closed(leg) ? leg->fin - 1 : leg->data_end; }

/* data_requested returns the end of the client's data. */
INLINE __u32 data_requested(const struct conn *c) { return c->client.closed ? c->client.fin - 1 : c->client.snd_nxt; }

/* data_delivered returns the end of the data that the data plane has sent to the client. */
INLINE __u32 data_delivered(const struct conn *c) { return c->sent.closed ? seq_min(c->sent.end, c->sent.fin - 1) : c->sent.end; }

/* data_acked returns the end of the data that the client has acknowledged. */
INLINE __u32 data_acked(const struct conn *c) { return seq_min(c->client.acked, data_delivered(c)); }

/* lacks_delivered reports whether the client has not acknowledged all data that the data plane has sent to it. */
INLINE bool lacks_delivered(const struct conn *c) { return seq_after(data_delivered(c), c->client.acked); }

/* is_download reports whether the client has received more than DOWNLOAD bytes since its last request. */
INLINE bool is_download(const struct conn *c) { return seq_after(c->sent.end, c->client.turn + DOWNLOAD); }

INLINE bool gate_holds(const struct conn *c) { return c->gate.holds; }

/* has_gate_opened reports whether a gateway may send, or may have sent, unproven bytes to the client. */
INLINE bool has_gate_opened(const struct conn *c) { return c->gate.status <= GATE_UNCONFIRMED_OPEN; }

/* leading_leg returns the backup if it has sent more than the primary at a closed gate, and otherwise the primary. */
INLINE __u32 leading_leg(const struct conn *c)
{
	bool backup_leads = !has_gate_opened(c) && seq_after(backup_leg(c)->snd_nxt, primary_leg(c)->snd_nxt);

	return (c->primary ^ backup_leads) & 1;
}

INLINE bool is_unconfirmed(const struct conn *c)
{
	return c->gate.status == GATE_UNCONFIRMED_OPEN || c->gate.status == GATE_UNCONFIRMED_BARRIER;
}

/* common_ack returns the number up to which every live leg has acknowledged the client's data (P1). A detached connection has no
 * unacknowledged data. */
INLINE __u32 common_ack(const struct conn *c)
{
	const struct leg *a = &c->leg[LEG0], *b = &c->leg[LEG1];

	if (has_two_legs(c))
		return seq_min(a->rcv_nxt, b->rcv_nxt);
	if (has_no_leg(c))
		return c->client.snd_nxt;
	return is_live(a) ? a->rcv_nxt : b->rcv_nxt;
}

/* common_edge returns the smallest right edge of the windows of all live legs. A detached connection keeps the window
 * of its last leg. */
INLINE __u32 common_edge(const struct conn *c)
{
	const struct leg *a = &c->leg[LEG0], *b = &c->leg[LEG1];
	__u32 edge = is_live(a) ? a->rcv_edge : b->rcv_edge;

	if (has_two_legs(c))
		edge = seq_min(a->rcv_edge, b->rcv_edge);
	else if (has_no_leg(c))
		edge = primary_leg(c)->rcv_edge;
	return seq_max(edge, common_ack(c));
}

/* is_full reports whether a server's receive window is closed. */
INLINE bool is_full(const struct conn *c, const struct leg *leg)
{
	return !window_field(leg->rcv_nxt, leg->rcv_edge, c->sent.wscale);
}

/* is_window_closed reports whether a server that has sent its bytes up to a given sequence number sees a window of 0 from the
 * client. */
INLINE bool is_window_closed(const struct conn *c, __u32 from) { return !window_field(from, c->client.edge, c->client.wscale); }

/* has_shrunk_window reports whether the client shrank its window to zero with data still in flight, as Linux does when it is out
 * of memory. A server must then not receive unnecessary duplicate ACKs. They would start a fast retransmit that the window
 * forbids, after which lwIP 2.1 never sends the missing segment again (tcp_rexmit_rto_prepare). */
INLINE bool has_shrunk_window(const struct conn *c) { return is_window_closed(c, c->client.acked) && lacks_delivered(c); }

/* lacks_room reports whether the client's window is too small for a segment of mss bytes. A server then sends only when its
 * persist timer expires (RFC 9293, 3.8.6.2.1). */
INLINE bool lacks_room(const struct conn *c, __u32 from, __u32 edge, __u32 mss)
{
	__u32 half = c->client.max_window / 2, useful = mss < half ? mss : half;

	return (__u32)window_field(from, edge, c->client.wscale) << (c->client.wscale & 15) < useful;
}

/* window_bound returns a generous upper bound on the client's window, for checking sequence numbers. */
INLINE __u32 window_bound(const struct conn *c)
{
	return is_client_seq_unknown(c) ? 65535u << (c->client.wscale & 15) : max64(c->client.max_window, 65535);
}

/* is_window_small reports whether the client's window after a given sequence number has no room for a full segment. */
INLINE bool is_window_small(const struct conn *c, __u32 from) { return lacks_room(c, from, c->client.edge, c->client.mss); }

/* was_in_sync reports whether a leg's server was meant to receive all of the connection's data. */
INLINE bool was_in_sync(const struct leg *leg) { return leg->state != LEG_NONE && leg->state != LEG_EVICTED; }

/* lacking_legs returns a bit mask of the legs that have received less of the client's data than the other leg. */
INLINE __u32 lacking_legs(const struct conn *c)
{
	const struct leg *a = &c->leg[LEG0], *b = &c->leg[LEG1];
	__u32 a_has = seq_min(a->rcv_nxt, data_requested(c)), b_has = seq_min(b->rcv_nxt, data_requested(c));

	if (!was_in_sync(a) || !was_in_sync(b) || a_has == b_has)
		return 0;
	return seq_after(a_has, b_has) ? 1 << LEG1 : 1 << LEG0;
}

#endif
