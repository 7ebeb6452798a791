/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Answers the liveness probes with which a standby asks whether a gateway still serves a virtual IP (takeover/announce).
 *
 * A probe is a marked SYN to a service's port, so it passes the network's firewalls like a client. The data plane answers it
 * before the host's firewall, and without a daemon. It opens no connection, and no server sees the probe. */
#ifndef LIVENESS_H
#define LIVENESS_H

#include "pass.h"

#define LIVENESS_SEQ 0x57a80000 /* the sequence number of each answer */

/* The daemon sets the marks when it loads the program. */
const volatile __u32 liveness_mss, liveness_window, liveness_answer_mss;

static __always_inline bool is_liveness_probe(const struct segment *in)
{
	return asks_to_connect(in) && in->options & OPT_MSS && in->mss == liveness_mss && in->window <= liveness_window;
}

/* ends_liveness_probe reports whether a segment is the RST with which a standby closes its probe. It must not count as a lost
 * packet. */
static __always_inline bool ends_liveness_probe(const struct segment *in)
{
	return in->flags == (TCP_RST | TCP_ACK) && in->ack == LIVENESS_SEQ + 1;
}

/* answer_liveness_probe builds the answer as reject() does, and returns the action for the probe. It overwrites w->syn.
 *
 * It is silent if the daemon is cut off, so that a standby replaces a gateway whose firewall drops everything. It is also
 * silent if the host has lost the address while no daemon was running; see is_served_here(). */
__noinline int answer_liveness_probe(struct __sk_buff *skb, struct workspace *w, const struct globals *set)
{
	if (!w || !set)
		return TC_ACT_UNSPEC;
	struct address destination = w->packet.tuple.dst;
	const struct shard_address *of_shard = bpf_map_lookup_elem(&shard_addresses, &destination);
	struct segment *out = &w->step.out[CLIENT];

	w->syn.tuple = w->packet.tuple;
	if (of_shard) {
		w->syn.tuple.dst = of_shard->shared;
		w->shard = of_shard->shard;
	}
	__u32 id = service_at(&w->syn.tuple);

	if (id >= SERVICES || set->standby[service_shard_in(id, w->shard)])
		return TC_ACT_UNSPEC; /* the host may forward the probe to the active gateway */
	if (set->cut_off[service_shard_in(id, w->shard)])
		return TC_ACT_SHOT;
	if (!daemon_runs(set, w->now) && is_routed(lookup_route(skb, w, &w->packet.tuple, 1)))
		return TC_ACT_SHOT;
	*out = (struct segment){
		.flags = TCP_SYN | TCP_ACK,
		.seq = LIVENESS_SEQ,
		.ack = w->step.in.seq + 1,
		.window = 0xffff,
		.options = OPT_MSS,
		.mss = liveness_answer_mss,
	};
	reply_to_sender(w);
	return TC_ACT_SHOT;
}

#endif
