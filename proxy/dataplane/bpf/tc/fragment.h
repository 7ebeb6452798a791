/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Fragments of TCP segments to the gateway's own addresses. Clients without path MTU discovery
 * send them. The data plane needs whole segments, so it reassembles them as the host would.
 * Datagrams that are not for a service continue up the host's network stack. IPv6 needs no
 * reassembly here, because its clients use path MTU discovery. */
#ifndef FRAGMENT_H
#define FRAGMENT_H

#include "table.h"

#define DATAGRAM 2048 /* maximum length of a reassembled datagram in bytes, without the IP header */

struct fragment_id {
	__be32 src, dst;
	__u32 id;
};

struct datagram {
	__u32 have, total;       /* bytes received and total length; total is 0 until the last fragment arrives */
	__u8 data[2 * DATAGRAM]; /* twice the size, so that the verifier accepts any offset and length below DATAGRAM */
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 512);
	__type(key, struct fragment_id);
	__type(value, struct datagram);
} datagrams SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct datagram);
} no_datagram SEC(".maps"); /* an empty datagram, used to initialize new ones */

/* find_datagram returns the datagram to which a fragment belongs. It creates the datagram when its
 * first fragment arrives. */
static __always_inline struct datagram *find_datagram(const struct fragment_id *id)
{
	__u32 zero = 0;
	struct datagram *datagram = bpf_map_lookup_elem(&datagrams, id), *none;

	if (datagram || !(none = bpf_map_lookup_elem(&no_datagram, &zero)))
		return datagram;
	bpf_map_update_elem(&datagrams, id, none, BPF_NOEXIST);
	return bpf_map_lookup_elem(&datagrams, id);
}

/* drop_fragment counts a fragment that cannot be used. It returns 0, because the datagram is not complete. */
static __always_inline int drop_fragment(void)
{
	drop_packet(DROP_MALFORMED);
	return 0;
}

/* add_fragment copies a fragment's payload into its datagram and reports whether the datagram is complete. A duplicate fragment
 * makes it complete too early. Then the segment's checksum is wrong, the receiver drops it, and the client retransmits it. */
static __always_inline int add_fragment(struct __sk_buff *skb, const struct packet *p, struct datagram *datagram)
{
	__u32 offset = (bpf_ntohs(p->ip4.frag_off) & IP_OFFSET) * 8, len = bpf_ntohs(p->ip4.tot_len) - sizeof(p->ip4);

	if (!len || offset + len > DATAGRAM)
		return drop_fragment();
	len--;
	asm volatile("" : "+r"(offset), "+r"(len)); /* the compiler must not remove the masks, which the verifier needs */
	offset &= DATAGRAM - 1;
	len = (len & (DATAGRAM - 1)) + 1;
	if (bpf_skb_load_bytes(skb, p->link + sizeof(p->ip4), datagram->data + offset, len))
		return drop_fragment();
	if (!(p->ip4.frag_off & bpf_htons(IP_MF)))
		datagram->total = offset + len;
	return __sync_add_and_fetch(&datagram->have, len) >= datagram->total && datagram->total;
}

/* defragment handles a fragment for the gateway. If the datagram is complete, it replaces the packet with the whole datagram and
 * returns 1. */
__noinline int defragment(struct __sk_buff *skb, struct packet *p)
{
	struct datagram *datagram;

	if (!p)
		return 0;
	struct fragment_id id = {p->ip4.saddr, p->ip4.daddr, p->ip4.id};
	__u32 at = p->link + sizeof(p->ip4);

	datagram = find_datagram(&id);
	if (!datagram)
		return drop_fragment();
	if (!add_fragment(skb, p, datagram))
		return 0;
	__u32 len = datagram->total;

	p->ip4.tot_len = bpf_htons(sizeof(p->ip4) + len);
	p->ip4.frag_off = 0;
	p->ip4.check = 0;
	p->ip4.check = sum_ip4(&p->ip4);
	len--;
	asm volatile("" : "+r"(len));
	len = (len & (DATAGRAM - 1)) + 1;
	if (bpf_skb_change_tail(skb, at + len, 0) ||
	    bpf_skb_store_bytes(skb, p->link, &p->ip4, sizeof(p->ip4), BPF_F_RECOMPUTE_CSUM) ||
	    bpf_skb_store_bytes(skb, at, datagram->data, len, BPF_F_RECOMPUTE_CSUM))
		return drop_fragment();
	bpf_map_delete_elem(&datagrams, &id);
	return 1;
}

#endif
