/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* The store: pages of payload, which all connections share. The core decides which bytes it keeps (core/store.h).
 *
 * A page holds the bytes of one leg at their position in the stream and belongs to a slot of the table. Only the holder of the
 * entry's lock changes it. Pages are not cleared, so only bytes that the core knows to be stored may be read. */
#ifndef STORE_H
#define STORE_H

#include "send.h"

#define PAGE 4096
#define RUN 128                            /* bytes that are compared in one round */
#define GATE_WINDOW (512 << 10)            /* policy.gate_window while the store is not crowded */
#define SPARE_PAGES 256                    /* for the packets that other CPUs are storing right now */
#define MOST_PAGES (2 * MAX_FLIGHT / PAGE) /* more than one leg can have */

/* A client network sees the store as crowded, or full, if its room is below this many eighths of the store. */
#define CROWDED_EIGHTHS 3
#define FULL_EIGHTHS 1

const volatile __u32 store_pages = 1; /* the size of the store */
const volatile __u8 store_id = 1;     /* changes when the daemon replaces the store; never 0 */

struct page {
	__u8 byte[PAGE + RUN] __attribute__((aligned(8))); /* the last RUN bytes are only for the verifier */
	__u64 client_net;                                  /* the cell that counts this page, for the daemon's sweep */
};

/* The number of pages in use. */
struct usage {
	__s64 pages;
	__s32 of_client_net[CLIENT_NETS];
};

struct page_key {
	__u32 slot;
	__u32 first; /* position of the page's first byte (see position_of), plus the index of the leg */
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 1);
	__type(key, struct page_key);
	__type(value, struct page);
} pages SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct usage);
} used_pages SEC(".maps");

/* Each CPU's buffers for payload on its way into the store, or to a comparison. */
enum page_buffer { OWN_PAGE, DETOUR, PAGE_BUFFERS };

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, PAGE_BUFFERS);
	__type(key, __u32);
	__type(value, struct page);
} page_buffers SEC(".maps");

static __always_inline struct page *cpu_page(__u32 buffer) { return bpf_map_lookup_elem(&page_buffers, &buffer); }

static __always_inline struct usage *store_usage(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&used_pages, &zero);
}

/* client_net_cell returns client_net_of() for a connection's client. */
__noinline int client_net_cell(const struct entry *e) { return e ? client_net_of(client_address(e)) : 0; }

/* count_pages records that a connection has taken or freed pages. */
static __always_inline void count_pages(const struct entry *e, int change)
{
	struct usage *usage = store_usage();

	if (!usage)
		return;
	__sync_fetch_and_add(&usage->pages, change);
	__sync_fetch_and_add(&usage->of_client_net[masked(client_net_cell(e), CLIENT_NETS)], change);
}

/* room_for returns the room of a connection's client network: the free pages, minus the pages that the client network holds. No
 * client network can therefore take more than half of the store, and the heaviest client network runs short first (dynamic
 * thresholds; Choudhury and Hahne, 1998). */
__noinline int room_for(const struct entry *e)
{
	const struct usage *usage = store_usage();

	if (!usage)
		return 0;
	int used = usage->pages;
	bool is_plenty =
		used <= (int)(store_pages / 4); /* true even if this client network holds all used pages, so its cell need not be read */
	int held = is_plenty ? used : usage->of_client_net[masked(client_net_cell(e), CLIENT_NETS)];

	return store_pages - SPARE_PAGES - used - held;
}

/* share_store tells the core how much of the store a connection may use. Between a crowded and a full store, the window narrows
 * evenly. A full store takes only each connection's next bytes, so that a client network's downloads leave room for its short
 * responses. */
static __always_inline void share_store(struct policy *policy, const struct entry *e)
{
	bool may_store = has_shadow(&e->conn) || e->conn.gate.status != GATE_OPEN;
	int room = may_store ? room_for(e) : store_pages; /* all CPUs write the counts, so reading them is not free */
	int crowded = store_pages / 8 * CROWDED_EIGHTHS, full = store_pages / 8 * FULL_EIGHTHS;

	policy->store_is_lost = e->store_id != store_id;
	policy->store_is_crowded = room < crowded;
	policy->store_room = MAX_FLIGHT;
	if (room >= crowded) {
		policy->gate_window = GATE_WINDOW;
	} else if (room >= full) {
		policy->gate_window = HEAD / 2 + (__u64)(GATE_WINDOW - HEAD / 2) * (room - full) / (crowded - full);
	} else {
		policy->gate_window = HEAD / 2;
		policy->store_room = room > 0 ? HEAD : 0;
	}
}

/* position_of returns the position in the store of leg l's byte with sequence number seq. Positions exclude the leg's shift, so
 * that a verdict never has to move stored bytes. */
static __always_inline __u32 position_of(const struct entry *e, __u32 l, __u32 seq)
{
	return seq - e->conn.proof.shift[leg_index(l)];
}

static __always_inline struct page_key key_of(__u32 slot, __u32 l, __u32 position)
{
	return (struct page_key){slot, (position & -PAGE) + (l & 1)};
}

/* within_page returns how many of len bytes starting at `position` lie in the same page. */
static __always_inline __u32 within_page(__u32 position, __u32 len) { return at_most(len, PAGE - position % PAGE); }

/* page_length returns a length between 1 and PAGE in a form whose bounds the verifier sees. */
static __always_inline __u32 page_length(__u32 len) { return masked(len - 1, PAGE) + 1; }

/* read_stored copies bytes of one page to `to`, which has room for a page. It returns 0 on success. A function may call it only
 * once, because Linux 6.1 refuses to initialize a dynptr again. */
static __always_inline long read_stored(struct page_key key, __u32 position, __u32 len, __u8 *to)
{
	struct page *page = bpf_map_lookup_elem(&pages, &key);
	struct bpf_dynptr from;

	if (!page || bpf_dynptr_from_mem(page->byte, PAGE, 0, &from))
		return -1;
	return bpf_dynptr_read(to, page_length(len), &from, position % PAGE, 0);
}

static __always_inline __u32 packet_offset(const struct workspace *w, __u32 seq)
{
	return payload_offset(&w->packet) + (seq - w->step.in.seq);
}

/* The arguments of a function that bpf_loop() calls for each page of w->walk. */
struct walker {
	struct __sk_buff *skb;
	struct workspace *w;
	struct entry *e;
};

/* ---- comparing ---- */

/* tails_differ compares fewer than RUN bytes. It is a separate function so that the verifier checks it only once. */
__noinline int tails_differ(const struct page *a, __u32 a_at, const struct page *b, __u32 b_at, __u32 len)
{
	__u64 difference = 0, i;

	if (!a || !b)
		return true;
	const __u8 *p = a->byte + masked(a_at, PAGE), *q = b->byte + masked(b_at, PAGE);

#pragma nounroll
	for (i = 0; i < RUN - 8 && len >= 8; i += 8, len -= 8)
		difference |= *(const __u64 *)(p + i) ^ *(const __u64 *)(q + i);
	__u64 last = *(const __u64 *)(p + i) ^ *(const __u64 *)(q + i), wanted = (1ull << 8 * (len & 7)) - 1; /* little endian */

	return (difference | (last & wanted)) != 0;
}

/* pages_differ compares the first len bytes of `own` with those at a position of `other`. They must end within that page. */
__noinline int pages_differ(const struct page *own, const struct page *other, __u32 position, __u32 len)
{
	__u64 difference = 0;
	__u32 in_runs = len & -RUN;

	if (!own || !other || (len != in_runs && tails_differ(own, in_runs, other, position + in_runs, len - in_runs)))
		return true;
#pragma nounroll
	for (__u32 i = 0; i < PAGE && i < in_runs; i += RUN) {
		const __u64 *p = (const void *)own->byte + masked(i, PAGE), *q = (const void *)other->byte + masked(position + i, PAGE);

#pragma unroll
		for (int k = 0; k < RUN / 8; k++) {
			difference |= p[k] ^ q[k];
			asm volatile("" : "+r"(difference) : : "memory"); /* otherwise the compiler loads all words first and spills them */
		}
	}
	return difference != 0;
}

/* load_own copies up to len bytes from the start of w->walk from the sender's stream into `own` and returns how many it copied.
 * They come from the payload if it has them, and otherwise from the store. */
__noinline int load_own(struct __sk_buff *skb, const struct workspace *w, const struct entry *e, struct page *own, __u32 len)
{
	if (!w || !e || !own)
		return 0;
	__u32 seq = w->walk.from, first = w->step.in.seq, end = w->step.rx_plan.end;

	if (!seq_after(first, seq) && seq_after(end, seq)) {
		len = at_most(len, end - seq);
		return bpf_skb_load_bytes(skb, packet_offset(w, seq), own->byte, page_length(len)) ? 0 : len;
	}
	__u32 position = position_of(e, w->from, seq);

	len = within_page(position, seq_after(first, seq) ? at_most(len, first - seq) : len);
	return read_stored(key_of(w->slot, w->from, position), position, len, own->byte) ? 0 : len;
}

/* compare_page advances w->walk over the next bytes if they are equal in both legs. It reports whether to continue. */
__noinline int compare_page(struct __sk_buff *skb, struct workspace *w, const struct entry *e)
{
	struct page *own = cpu_page(OWN_PAGE);

	if (!w || !e || !own)
		return false;
	__u32 position = position_of(e, w->from + 1, w->walk.from);
	struct page_key key = key_of(w->slot, w->from + 1, position);
	__u32 len = load_own(skb, w, e, own, within_page(position, w->walk.to - w->walk.from));

	if (!len || pages_differ(own, bpf_map_lookup_elem(&pages, &key), position, len))
		return false;
	w->walk.from += len;
	return !is_empty(w->walk);
}

static long next_comparison(__u32 i, struct walker *walker) { return !compare_page(walker->skb, walker->w, walker->e); }

/* compare_stored compares the bytes that begin_step() selected and sets the result. */
__noinline int compare_stored(struct __sk_buff *skb, struct workspace *w, struct entry *e)
{
	struct walker walker = {skb, w, e};

	if (!w || !e)
		return 0;
	w->walk = w->step.rx_plan.match;
	bpf_loop(2 * MOST_PAGES, next_comparison, &walker, 0);
	w->step.rx_plan.is_equal = is_empty(w->walk);
	return 0;
}

/* ---- storing and freeing ---- */

/* load_into copies payload into a page, at its position. The bytes must end within that page. It returns 0 on success. */
static __always_inline long load_into(struct __sk_buff *skb, struct page *page, __u32 offset, __u32 position, __u32 len)
{
	__u32 at = masked(position, PAGE);
	struct bpf_dynptr to;

	if (!at)
		return bpf_skb_load_bytes(skb, offset, page->byte, page_length(len));
	/* The verifier cannot relate the length to the position, so the bytes are copied through a second buffer. */
	struct page *detour = cpu_page(DETOUR);

	if (!detour || bpf_skb_load_bytes(skb, offset, detour->byte, page_length(len)) ||
	    bpf_dynptr_from_mem(page->byte, PAGE, 0, &to))
		return -1;
	return bpf_dynptr_write(&to, at, detour->byte, page_length(len), 0);
}

/* store_page stores the next bytes of w->walk and advances it. It reports whether to continue. */
__noinline int store_page(struct __sk_buff *skb, struct workspace *w, const struct entry *e)
{
	if (!w || !e)
		return false;
	__u32 position = position_of(e, w->from, w->walk.from), len = within_page(position, w->walk.to - w->walk.from);
	struct page_key key = key_of(w->slot, w->from, position);
	struct page *page = bpf_map_lookup_elem(&pages, &key);
	bool is_new = !page;

	if (is_new)
		page = cpu_page(OWN_PAGE);
	if (!page || load_into(skb, page, packet_offset(w, w->walk.from), position, len))
		return false;
	if (is_new)
		page->client_net = client_net_cell(e);
	if (is_new && bpf_map_update_elem(&pages, &key, page, BPF_NOEXIST))
		return false;
	w->new_pages += is_new;
	w->walk.from += len;
	return !is_empty(w->walk);
}

static long next_store(__u32 i, struct walker *walker) { return !store_page(walker->skb, walker->w, walker->e); }

struct freeing {
	struct page_key key;
	struct workspace *w;
};

static long next_free(__u32 i, struct freeing *freeing)
{
	freeing->w->new_pages -= !bpf_map_delete_elem(&pages, &freeing->key);
	freeing->key.first += PAGE;
	return 0;
}

/* hold_pages sets the positions at which leg l has pages and frees the leg's other pages. A range moves forward, unless its
 * stream has restarted and needs none of its previous bytes. */
__noinline int hold_pages(struct workspace *w, struct entry *e, __u32 l, __u32 from, __u32 to)
{
	if (!w || !e)
		return 0;
	struct range *held = &e->held[leg_index(l)];
	struct freeing freeing = {key_of(w->slot, l, held->from), w};
	bool frees_all = from == to || seq_after(held->to, to);
	__u32 end = frees_all ? held->to + PAGE - 1 : seq_min(from, held->to + PAGE - 1);
	__u32 count = is_empty(*held) ? 0 : ((end & -PAGE) - (held->from & -PAGE)) / PAGE;

	if (count)
		bpf_loop(at_most(count, MOST_PAGES), next_free, &freeing, 0);
	*held = (struct range){from, to};
	return 0;
}

/* update_store brings the store in line with the ranges that the core needs after a step. If the store has no room, the
 * connection loses all its pages, and the next step tells the core. */
__noinline int update_store(struct __sk_buff *skb, struct workspace *w, struct entry *e)
{
	struct walker walker = {skb, w, e};

	if (!w || !e)
		return 0;
	w->new_pages = 0;
	for (int l = 0; l < LEGS; l++) {
		struct range stored = stored_range(&e->conn, l);

		hold_pages(w, e, l, position_of(e, l, stored.from), position_of(e, l, stored.to));
	}
	w->walk = w->step.effects.store;
	if (!is_empty(w->walk))
		bpf_loop(MOST_PAGES, next_store, &walker, 0);
	if (!is_empty(w->walk)) {
		hold_pages(w, e, LEG0, 0, 0);
		hold_pages(w, e, LEG1, 0, 0);
		e->store_id = 0;
	} else if (e->store_id != store_id) { /* other CPUs only read this cache line */
		e->store_id = store_id;
	}
	if (w->new_pages)
		count_pages(e, w->new_pages);
	return 0;
}

static __always_inline bool holds_pages(const struct entry *e) { return !is_empty(e->held[LEG0]) || !is_empty(e->held[LEG1]); }

#endif
