/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Allocates the source addresses and ports of legs.
 *
 * A port range is the array of ports of one source address. A pool lists the source addresses from which a server can be reached.
 * Each port stores the slot that took it last, which is how a server's packet finds its connection. Ports are never released
 * explicitly: a port is free once that slot's connection has ended or uses other ports.
 *
 * The daemon creates the port ranges and registers the connections of other gateways (proxy/dataplane/datapath/ports.go). Legs
 * that use the client's own port or a privileged port need no port range (open.h). */
#ifndef PORTS_H
#define PORTS_H

#include "slots.h"

#define RANGE_PORTS 30720  /* ports of one source address */
#define POOL_ADDRESSES 128 /* a power of two */
#define HANDSHAKE 1000     /* ms for which a half-open connection keeps its tuples after its last packet */
#define NO_SLOT 0xffffffff

/* What a server in TIME-WAIT remembers about the last connection from a port. */
struct last_numbers {
	__u32 seq, ts; /* highest sequence number and timestamp that were sent */
};

struct port {
	__u32 owner; /* 1 + the slot that took this port last; 0 if it was never used */
	struct last_numbers last;
};

struct port_range {
	__u32 next;              /* where the search for a free port begins */
	__u32 established_count; /* number of bits in `established` */
	__u64 established[RANGE_PORTS /
	                  WORD_SLOTS]; /* an established connection has the port; without the bit, its owner's entry decides */
	struct port port[RANGE_PORTS]; /* port[n] has the number first_port + n */
};

struct pool {
	__u32 count;
	struct address address[POOL_ADDRESSES];
};

struct port_range_map {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct port_range);
};
const struct port_range *exported_port_range __attribute__((unused)); /* otherwise clang omits the type of an inner map's value */

struct {
	__uint(type, BPF_MAP_TYPE_HASH_OF_MAPS);
	__uint(max_entries, 4096);
	__type(key, struct address);
	__array(values, struct port_range_map);
} banks SEC(".maps"); /* other builds find the pinned map by this name */

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 2 * SERVERS); /* the daemon adds new pools before it removes old ones */
	__type(key, __u32);
	__type(value, struct pool);
} pools SEC(".maps"); /* the key is a hash of the addresses, so a key never changes its meaning */

static __always_inline struct port_range *port_range_of(const struct address *address)
{
	struct address key = *address; /* Linux 6.1 rejects a map key that is a global function's argument */
	void *inner = bpf_map_lookup_elem(&banks, &key);
	__u32 zero = 0;

	return inner ? bpf_map_lookup_elem(inner, &zero) : 0;
}

/* place_of returns the index of a port in a port range. It is RANGE_PORTS or more for a port that no port range has. */
static __always_inline __u64 place_of(__be16 port)
{
	__u64 place = (__u32)(bpf_ntohs(port) - first_port);

	asm volatile("" : "+r"(place)); /* the verifier must see the caller's bounds check on this exact register */
	return place;
}

/* slot_at returns the slot that last took a port of a source address, or NO_SLOT. */
static __always_inline __u32 slot_at(const struct address *address, __be16 port)
{
	__u64 place = place_of(port);

	if (place >= RANGE_PORTS)
		return NO_SLOT;
	const struct port_range *port_range = port_range_of(address);

	return port_range ? port_range->port[place].owner - 1 : NO_SLOT;
}

static __always_inline bool has_source(const struct tuple *to, const struct address *address, __be16 port)
{
	return to->sport == port && is_same(&to->src, address);
}

static __always_inline void mark_port(struct port_range *port_range, __u64 place, bool is_established)
{
	__u64 *word = &port_range->established[place / WORD_SLOTS], bit = bit_of(place);

	if (is_established && !(__sync_fetch_and_or(word, bit) & bit))
		__sync_fetch_and_add(&port_range->established_count, 1);
	if (!is_established && (*word & bit) && (__sync_fetch_and_and(word, ~bit) & bit))
		__sync_fetch_and_add(&port_range->established_count, -1);
}

/* record_ports marks the ports of an entry's legs as established or not. It also saves the last sequence number and timestamp,
 * which the port's next connection must exceed (start_conn). The caller holds the entry's lock. */
__noinline int record_ports(__u32 slot, const struct entry *e, int is_established)
{
	if (!e)
		return 0;
	for (int l = 0; l < LEGS; l++) {
		const struct tuple *to = &e->end[l].to;
		__u64 place = place_of(to->sport);

		if (place >= RANGE_PORTS || (l == LEG1 && has_source(&e->end[LEG0].to, &to->src, to->sport)))
			continue;
		struct port_range *port_range = port_range_of(&to->src);

		if (!port_range || port_range->port[place].owner != slot + 1)
			continue;
		port_range->port[place].last = (struct last_numbers){e->last_seq, e->last_ts};
		mark_port(port_range, place, is_established);
	}
	return 0;
}

/* can_take reports whether a port may be taken from the connection that uses it, whose entry the caller has locked. Only
 * half-open connections lose their port: abandoned ones at once, and any after MAX_HALF_OPEN_SCAN tries, so that a SYN flood
 * cannot lock clients out. */
static __always_inline bool can_take(const struct port_search *search, const struct entry *owner, __s64 now)
{
	bool is_abandoned = owner->seen_at + HANDSHAKE <= now;

	return is_half_open(owner) && (is_abandoned || search->candidates >= MAX_HALF_OPEN_SCAN);
}

static __always_inline bool has_port(const struct entry *e, const struct address *address, __be16 port)
{
	return !is_reusable(e) && (has_source(&e->end[LEG0].to, address, port) || has_source(&e->end[LEG1].to, address, port));
}

/* try_port takes the port at search->next for w->slot, unless another connection needs it. */
__noinline int try_port(struct workspace *w, struct port_range *port_range)
{
	if (!w || !port_range)
		return false;
	struct port_search *search = &w->port_search;
	__u64 place = search->next;

	asm volatile("" : "+r"(place));
	if (place >= RANGE_PORTS)
		return false;
	struct port *port = &port_range->port[place];
	__u32 owner = port->owner, slot = owner - 1;
	struct entry *e = slot == w->slot ? 0 : bpf_map_lookup_elem(&entries, &slot);

	search->port = bpf_htons(first_port + place);
	search->candidates++;
	if (e && !entry_try_lock(e)) /* another CPU may be opening a connection with this port right now */
		return false;
	bool is_in_use = e && has_port(e, &search->address, search->port);

	if (is_in_use && is_established_entry(e))
		mark_port(port_range, place, true);
	if (!is_in_use || can_take(search, e, w->now))
		search->is_found = __sync_val_compare_and_swap(&port->owner, owner, w->slot + 1) == owner;
	if (search->is_found && is_in_use) { /* its client's next SYN opens a new connection */
		init_conn(&e->conn, 0, 0, 0);
		record_slot(slot, e);
	}
	if (e)
		entry_unlock(e);
	if (!search->is_found)
		return false;
	port_range->next = place + 1;
	if (port->last.seq || port->last.ts) {
		search->last_seq = search->has_last ? seq_max(search->last_seq, port->last.seq) : port->last.seq;
		search->last_ts = search->has_last ? seq_max(search->last_ts, port->last.ts) : port->last.ts;
		search->has_last = 1;
	}
	return true;
}

/* lowest_bit returns the index of the lowest bit that is set. eBPF has no instruction for that. */
static __always_inline __u32 lowest_bit(__u64 word) { return __builtin_popcountll((word & -word) - 1); }

struct port_range_visit {
	struct workspace *work;
	struct port_range *port_range;
};

/* next_port is the loop body of next_port_range(). It skips a run of established ports in the bitmap, or tries one port. */
static long next_port(__u32 i, struct port_range_visit *visit)
{
	struct port_search *search = &visit->work->port_search;
	__u64 word = search->next / WORD_SLOTS;
	__u32 place = search->next % WORD_SLOTS, passed = 1;

	asm volatile("" : "+r"(word));
	if (word >= RANGE_PORTS / WORD_SLOTS)
		return 1;
	__u64 available = ~visit->port_range->established[word] >> place;

	if (!(available & 1))
		passed = available ? lowest_bit(available) : WORD_SLOTS - place;
	else if (try_port(visit->work, visit->port_range))
		return 1;
	if (passed > ports - search->next)
		passed = ports - search->next;
	if (passed >= search->left || search->candidates >= 2 * MAX_HALF_OPEN_SCAN)
		return 1;
	search->left -= passed;
	search->next = (search->next + passed) % ports;
	return 0;
}

struct pool_visit {
	struct workspace *work;
	const struct pool *pool;
};

/* next_port_range is the loop body of take_port() and searches the ports of one source address. It allocates them round robin, so
 * that a port is reused as late as possible. */
static long next_port_range(__u32 i, struct pool_visit *of)
{
	struct port_search *search = &of->work->port_search;
	__u32 index = search->next_address++ % search->addresses;

	asm volatile("" : "+r"(index));
	search->address = of->pool->address[index & (POOL_ADDRESSES - 1)];
	struct port_range_visit visit = {of->work, port_range_of(&search->address)};

	if (!visit.port_range || !has_room(search->held, visit.port_range->established_count, ports))
		return 0;
	search->next = visit.port_range->next % ports;
	search->left = ports;
	bpf_loop(ports, next_port, &visit, 0);
	return search->is_found || search->candidates >= 2 * MAX_HALF_OPEN_SCAN;
}

/* take_port gives w->slot a free port of an address in a pool and stores both in w->port_search. The caller holds the entry's
 * lock. FTP uses only the first address, because a server accepts data connections only from the address of the control
 * connection. `held` is for has_room(). If it returns false, w->refusal is the reason. */
__noinline int take_port(struct workspace *w, __u32 pool, int is_ftp, __u32 held)
{
	if (!w)
		return false;
	struct port_search *search = &w->port_search;
	struct pool_visit visit = {w, bpf_map_lookup_elem(&pools, &pool)};

	w->refusal = DROP_LOCKED; /* the daemon has just replaced the service, or the free ports are busy for a moment */
	if (!visit.pool)
		return false;
	search->addresses = is_ftp ? 1 : visit.pool->count;
	search->next_address = bpf_get_prandom_u32() >> 1;
	search->held = held;
	search->candidates = search->is_found = 0;
	bpf_loop(search->addresses, next_port_range, &visit, 0);
	if (!search->candidates)
		w->refusal = DROP_NO_PORT;
	return search->is_found;
}

#endif
