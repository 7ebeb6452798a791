/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* The flight recorder of `sttcp trace`. It records the steps of selected connections, and their dropped packets.
 *
 * The records go into a ring of their own, in which the newest record overwrites the oldest. A slow reader therefore never delays
 * a packet or takes room from the daemon's events. The records are numbered, so that the reader (proxy/dataplane/trace) can count
 * what it missed. */
#ifndef TRACE_H
#define TRACE_H

#include "open.h"
#include "replicate.h"

#define TRACE_RECORDS 4096
#define TRACE_FOLLOWED 4096
#define BEING_WRITTEN (~0ull)

const volatile __u32 traces_all; /* for tests: record all connections, even without a reader */

/* What a record of the flight recorder describes. */
enum trace_kind {
	TRACE_STEP,    /* the core has handled a packet or a command */
	TRACE_DROPPED, /* a packet or command did not reach the core */
	TRACE_UNSENT,  /* a segment of the previous step could not be sent */
	TRACE_EARLY,   /* the client's data must wait for the token (order.h) */
};

/* A step's record contains the connection's complete state, so it can be replayed without any earlier record. */
struct trace_record {
	__u64 number;             /* counts from 1; BEING_WRITTEN while the record is incomplete */
	__u64 time;               /* ns of CLOCK_MONOTONIC */
	struct tuple real_client; /* the tuple of the real client's packets */
	struct tuple leg[LEGS];   /* the tuple of the packets to each server */
	struct segment in;        /* as it arrived; the core modifies step.in */
	__u16 service, server[LEGS];
	__u8 kind; /* enum trace_kind */
	__u8 drop; /* enum drop_reason */
	__u32 slot, generation;
	__u8 from;                 /* enum sender */
	__u8 has_entry;            /* leg, server, slot and generation are valid */
	__u8 is_selected;          /* the reader has asked for this record; 0 only with traces_all */
	struct conn before, after; /* these and the step are valid with TRACE_STEP */
	struct step step;
};

/* The connections that the reader wants. A connection must match all parts. */
struct trace_selection {
	struct address client, mask;
	__be16 port; /* the client's port; 0: any */
	__u8 any_service, any_server;
	__u8 service[SERVICES], server[SERVERS];
	/* Connections that have used a selected server, so that their trace continues when another server replaces it. */
	__u64 followed[TRACE_FOLLOWED];
};

struct tracer {
	__u64 until; /* ns of CLOCK_MONOTONIC; recording stops unless the reader keeps renewing this. 0: off */
	struct trace_selection selection;
	__u64 last; /* number of the newest record */
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct tracer);
} trace_control SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, TRACE_RECORDS);
	__type(key, __u32);
	__type(value, struct trace_record);
} trace_ring SEC(".maps");

static __always_inline struct tracer *find_tracer(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&trace_control, &zero);
}

static __always_inline struct trace_record *record_at(__u64 number)
{
	__u32 index = number % TRACE_RECORDS;

	return bpf_map_lookup_elem(&trace_ring, &index);
}

/* take_drop returns the reason that drop_packet() noted and clears it. */
static __always_inline __u32 take_drop(void)
{
	__u32 *noted = cpu_drop();

	if (!noted)
		return DROP_NONE;
	__u32 reason = *noted;

	*noted = DROP_NONE;
	return reason;
}

/* begin_tracing prepares the recording of a packet. It switches the recorder off if the reader has gone. */
__noinline int begin_tracing(struct workspace *w)
{
	struct tracer *tracer = find_tracer();

	if (!w || !tracer)
		return 0;
	__u64 until = tracer->until;

	if (until && bpf_ktime_get_ns() > until)
		__sync_val_compare_and_swap(&tracer->until, until, 0);
	take_drop();
	w->is_traced = 1;
	return 0;
}

static __always_inline bool is_tracing(void)
{
	const struct tracer *tracer = find_tracer();

	return traces_all || (tracer && tracer->until);
}

static __always_inline bool selects_real_client(const struct trace_selection *wanted, const struct tuple *real_client,
                                                __u32 service)
{
	__u32 difference = 0;

#pragma unroll
	for (int i = 0; i < 4; i++)
		difference |= (real_client->src.word[i] ^ wanted->client.word[i]) & wanted->mask.word[i];
	if (difference || (wanted->port && wanted->port != real_client->sport))
		return false;
	return wanted->any_service || (service < SERVICES && wanted->service[masked(service, SERVICES)]);
}

/* follow_servers reports whether a connection uses a selected server, or has used one during this trace. */
static __always_inline bool follow_servers(struct trace_selection *wanted, const struct workspace *w, const struct entry *e)
{
	__u64 *followed = &wanted->followed[masked(w->slot, TRACE_FOLLOWED)];
	__u64 id = (w->slot + 1ull) << 32 | e->generation;

#pragma unroll
	for (int l = 0; l < LEGS; l++) {
		bool has_leg = e->conn.phase == PHASE_NEW ? has_bit(w->step.choice.legs, l) : is_live(&e->conn.leg[l]);

		if (has_leg && wanted->server[masked(e->server[l], SERVERS)])
			*followed = id;
	}
	return *followed == id;
}

/* open_record begins a record and sets w->record to its number. It sets 0 if the packet is not recorded. e may be null. */
__noinline int open_record(struct workspace *w, const struct entry *e, __u32 service)
{
	struct tracer *tracer = find_tracer();

	if (!w || !tracer)
		return 0;
	struct trace_selection *wanted = &tracer->selection;
	struct tuple real_client = e ? real_client_of(e) : w->packet.tuple;
	bool is_selected = tracer->until && selects_real_client(wanted, &real_client, service);

	if (is_selected && !wanted->any_server)
		is_selected = e && follow_servers(wanted, w, e);
	w->record = 0;
	if (!is_selected && !traces_all)
		return 0;
	__u64 number = __sync_fetch_and_add(&tracer->last, 1) + 1;
	struct trace_record *record = record_at(number);

	/* Another CPU may still be writing here, if it was delayed for a complete round of the ring. */
	if (!record || __sync_lock_test_and_set(&record->number, BEING_WRITTEN) == BEING_WRITTEN)
		return 0;
	w->record = number;
	record->time = bpf_ktime_get_ns();
	record->real_client = real_client;
	record->in = w->step.in;
	record->service = service;
	record->is_selected = is_selected;
	record->from = CLIENT;
	record->has_entry = 0;
	if (!e)
		return 0;
	record->from = w->from;
	record->has_entry = 1;
	record->slot = w->slot;
	record->generation = e->generation;
#pragma unroll
	for (int l = 0; l < LEGS; l++) {
		record->leg[l] = e->end[l].to;
		record->server[l] = e->server[l];
	}
	return 0;
}

static __always_inline struct trace_record *current_record(const struct workspace *w)
{
	return w->record ? record_at(w->record) : 0;
}

/* close_record hands the current record to the reader. */
static __always_inline void close_record(const struct workspace *w, __u32 kind, __u32 drop)
{
	struct trace_record *record = current_record(w);

	if (!record)
		return;
	record->kind = kind;
	record->drop = drop;
	__sync_lock_test_and_set(&record->number, w->record);
}

/* trace_input records the core's input. trace_output() must follow. */
__noinline int trace_input(struct workspace *w, const struct entry *e)
{
	if (!w || !e)
		return 0;
	open_record(w, e, e->service);
	struct trace_record *record = current_record(w);

	if (record)
		record->before = e->conn;
	return 0;
}

/* trace_output records what the core has decided. */
__noinline int trace_output(const struct workspace *w, const struct entry *e)
{
	if (!w || !e)
		return 0;
	struct trace_record *record = current_record(w);

	if (!record)
		return 0;
	record->after = e->conn;
	record->step = w->step;
	close_record(w, TRACE_STEP, w->step.effects.drop);
	return 0;
}

/* trace_drop records that a connection's packet was dropped outside the core. */
__noinline int trace_drop(struct workspace *w, const struct entry *e, __u32 kind, __u32 reason)
{
	if (!w || !e)
		return 0;
	open_record(w, e, e->service);
	close_record(w, kind, reason);
	return 0;
}

/* trace_unsent records why send_all() failed, if it did. It reads the entry's addresses without the lock. */
__noinline int trace_unsent(struct workspace *w)
{
	__u32 reason = take_drop();

	if (!w || !reason)
		return 0;
	__u32 slot = w->slot; /* Linux 6.1 rejects a map key that lies in an argument's memory */
	const struct entry *e = bpf_map_lookup_elem(&entries, &slot);

	if (e && e->generation == w->generation)
		trace_drop(w, e, TRACE_UNSENT, reason);
	return 0;
}

/* trace_stray records a packet that was dropped before it had an entry, such as a SYN that no server can take. */
__noinline int trace_stray(struct workspace *w)
{
	__u32 reason = take_drop();

	if (!w || !reason)
		return 0;
	open_record(w, 0, service_at(&w->packet.tuple));
	close_record(w, TRACE_DROPPED, reason);
	return 0;
}

#endif
