/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Answers the liveness probes with which a standby asks whether a gateway still serves a virtual IP (takeover/announce).
 *
 * A probe is a marked SYN to a service's port. It is admitted like a client's SYN (open.h), so a gateway whose firewall blocks new
 * clients does not answer. It opens no connection, and no server sees the probe. */
#ifndef LIVENESS_H
#define LIVENESS_H

#include "shard.h"

#define LIVENESS_SEQ 0x57a80000 /* the sequence number of each answer */

/* The daemon sets the marks when it loads the program. */
const volatile __u32 liveness_mss, liveness_window, liveness_answer_mss;

/* is_liveness_probe reports whether a SYN has the marks of a probe. */
static __always_inline bool is_liveness_probe(const struct segment *in)
{
	return in->options & OPT_MSS && in->mss == liveness_mss && in->window <= liveness_window;
}

/* ends_liveness_probe reports whether a segment is the RST with which a standby closes its probe. It must not count as a lost
 * packet. */
static __always_inline bool ends_liveness_probe(const struct segment *in)
{
	return in->flags == (TCP_RST | TCP_ACK) && in->ack == LIVENESS_SEQ + 1;
}

/* answer_liveness_probe builds the answer to an admitted probe, as reject() does. A probe for a shared address has been sent to
 * its shard's address, so the answer must come from there. */
__noinline int answer_liveness_probe(struct workspace *w)
{
	if (!w)
		return 0;
	const struct address *destination = &w->packet.tuple.dst;
	const struct spread *spread = spread_at(destination);

	w->step.out[CLIENT] = (struct segment){
		.flags = TCP_SYN | TCP_ACK,
		.seq = LIVENESS_SEQ,
		.ack = w->step.in.seq + 1,
		.window = 0xffff,
		.options = OPT_MSS,
		.mss = liveness_answer_mss,
	};
	reply_to_sender(w);
	if (spread)
		w->to[CLIENT].to.src = source_like(&spread->shard[masked(w->shard, SHARDS)], destination)->address;
	return 0;
}

#endif
