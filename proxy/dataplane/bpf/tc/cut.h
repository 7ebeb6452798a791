/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* The program `cut` sends the copies that send_to() cannot hand to an interface directly. It runs within send_to(), as the egress
 * filter of relay_in, so a copy never waits in a queue where the connection's next packets could overtake it.
 *
 * Its main job is to truncate a packet to the client when only the first bytes may pass the gate. No helper can shorten a packet
 * that an offload has yet to segment. Such a packet therefore first crosses the splitter, a macvlan on relay_in that accepts only
 * single segments. The kernel segments the packet there without copying the payload.
 *
 *   send_to() -> splitter -> relay_in: cut() for each segment -> the client */
#ifndef CUT_H
#define CUT_H

#include "digest.h"

/* bpf_skb_change_tail() refuses a packet that would remain longer than about 16 KiB, so connections with two legs have at most
 * this MSS. */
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

/* The working memory of cut(). The caller of send_to() still needs `scratch`. */
struct cut_workspace {
	struct packet packet;
	struct segment segment;
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct cut_workspace);
} cut_scratch SEC(".maps");

/* cut truncates a segment at the sequence number set by hand_to_cut() and sends what is left. */
SEC("tc")
int cut(struct __sk_buff *skb)
{
	__u32 zero = 0, end = skb->cb[CB_END];
	struct cut_workspace *work = bpf_map_lookup_elem(&cut_scratch, &zero);

	if (!work || !skb->mark)
		return TC_ACT_SHOT; /* the host itself sent this frame */
	struct segment *in = &work->segment;

	work->packet.link = sizeof(struct ethhdr);
	if (read_packet(skb, &work->packet, in) != TCP)
		return drop_packet(DROP_MALFORMED);
	if (!seq_after(in->seq + in->len, end))
		return relay(skb, skb->cb[CB_IS_DIRECT]);
	if (!seq_after(end, in->seq))
		return TC_ACT_STOLEN; /* send_copy() would count TC_ACT_SHOT as a drop; this action works in a filter, not in tcx */
	/* A kernel from before 2024 ignores gso_max_size, so the splitter passes a packet whose number of segments is unknown, as
	 * from virtio. Then relay_in segments the packet, and the segments return here at relay_out, after a queue. */
	if (skb->gso_size && skb->ifindex == relay_in)
		return TC_ACT_OK;
	if (skb->gso_size || trim_packet(skb, &work->packet, end - in->seq))
		return drop_packet(DROP_MALFORMED);
	return relay(skb, skb->cb[CB_IS_DIRECT]);
}

#endif
