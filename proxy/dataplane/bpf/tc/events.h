/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Sends events to the daemon through a ring buffer. Waking the daemon costs more than all other work for a packet. While events
 * keep coming, the daemon therefore polls about 50 times a second, and the data plane wakes it only if a connection is waiting.
 *
 * Two frequent events carry payload. A compare event is a snapshot of the comparison of both servers' responses
 * (core/compare_event.h). A tap is a copy of stream data, from which the daemon tracks the session (core/tap.h). */
#ifndef EVENTS_H
#define EVENTS_H

#include "store.h"

#define CHUNK (16 << 10) /* maximum number of payload bytes in one event */
#define CHUNKS 5         /* number of events needed for the largest common packet */
#define EVENT_BYTES (16 << 20)
#define WINDOW 16 /* ms in which each CPU may copy copy_budget bytes, apart from SHORT_HEAD and MASK_CONTEXT */

const volatile __u32 copy_budget = 256 << 10; /* bytes in each WINDOW, which is 16 MB a second */

struct copy {
	struct event event;
	union {
		struct {
			struct compare_event comparison;
			__u8 payload[CHUNK];
		};
		struct {
			struct tap tap;
			__u8 tapped[CHUNK];
		};
		struct {
			struct waiter waiter;
			__u8 waiting[CHUNK];
		};
		struct {
			struct segment segment;
			__u8 early[CHUNK];
		};
	};
};

struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, EVENT_BYTES);
} events SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct copy);
} copies SEC(".maps");

/* has_budget reports whether this CPU may copy more payload to the daemon now. */
static __always_inline int has_budget(struct counts *counts, __s64 now)
{
	__u64 window = (__u64)now / WINDOW;

	if (counts->window != window) {
		counts->window = window;
		counts->copied = 0;
	}
	return counts->copied < copy_budget;
}

static __always_inline struct event new_event(const struct workspace *w, const struct entry *e, enum event_kind kind)
{
	return (struct event){.slot = w->slot, .generation = e->generation, .service = e->service, .kind = kind};
}

/* wake_daemon sends an event that has no content. */
static __always_inline void wake_daemon(void)
{
	struct event event = {.kind = EVENT_NONE};

	bpf_ringbuf_output(&events, &event, sizeof(event), BPF_RB_FORCE_WAKEUP);
}

/* wakeup_flags returns the ring buffer's flags for an event. */
static __always_inline __u64 wakeup_flags(bool is_urgent)
{
	__u32 zero = 0;
	const struct globals *set = bpf_map_lookup_elem(&global, &zero);

	return is_urgent || (set && set->is_sleeping) ? BPF_RB_FORCE_WAKEUP : BPF_RB_NO_WAKEUP;
}

/* wake_unless_reading wakes the daemon for the event that was just sent, unless the daemon will find it anyway. Call it after
 * sending. The daemon clears is_reading before it looks at the ring buffer for the last time, so either the daemon sees the event,
 * or this function sees the cleared flag. */
static __always_inline void wake_unless_reading(void)
{
	__u32 zero = 0;
	const struct globals *set = bpf_map_lookup_elem(&global, &zero);

	if (set && !set->is_reading)
		wake_daemon();
}

/* The bytes of unread events that one connection or one client has in the ring buffer. The count is an estimate, because
 * several connections or clients may share a cell, and CPUs update it without a lock. */
struct backlog {
	__u64 start; /* the ring buffer's position when the count began */
	__u64 bytes;
};

#define BACKLOGS 4096 /* cells for connections, and as many for clients */

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 2 * BACKLOGS);
	__type(key, __u32);
	__type(value, struct backlog);
} backlogs SEC(".maps");

/* extend_backlog adds bytes to a cell, unless they would exceed a limit. It reports whether they fit. */
__noinline int extend_backlog(__u32 cell, __u32 bytes, __u64 limit)
{
	struct backlog *backlog = bpf_map_lookup_elem(&backlogs, &cell);

	if (!backlog)
		return true;
	if (bpf_ringbuf_query(&events, BPF_RB_CONS_POS) > backlog->start)
		*backlog = (struct backlog){.start = bpf_ringbuf_query(&events, BPF_RB_PROD_POS)};
	if (backlog->bytes + bytes > limit)
		return false;
	backlog->bytes += bytes;
	return true;
}

static __always_inline bool backlog_exceeds(__u32 cell, __u64 limit) { return !extend_backlog(cell, 0, limit); }

#define UNSHARED_BYTES (EVENT_BYTES / 4) /* no quota applies while fewer bytes than this are unread */

/* A client's quota, as a multiple of the ring buffer's free space. A client first loses segments that it will retransmit, then
 * copies of payload, and then other events. */
#define REPEATED_QUOTA 1
#define PAYLOAD_QUOTA 3
#define STATE_QUOTA 7

#define CONNECTION_SHARE 4              /* one connection's taps may use the free space divided by this number */
#define BULK_RESERVE (EVENT_BYTES / 16) /* free space that is off limits to bulk taps; one client's quotas leave more than this */

static __always_inline __u32 backlog_of_connection(const struct workspace *w) { return w->slot % BACKLOGS; }
static __always_inline __u32 backlog_of_client(const struct entry *e)
{
	return BACKLOGS + (__u32)(client_net_cell(e) + e->service) % BACKLOGS;
}

/* has_room_for_event shares the ring buffer fairly while the daemon is behind. Each client network of a service has a quota that
 * shrinks with the free space, as in room_for(). The heaviest client thus loses events, rather than a bystander. `bytes` is the
 * size of what follows struct event. */
__noinline int has_room_for_event(const struct entry *e, __u32 bytes, __u32 quota)
{
	__u64 unread = bpf_ringbuf_query(&events, BPF_RB_AVAIL_DATA);

	if (!e || unread < UNSHARED_BYTES)
		return true;
	if (extend_backlog(backlog_of_client(e), sizeof(struct event) + bytes, quota * (EVENT_BYTES - unread)))
		return true;
	struct counts *counts = cpu_counts();

	if (counts)
		counts->events_refused++;
	return false;
}

/* load_chunk copies the next part of the packet's first `total` payload bytes to `to`, which has room for CHUNK bytes. It
 * returns this part's length, or -1. */
static __always_inline int load_chunk(struct __sk_buff *skb, const struct workspace *w, struct event *event, __u32 total,
                                      __u8 *to)
{
	__u32 left = total - event->offset, len = at_most(left, CHUNK);

	event->len = len;
	if (!len)
		return 0;
	len--;
	asm volatile("" : "+r"(len));
	len = (len & (CHUNK - 1)) + 1; /* the compiler must not remove the mask, which the verifier needs */
	return bpf_skb_load_bytes(skb, payload_offset(&w->packet) + event->offset, to, len) ? -1 : (int)len;
}

static __always_inline bool is_last_chunk(const struct event *event, __u32 total) { return total - event->offset <= CHUNK; }

_Static_assert(HEAD <= CHUNK && MASK_CONTEXT <= PAGE, "copied payload must fit into one event, and its context into two pages");

/* output_compare_event sends the daemon the prepared compare event, with the bytes of a range in copy->payload. */
__noinline int output_compare_event(const struct workspace *w, struct copy *copy, struct counts *counts, __u32 from, __u32 len)
{
	if (!w || !copy || !counts || len > CHUNK)
		return 0;
	copy->event.offset = len ? from - w->step.in.seq : 0;
	copy->event.len = len;
	if (bpf_ringbuf_output(&events, copy, sizeof(copy->event) + sizeof(copy->comparison) + len, wakeup_flags(false)))
		counts->copies_lost++;
	else if (w->step.effects.report == REPORT_NOW)
		wake_unless_reading();
	counts->copied += len;
	return 0;
}

/* load_context copies the bytes of effects.context from `offset` onward to copy->payload, stopping at the end of a store page. It
 * returns the number of bytes copied. Both legs have the same bytes there, so the compare event presents them as the sender's. */
__noinline int load_context(const struct workspace *w, const struct entry *e, struct copy *copy, __u32 offset)
{
	if (!w || !e || !copy)
		return 0;
	struct range context = w->step.effects.context;
	__u32 l = w->from + 1, position = position_of(e, l, context.from + offset);
	__u32 len = within_page(position, context.to - context.from - offset);

	return !len || read_stored(key_of(w->slot, l, position), position, len, copy->payload + masked(offset, PAGE)) ? 0 : len;
}

/* send_compare_event sends the daemon the state of the comparison, with the payload that the core selected. While no daemon is
 * running, compare events may fill only a quarter of the ring buffer, to leave room for taps and for reports of closed
 * connections. The caller holds the entry's lock, so that a connection's compare events arrive in order. */
__noinline int send_compare_event(struct __sk_buff *skb, const struct workspace *w, const struct entry *e, struct counts *counts)
{
	__u32 zero = 0;
	struct copy *copy = bpf_map_lookup_elem(&copies, &zero);

	if (!copy || !w || !e || !counts)
		return 0;
	if (!w->step.policy.daemon_runs && bpf_ringbuf_query(&events, BPF_RB_AVAIL_DATA) > EVENT_BYTES / 4)
		return 0;
	copy->event = new_event(w, e, EVENT_COMPARE);
	if (w->step.in.flags & TCP_URG)
		copy->event.urgent = bpf_ntohl(w->packet.tcp[4]);
	describe_step(&e->conn, &w->step, &copy->comparison);
	struct range context = w->step.effects.context, part = w->step.effects.copy;
	__u32 payload = (context.to - context.from) + (part.to - part.from);

	if (!has_room_for_event(e, sizeof(copy->comparison) + payload, payload ? PAYLOAD_QUOTA : STATE_QUOTA)) {
		counts->copies_lost++;
		return 0;
	}
	__u32 loaded = is_empty(context) ? 0 : load_context(w, e, copy, 0);
	bool has_context = loaded && loaded + load_context(w, e, copy, loaded) == context.to - context.from;

	if (has_context) /* the daemon needs it with the first compare event that shows the new `equal_to` */
		output_compare_event(w, copy, counts, context.from, context.to - context.from);
	if (has_context && is_empty(part))
		return 0;
	copy->event.offset = part.from - w->step.in.seq;
	int len = load_chunk(skb, w, &copy->event, part.to - w->step.in.seq, copy->payload);

	if (len >= 0)
		output_compare_event(w, copy, counts, part.from, len);
	return 0;
}

/* send_tap_chunk sends the daemon the prepared tap with the next part of the payload and returns this part's length. */
__noinline int send_tap_chunk(struct __sk_buff *skb, const struct workspace *w, struct copy *copy, __u64 flags)
{
	if (!w || !copy)
		return 0;
	const struct effects *effects = &w->step.effects;
	bool is_last = is_last_chunk(&copy->event, effects->tap.len);
	int len = load_chunk(skb, w, &copy->event, effects->tap.len, copy->tapped);

	if (len < 0)
		return 0;
	copy->tap.flags = effects->tap.flags & (is_last ? ~0 : ~TCP_FIN);
	copy->tap.skipped = is_last ? effects->tap.skipped : 0;
	bpf_ringbuf_output(&events, copy, sizeof(copy->event) + sizeof(copy->tap) + len, flags);
	return len;
}

/* has_room_for_tap reports whether a tap may enter the ring buffer. A connection whose tap is dropped loses its protection, so
 * each connection has a quota within that of its client (H11 in proxy/streams/join/resume). */
static __always_inline bool has_room_for_tap(const struct workspace *w, const struct entry *e, __u64 unread)
{
	__u32 bytes = sizeof(struct tap) + w->step.effects.tap.len;
	__u64 room = EVENT_BYTES - unread;

	if (unread < UNSHARED_BYTES)
		return true;
	if (!w->step.effects.tap.len)
		return has_room_for_event(e, bytes, STATE_QUOTA);
	if (room < BULK_RESERVE && is_tap_bulk(&e->conn, &w->step))
		return false;
	return extend_backlog(backlog_of_connection(w), sizeof(struct event) + bytes, room / CONNECTION_SHARE) &&
	       has_room_for_event(e, bytes, PAYLOAD_QUOTA);
}

/* is_reloading reports whether a daemon exited recently, in which case its successor is still starting or catching up on
 * events. */
static __always_inline bool is_reloading(const struct globals *set, __s64 now)
{
	return set->left_at && now - set->left_at < DAEMON_RESTART;
}

/* arriving_end returns, before the step, the end of a packet's payload in the numbers that the client sees. */
static __always_inline __u32 arriving_end(const struct workspace *w, const struct conn *c)
{
	__u32 end = w->step.in.seq + w->step.in.len;

	return w->from == CLIENT ? end : seqmap_seq(&leg_at(c, w->from)->from_server, end, end);
}

/* may_need_tap reports, before the step, whether a packet has payload that the daemon must see if it passes. */
static __always_inline bool may_need_tap(const struct workspace *w, const struct conn *c)
{
	const struct step *s = &w->step;
	__u32 end = arriving_end(w, c);

	if (!s->in.len || !is_tapped(c, s))
		return false;
	if (w->from == CLIENT)
		return !is_skipped_to(&c->taps, REQUESTS, end);
	return is_live(leg_at(c, w->from)) && !is_skipped_to(&c->taps, RESPONSES, end);
}

/* can_pause reports whether a connection can be paused without harm. A failover and a server's close have deadlines, and a
 * stateful server that retransmits later than the other server could become stale. */
static __always_inline bool can_pause(const struct entry *e)
{
	const struct conn *c = &e->conn;
	bool is_closing = has_closed(primary_leg(c)) || (has_two_legs(c) && has_closed(backup_leg(c)));

	return c->phase == PHASE_SERVING && !is_closing && !e->stateful;
}

#define RELOAD_RESERVE (CONNECTION_SHARE * CHUNKS * CHUNK) /* a connection's share of it holds the tap of one packet */

/* must_await_daemon reports whether a packet is dropped during a reload, because its tap could be refused. The sender retransmits
 * the packet, whereas a lost tap would leave the connection unprotected. The limits are those of has_room_for_tap(), for a ring
 * buffer that is smaller by RELOAD_RESERVE, so the tap of a packet that passes has room. */
__noinline int must_await_daemon(const struct workspace *w, const struct entry *e)
{
	if (!w || !e || w->step.origin != ORIGIN_WIRE || !may_need_tap(w, &e->conn) || !can_pause(e))
		return false;
	__u64 unread = bpf_ringbuf_query(&events, BPF_RB_AVAIL_DATA);

	if (unread < UNSHARED_BYTES)
		return false;
	if (unread > EVENT_BYTES - RELOAD_RESERVE - BULK_RESERVE)
		return true;
	__u64 room = EVENT_BYTES - RELOAD_RESERVE - unread;

	return backlog_exceeds(backlog_of_connection(w), room / CONNECTION_SHARE) ||
	       backlog_exceeds(backlog_of_client(e), PAYLOAD_QUOTA * room);
}

/* slow_backup returns 1 + the number of the backup's server if the gate has held the latest bytes for LONG_WAIT, and otherwise
 * 0. */
static __always_inline __u16 slow_backup(const struct entry *e)
{
	const struct conn *c = &e->conn;

	if (has_gate_opened(c) || primary_leg(c)->data_at + LONG_WAIT > backup_leg(c)->data_at)
		return 0;
	return 1 + e->server[leg_index(c->primary + 1)];
}

/* send_tap sends the daemon a copy of the segment's data. During a bulk transfer it wakes the daemon early, so that the
 * daemon can tell the data plane which bytes to skip. The caller holds the entry's lock. */
__noinline int send_tap(struct __sk_buff *skb, const struct workspace *w, const struct entry *e)
{
	__u32 zero = 0;
	struct copy *copy = bpf_map_lookup_elem(&copies, &zero);

	if (!copy || !w || !e)
		return 0;
	__u64 unread = bpf_ringbuf_query(&events, BPF_RB_AVAIL_DATA);
	bool fills_ring = is_tap_bulk(&e->conn, &w->step) && unread > EVENT_BYTES / 64;
	__u64 flags = wakeup_flags(is_tap_urgent(&e->conn, &w->step) || fills_ring);

	if (!has_room_for_tap(w, e, unread))
		return 0;
	copy->event = new_event(w, e, EVENT_TAP);
	describe_tap(&e->conn, &w->step, &copy->tap);
	copy->tap.server = e->server[leg_index(e->conn.primary)];
	copy->tap.slow_backup = slow_backup(e);
	copy->tap.time = bpf_ktime_get_ns(); /* w->now advances only with the kernel's tick, and many responses are faster */
	for (int i = 0; i < CHUNKS; i++) {
		copy->event.offset += send_tap_chunk(skb, w, copy, flags);
		if (copy->event.offset >= w->step.effects.tap.len)
			break;
	}
	return 0;
}

/* send_failover reports that the client receives the bytes of the other server from now on. The caller holds the entry's lock. */
__noinline int send_failover(const struct workspace *w, const struct entry *e)
{
	if (!w || !e)
		return 0;
	__u32 prev = leg_index(w->before.visible_leg);
	struct {
		struct event event;
		__u16 from, to;
	} failover = {new_event(w, e, EVENT_FAILOVER), e->server[prev], e->server[leg_index(prev + 1)]};

	bpf_ringbuf_output(&events, &failover, sizeof(failover), wakeup_flags(false));
	return 0;
}

/* logged_reason returns why leg l is lost, for the log. The core treats a drained server like a silent server. */
static __always_inline __u8 logged_reason(const struct step *s, __u32 l, __u8 why)
{
	return why == LOST_SILENT && is_drained(s, l) ? LOST_DRAINED : why;
}

/* send_leg_events asks the daemon to check whether a server still listens and reports lost and late legs. It repeats the
 * same report at most once in REPORT_EVERY. The caller holds the entry's lock. */
#define REPORT_EVERY 1000 /* ms */
__noinline int send_leg_events(const struct workspace *w, struct entry *e)
{
	if (!w || !e)
		return 0;
	const struct effects *effects = &w->step.effects;

	for (int l = 0; l < LEGS; l++) {
		struct event event = new_event(w, e, EVENT_CHECK);
		__u8 why = effects->lost[l];
		__u8 logged = logged_reason(&w->step, l, why);
		bool is_repeated = (!why || e->reported[l] == logged) && w->now - e->reported_at[l] < REPORT_EVERY;

		event.leg = l;
		if (has_bit(effects->check, l))
			bpf_ringbuf_output(&events, &event, sizeof(event), wakeup_flags(has_difference(&e->conn)));
		if (!(why || has_bit(effects->late, l)) || is_repeated || has_no_leg(&e->conn))
			continue;
		event.why = why;
		if (why)
			e->reported[l] = logged;
		e->reported_at[l] = w->now;
		event.kind = why ? EVENT_LOST : EVENT_LATE;
		bpf_ringbuf_output(&events, &event, sizeof(event), wakeup_flags(e->stateful));
	}
	return 0;
}

#endif
