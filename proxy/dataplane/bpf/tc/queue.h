/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* The data plane's side of the maxconn queues. The queues themselves are in the daemon (proxy/servers/queue).
 *
 * When a server or service is at its limit, the data plane drops the client's packet and sends the daemon a copy, called a
 * waiter. While the service has a queue, each new SYN is treated the same way, so that it cannot overtake. The data plane
 * then also reports each connection that takes or frees a place. The daemon returns the copy as an offer: to be served when
 * there is room, or to be refused. Without a daemon, packets are only dropped, and clients retransmit. */
#ifndef QUEUE_H
#define QUEUE_H

#include "digest.h"
#include "events.h"

#define QUEUE_LIFE 500     /* how long a queue stays active after the daemon last looked at it, in ms */
#define OFFER_MARK 0xfe    /* offer.mark; no enum origin has this number */
#define WAITER_PAYLOAD 512 /* payload bytes of a client's first segment that are queued; fits any common MSS */
#define WAITER_PACKET 1024 /* room for these bytes and all headers; a power of two */

static __always_inline bool has_queue(const struct globals *set, __u32 service, __s64 now)
{
	__s64 at = set->queued_at[service & (SERVICES - 1)];

	return at && now - at < QUEUE_LIFE;
}

static __always_inline bool is_offer(const struct workspace *w) { return w->offer.mark == OFFER_MARK; }

/* is_queued reports whether a packet that is dropped for this reason waits in its service's queue. */
static __always_inline bool is_queued(enum drop_reason refusal)
{
	return refusal == DROP_SERVER_FULL || refusal == DROP_SERVICE_FULL || refusal == DROP_QUEUED;
}

/* describe_syn prepares send_waiter() for a SYN that did not open a connection. */
static __always_inline void describe_syn(struct workspace *w)
{
	struct waiter *waiter = &w->waiter;

	waiter->since = w->now;
	waiter->service = w->ticket.service;
	waiter->server[LEG0] = w->ticket.server + 1; /* ANY_SERVER becomes 0 */
	waiter->server[LEG1] = 0;
	waiter->is_half_open = false;
}

/* describe_ack prepares send_waiter() for a packet that would have completed a handshake. It returns true only if the packet
 * has exactly the sequence and ACK numbers that follow the SYN-ACK. The caller holds the entry's lock. */
__noinline int describe_ack(struct workspace *w, const struct entry *e)
{
	if (!w || !e || w->from != CLIENT)
		return false;
	struct waiter *waiter = &w->waiter;

	waiter->since = e->opened_at;
	waiter->service = e->service;
	for (int l = 0; l < LEGS; l++)
		waiter->server[l] = is_live(&e->conn.leg[l]) ? e->server[l] + 1 : 0;
	waiter->is_half_open = true;
	return w->step.in.seq == e->conn.client.iss + 1 && w->step.in.ack == e->conn.sent.iss + 1;
}

/* send_waiter sends the daemon a copy of the packet, starting at the IP header. If no daemon is running, the next daemon reads
 * it. Waiters may fill only an eighth of the ring buffer, so that a SYN flood cannot crowd out other events. Damaged packets are
 * skipped, because the daemon would give them a valid checksum. */
__noinline int send_waiter(struct __sk_buff *skb, const struct workspace *w)
{
	__u32 zero = 0;
	struct copy *copy = bpf_map_lookup_elem(&copies, &zero);

	if (!copy || !w || bpf_ringbuf_query(&events, BPF_RB_AVAIL_DATA) > EVENT_BYTES / 8 || is_damaged(skb, &w->packet))
		return 0;
	__u32 payload = w->packet.payload < WAITER_PAYLOAD ? w->packet.payload : WAITER_PAYLOAD;
	__u32 len = w->packet.ip_len + w->packet.tcp_len + (w->waiter.is_half_open ? payload : 0);

	copy->event = (struct event){.kind = EVENT_WAITER, .service = w->waiter.service, .len = len};
	copy->waiter = w->waiter;
	copy->waiter.tuple = w->packet.tuple;
	copy->waiter.ifindex = w->offer.ifindex;
	copy->waiter.clamp = w->clamp;
	copy->waiter.was_offered = is_offer(w);
	copy->waiter.is_cut = len < w->packet.ip_len + w->packet.tcp_len + w->packet.payload;
	len--;
	asm volatile("" : "+r"(len));
	len = (len & (WAITER_PACKET - 1)) + 1; /* the compiler must not remove the mask, which the verifier needs */
	if (!bpf_skb_load_bytes(skb, w->packet.link, copy->waiting, len))
		bpf_ringbuf_output(&events, copy, sizeof(copy->event) + sizeof(copy->waiter) + len, BPF_RB_FORCE_WAKEUP);
	return 0;
}

/* send_dequeued tells the daemon that the client with this tuple no longer waits, and that a place may have become free. */
__noinline int send_dequeued(__u32 service, const struct tuple *tuple)
{
	if (!tuple)
		return 0;
	struct {
		struct event event;
		struct tuple tuple;
	} *settled = bpf_ringbuf_reserve(&events, sizeof(*settled), 0);

	if (!settled)
		return 0;
	settled->event = (struct event){.kind = EVENT_SETTLED, .service = service};
	settled->tuple = *tuple;
	bpf_ringbuf_submit(settled, BPF_RB_FORCE_WAKEUP);
	return 0;
}

/* report_to_queue tells a service's queue about a connection whose charge has changed. It overwrites w->syn. */
static __always_inline void report_to_queue(struct workspace *w, const struct entry *e, const struct globals *set)
{
	if (!has_queue(set, e->service, w->now) || is_half_open(e))
		return;
	w->syn.tuple = tuple_reverse(&e->end[CLIENT].to);
	send_dequeued(e->service, &w->syn.tuple);
}

/* inform_queue runs after a packet that no connection has accepted. It sends the packet to the queue if the client must wait.
 * Otherwise it reports an offer as resolved, because the daemon expects an answer to each offer. */
static __always_inline void inform_queue(struct __sk_buff *skb, const struct workspace *w)
{
	if (w->waits)
		send_waiter(skb, w);
	else if (is_offer(w))
		send_dequeued(w->offer.service, &w->packet.tuple);
}

#endif
