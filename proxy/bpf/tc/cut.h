/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Cuts the end off a packet to the client, if only its first bytes may pass the gate.
 *
 * No helper can shorten a packet that an offload has yet to segment. So send_to() sends it through a veth pair without TSO, where
 * the kernel segments it without copying the payload. The wanted segments go back through the same pair, and GRO joins them again:
 *
 *   send_to() -> cut_out ==> cut_in: cut_segment() ==> cut_out: relay() -> the client */
#ifndef CUT_H
#define CUT_H

#include "digest.h"

/* bpf_skb_change_tail() refuses a packet that stays longer than about 16 KiB, so connections with two legs have at most this MSS. */
#define CUT_MSS 15000

/* trim_packet removes the payload after the first len bytes from a single segment. It returns 0 on success. */
static __always_inline int trim_packet(struct __sk_buff *skb, struct packet *p, __u32 len)
{
	__u32 check = p->link + p->ip_len + TCP_CHECK;
	__u32 pseudo = checksum_difference(bpf_htonl(p->tcp_len + len), bpf_htonl(p->tcp_len + p->payload));
	__u32 removed = sum_payload(skb, p, len);

	p->hops = hops_left(p);
	if (bpf_skb_load_bytes(skb, 0, &p->eth, sizeof(p->eth)) || bpf_skb_change_tail(skb, payload_offset(p) + len, 0))
		return -1;
	return store_ip(skb, p, p->tcp_len + len) || bpf_l4_csum_replace(skb, check, 0, ~removed, 0) ||
	       bpf_l4_csum_replace(skb, check, 0, pseudo, BPF_F_PSEUDO_HDR);
}

/* cut_segment removes a segment's bytes from the number on that send_to() has put into the frame. It reports whether any remain. */
__noinline int cut_segment(struct __sk_buff *skb, struct work *w)
{
	__u32 end;

	if (!w || bpf_skb_load_bytes(skb, CUT_AT, &end, sizeof(end)))
		return false;
	struct segment *in = &w->step.in;

	w->packet.link = sizeof(struct ethhdr);
	if (read_packet(skb, &w->packet, in) != TCP || !seq_after(end, in->seq))
		return false;
	if (!seq_after(in->seq + in->len, end))
		return true;
	if (!skb->gso_size && !trim_packet(skb, &w->packet, end - in->seq))
		return true;
	drop_packet(DROP_MALFORMED);
	return false;
}

#endif
