/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Reads the headers of a TCP packet into a struct segment and replaces them with the headers of another segment. */
#ifndef PACKET_H
#define PACKET_H

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "../core/decide.h"

#define TCP_WORDS 5 /* length of a TCP header without options, in 32-bit words */
#define TCP_WORDS_MAX 15
#define TCP_CHECK 16  /* offset of the checksum in the TCP header */
#define MAX_WSCALE 14 /* larger window scales are clamped to this: RFC 7323, 2.3 */

#define OWN_PAYLOAD 128 /* maximum number of payload bytes that the data plane itself can add; a power of two */

#define IP6_MIN_MTU 1280       /* RFC 8200, 5 */
#define IP6_FLOW_LABEL 0xfffff /* mask in the first word of the header */
#define IP_DF 0x4000
#define IP_MF 0x2000
#define IP_OFFSET 0x1fff /* mask of the fragment offset, which counts units of 8 bytes */

/* TCP option kinds: RFC 9293, 3.2; RFC 7323; RFC 2018. */
#define KIND_END 0
#define KIND_NOP 1
#define KIND_MSS 2
#define KIND_WSCALE 3
#define KIND_SACK_OK 4
#define KIND_SACK 5
#define KIND_TS 8

/* The length of each option in bytes, including its kind and length fields. */
#define LEN_MSS 4
#define LEN_WSCALE 3
#define LEN_SACK_OK 2
#define LEN_SACK 2 /* without the blocks */
#define LEN_SACK_BLOCK 8
#define LEN_TS 10

/* OPTION_WORD packs four bytes of options into a word, in host byte order. */
#define OPTION_WORD(a, b, c, d) ((a) << 24 | (b) << 16 | (c) << 8 | (d))
#define PADDED_TS OPTION_WORD(KIND_NOP, KIND_NOP, KIND_TS, LEN_TS) /* the usual layout: RFC 7323, appendix A */
#define SACK_OK_AND_TS OPTION_WORD(KIND_SACK_OK, LEN_SACK_OK, KIND_TS, LEN_TS)

struct address {
	__be32 word[4];
}; /* an IPv6 address, or an IPv4 address in the form ::ffff:a.b.c.d */

struct tuple {
	struct address src, dst;
	__be16 sport, dport;
};

/* The current headers of a packet, and the new ones that will replace them. */
struct packet {
	struct tuple tuple;
	__u32 link;   /* length of the link-layer header: 14, or 0 for devices without one */
	__u32 ip_len; /* length of the IP header: 20 or 40 */
	__u32 tcp_len;
	__u32 payload;
	__u8 hops;         /* TTL or hop limit of the packets that are made from this one; 0: it has expired */
	__u8 is_raised;    /* these packets have TTL_RAISED */
	struct ethhdr eth; /* its offset aligns the following IP header to 4 bytes */
	union {
		struct iphdr ip4;
		struct ipv6hdr ip6;
	};
	__be32 tcp[16];  /* current TCP header, followed by zeros */
	__be32 next[16]; /* new TCP header, which compose_tcp_header() builds */
	__u32 own_len;   /* length of `own`, the payload that the data plane adds to a segment without other payload */
	__u8 own[OWN_PAYLOAD] __attribute__((aligned(4))); /* the data plane's own payload, followed by zeros */
};

/* checksum_fold adds both halves of a 64-bit sum and the carry (ones' complement sum, RFC 1071). */
static __always_inline __u32 checksum_fold(__u64 sum)
{
	sum = (sum >> 32) + (__u32)sum;
	return (sum >> 32) + sum;
}

static __always_inline __u16 fold16(__u32 sum)
{
	sum = (sum >> 16) + (sum & 0xffff);
	return (sum >> 16) + sum;
}

static __always_inline __u32 payload_offset(const struct packet *p) { return p->link + p->ip_len + p->tcp_len; }

static __always_inline __u32 checksum_difference(__u32 to, __u32 from) { return checksum_fold((__u64)to + (__u32)~from); }

static __always_inline __u32 sum_tcp(const __be32 *word)
{
	__u64 sum = 0;

#pragma unroll
	for (int i = 0; i < TCP_WORDS_MAX; i++)
		sum += word[i];
	return checksum_fold(sum);
}

static __always_inline __u32 sum_pseudo(const struct tuple *tuple, __u32 len)
{
	__u64 sum = bpf_htonl(len) + (__u64)bpf_htonl(IPPROTO_TCP);

#pragma unroll
	for (int i = 0; i < 4; i++)
		sum += (__u64)tuple->src.word[i] + tuple->dst.word[i];
	return checksum_fold(sum);
}

static __always_inline __u16 sum_ip4(const struct iphdr *ip)
{
	const __u32 *word = (const void *)ip;

	return ~fold16(checksum_fold((__u64)word[0] + word[1] + word[2] + word[3] + word[4]));
}

static __always_inline int is_ip4(const struct address *a)
{
	return !a->word[0] && !a->word[1] && a->word[2] == bpf_htonl(0xffff);
}

static __always_inline int is_loopback(const struct address *a)
{
	return bpf_ntohl(a->word[3]) >> 24 == IN_LOOPBACKNET && is_ip4(a);
}

static __always_inline int is_same(const struct address *a, const struct address *b)
{
	return !((a->word[3] ^ b->word[3]) | (a->word[2] ^ b->word[2]) | (a->word[1] ^ b->word[1]) | (a->word[0] ^ b->word[0]));
}

static __always_inline struct address mapped_ip4(__be32 ip4) { return (struct address){{0, 0, bpf_htonl(0xffff), ip4}}; }

/* ---- reading ---- */

static __always_inline __u8 option_byte(const struct packet *p, __u32 i)
{
	asm volatile("" : "+r"(i)); /* the compiler must not remove the mask, which the verifier needs */
	return ((const __u8 *)p->tcp)[i & 63];
}

static __always_inline __u32 option_u32(const struct packet *p, __u32 i)
{
	return (__u32)option_byte(p, i) << 24 | (__u32)option_byte(p, i + 1) << 16 | (__u32)option_byte(p, i + 2) << 8 |
	       option_byte(p, i + 3);
}

/* read_option reads the option at offset i of the header and returns the offset of the next one. Like Linux, it stops at a
 * malformed option. */
__noinline int read_option(struct packet *p, struct segment *in, __u32 i)
{
	if (!p || !in)
		return 0;
	__u8 kind = option_byte(p, i), len = option_byte(p, i + 1);

	if (kind == KIND_NOP)
		return i + 1;
	if (kind == KIND_END || len < 2 || i + len > p->tcp_len)
		return p->tcp_len;
	if (kind == KIND_MSS && len == LEN_MSS) {
		in->options |= OPT_MSS;
		in->mss = option_byte(p, i + 2) << 8 | option_byte(p, i + 3);
	} else if (kind == KIND_WSCALE && len == LEN_WSCALE) {
		in->options |= OPT_WSCALE;
		in->wscale = min64(option_byte(p, i + 2), MAX_WSCALE);
	} else if (kind == KIND_SACK_OK && len == LEN_SACK_OK) {
		in->options |= OPT_SACK_OK;
	} else if (kind == KIND_TS && len == LEN_TS) {
		in->options |= OPT_TS;
		in->tsval = option_u32(p, i + 2);
		in->tsecr = option_u32(p, i + 6);
	} else if (kind == KIND_SACK && len <= LEN_SACK + SACK_BLOCKS * LEN_SACK_BLOCK) {
		in->sacks = (len - LEN_SACK) / LEN_SACK_BLOCK;
		for (__u32 k = 0; k < 2 * SACK_BLOCKS; k++)
			in->sack[k] = option_u32(p, i + 2 + 4 * k);
	}
	return i + len;
}

/* read_tcp reads the TCP header that follows the IP header. */
static __always_inline int read_tcp(struct __sk_buff *skb, struct packet *p, struct segment *in, __u32 len)
{
	__u32 at = p->link + p->ip_len;

	if (bpf_skb_load_bytes(skb, at, p->tcp, 4 * TCP_WORDS))
		return -1;
	__u32 word = bpf_ntohl(p->tcp[3]), header = word >> 28 << 2;

	if (header < 4 * TCP_WORDS || header > len)
		return -1;
	__builtin_memset(p->tcp + TCP_WORDS, 0, 4 * (TCP_WORDS_MAX - TCP_WORDS));
	p->tcp_len = header;
	p->payload = len - header;
	p->tuple.sport = p->tcp[0];
	p->tuple.dport = p->tcp[0] >> 16;
	in->seq = bpf_ntohl(p->tcp[1]);
	in->ack = bpf_ntohl(p->tcp[2]);
	in->flags = word >> 16;
	in->window = word;
	in->len = p->payload;
	in->options = in->sacks = 0;
	in->tsval = in->tsecr = 0;
	if (header == 4 * TCP_WORDS)
		return 0;
	if (header == 32) { /* most packets have only timestamps */
		if (bpf_skb_load_bytes(skb, at + 20, p->tcp + TCP_WORDS, 12))
			return -1;
		if (p->tcp[5] == bpf_htonl(PADDED_TS)) {
			in->options = OPT_TS;
			in->tsval = bpf_ntohl(p->tcp[6]);
			in->tsecr = bpf_ntohl(p->tcp[7]);
			return 0;
		}
	} else {
		__u32 more = header / 4 - TCP_WORDS - 1;

		asm volatile("" : "+r"(more));
		more = (more & 15) * 4 + 4; /* length of the options: 4 to 40 bytes */
		if (more > 40 || bpf_skb_load_bytes(skb, at + 20, p->tcp + TCP_WORDS, more))
			return -1;
	}
	header = 4 * TCP_WORDS;
	for (int n = 0; n < 40 && header < p->tcp_len; n++)
		header = read_option(p, in, header);
	return 0;
}

#define VLAN_ID 0xfff /* mask in a tag */

/* belongs_to_vlan reports whether a frame has the tag of a VLAN. A tag with the ID 0 only carries a priority (IEEE 802.1Q). */
static __always_inline bool belongs_to_vlan(const struct __sk_buff *skb) { return skb->vlan_present && skb->vlan_tci & VLAN_ID; }

#define HOPS 64               /* the TTL of the data plane's own packets, and the value to which a low TTL is raised */
#define LOW_HOPS 32           /* a TTL up to this one is low */
#define TTL_RAISED 0x08000000 /* the first reserved bit in the fourth word of a TCP header; receivers ignore it (RFC 9293, 3.1) */

static __always_inline __u8 hops_left(const struct packet *p)
{
	return p->ip_len == sizeof(p->ip4) ? p->ip4.ttl : p->ip6.hop_limit;
}

/* count_hop chooses the TTL of the segments that are made from a packet. It decrements the TTL as a router does, but raises a low
 * one. Otherwise a client could send a packet that the gateway acts on, but that expires before a server receives it.
 *
 * A TTL is raised only once, or a routing loop would never end. No TTL tells a looping packet from a client's, so the packet
 * carries TTL_RAISED from then on, also through other gateways. A client that sets this bit only loses its own packets. */
static __always_inline void count_hop(struct packet *p)
{
	bool was_raised = p->tcp[3] & bpf_htonl(TTL_RAISED), is_low = hops_left(p) <= LOW_HOPS;

	p->is_raised = was_raised || is_low;
	if (is_low)
		p->hops = was_raised ? 0 : HOPS;
	else
		p->hops = hops_left(p) - 1;
}

enum { OTHER, TCP, FRAGMENT, MALFORMED };

/* read_packet reads the headers. It returns TCP if the packet is complete and has no IP options
 * or extension headers. */
__noinline int read_packet(struct __sk_buff *skb, struct packet *p, struct segment *in)
{
	__u32 total;

	if (!p || !in)
		return OTHER;
	if (skb->protocol == bpf_htons(ETH_P_IP)) {
		if (bpf_skb_load_bytes(skb, p->link, &p->ip4, sizeof(p->ip4)))
			return OTHER;
		if (p->ip4.protocol != IPPROTO_TCP || p->ip4.ihl != 5)
			return OTHER;
		if (p->ip4.version != 4 || sum_ip4(&p->ip4))
			return MALFORMED;
		p->ip_len = sizeof(p->ip4);
		p->tuple.src = mapped_ip4(p->ip4.saddr);
		p->tuple.dst = mapped_ip4(p->ip4.daddr);
		if (p->ip4.frag_off & bpf_htons(IP_MF | IP_OFFSET))
			return FRAGMENT;
		total = bpf_ntohs(p->ip4.tot_len);
	} else if (skb->protocol == bpf_htons(ETH_P_IPV6)) {
		if (bpf_skb_load_bytes(skb, p->link, &p->ip6, sizeof(p->ip6)))
			return OTHER;
		if (p->ip6.nexthdr != IPPROTO_TCP)
			return OTHER;
		if (p->ip6.version != 6)
			return MALFORMED;
		p->ip_len = sizeof(p->ip6);
		__builtin_memcpy(&p->tuple.src, &p->ip6.saddr, 32);
		if (is_ip4(&p->tuple.src) || is_ip4(&p->tuple.dst))
			return OTHER;
		total = bpf_ntohs(p->ip6.payload_len);
		total += total ? sizeof(p->ip6) : 0;
	} else {
		return OTHER;
	}
	if (!total) /* BIG TCP packets are too long for this header field */
		total = skb->len - p->link;
	if (total < p->ip_len + 20 || p->link + total > skb->len || read_tcp(skb, p, in, total - p->ip_len))
		return MALFORMED;
	count_hop(p);
	return TCP;
}

/* ---- writing ---- */

static __always_inline __u32 put_word(struct packet *p, __u32 n, __be32 word)
{
	asm volatile("" : "+r"(n));
	p->next[n & 15] = word;
	return n + 1;
}

/* compose_tcp_header builds the TCP header of a segment in at most `room` words. It omits options that do not fit and returns the
 * length in words. */
static __always_inline __u32 compose_tcp_header(struct packet *p, const struct segment *out, const struct tuple *tuple,
                                                __u32 room)
{
	__u32 words = TCP_WORDS, ts = out->options & OPT_TS, sack_ok = out->options & OPT_SACK_OK;

	__builtin_memset(p->next, 0, sizeof(p->next));
	p->next[0] = tuple->sport | (__u32)tuple->dport << 16;
	p->next[1] = bpf_htonl(out->seq);
	p->next[2] = out->flags & TCP_ACK ? bpf_htonl(out->ack) : 0;
	p->next[4] = p->tcp[4];
	if (!(out->flags & TCP_URG)) /* clears the urgent pointer; write_packet() updates the checksum */
		p->next[4] &= bpf_htonl(0xffff0000);
	if (out->options & OPT_MSS && words + 1 <= room)
		words = put_word(p, words, bpf_htonl(OPTION_WORD(KIND_MSS, LEN_MSS, 0, 0) | out->mss));
	if (ts && words + 3 <= room) {
		words = put_word(p, words, bpf_htonl(sack_ok ? SACK_OK_AND_TS : PADDED_TS));
		words = put_word(p, words, bpf_htonl(out->tsval));
		words = put_word(p, words, bpf_htonl(out->tsecr));
	} else if (sack_ok && words + 1 <= room) {
		words = put_word(p, words, bpf_htonl(OPTION_WORD(KIND_NOP, KIND_NOP, KIND_SACK_OK, LEN_SACK_OK)));
	}
	if (out->options & OPT_WSCALE && words + 1 <= room)
		words = put_word(p, words, bpf_htonl(OPTION_WORD(KIND_NOP, KIND_WSCALE, LEN_WSCALE, 0) | out->wscale));
	__u32 blocks = out->sacks;

	if (blocks && words + 3 <= room) {
		if (blocks > (room - words - 1) / 2)
			blocks = (room - words - 1) / 2;
		words = put_word(p, words, bpf_htonl(OPTION_WORD(KIND_NOP, KIND_NOP, KIND_SACK, LEN_SACK) + LEN_SACK_BLOCK * blocks));
		for (__u32 i = 0; i < SACK_BLOCKS; i++)
			if (i < blocks) {
				words = put_word(p, words, bpf_htonl(out->sack[2 * i]));
				words = put_word(p, words, bpf_htonl(out->sack[2 * i + 1]));
			}
	}
	if (out->len) /* fill the header with NOPs, because the payload stays where it is */
		for (int i = 0; i < TCP_WORDS_MAX - TCP_WORDS; i++)
			if (words < room)
				words = put_word(p, words, bpf_htonl(OPTION_WORD(KIND_NOP, KIND_NOP, KIND_NOP, KIND_NOP)));
	p->next[3] = bpf_htonl(words << 28 | (p->is_raised ? TTL_RAISED : 0) | (__u32)out->flags << 16 | out->window);
	return words;
}

/* store_tcp writes the new TCP header into the packet. */
static __always_inline long store_tcp(struct __sk_buff *skb, struct packet *p, __u32 at, __u32 words)
{
	if (words == 8)
		return bpf_skb_store_bytes(skb, at, p->next, 32, 0);
	asm volatile("" : "+r"(words));
	words &= 15;
	return words ? bpf_skb_store_bytes(skb, at, p->next, words * 4, 0) : -1;
}

/* new_ip starts an IP header, which store_ip completes. */
static __always_inline void new_ip(struct packet *p, int ip4)
{
	if (ip4) {
		p->ip4 = (struct iphdr){.version = 4, .ihl = 5, .protocol = IPPROTO_TCP, .frag_off = bpf_htons(IP_DF)};
		p->ip_len = sizeof(p->ip4);
	} else {
		p->ip6 = (struct ipv6hdr){.version = 6, .nexthdr = IPPROTO_TCP};
		p->ip_len = sizeof(p->ip6);
	}
}

/* segment_size returns the length of the TCP header and the payload on the wire, where an offload may segment the packet. */
static __always_inline __u32 segment_size(const struct __sk_buff *skb, const struct packet *p)
{
	__u32 piece = skb->gso_size;

	return p->tcp_len + (piece && piece < p->payload ? piece : p->payload);
}

static __always_inline __u32 ip_header_size(const struct address *a)
{
	return is_ip4(a) ? sizeof(struct iphdr) : sizeof(struct ipv6hdr);
}

/* change_family resizes the packet for the header of the other IP version, if client and server
 * use different ones. Routers may fragment a packet that its IPv6 sender would not make smaller (RFC 7915, 5.1). */
__noinline int change_family(struct __sk_buff *skb, struct packet *p, int ip4)
{
	if (!p || (p->ip_len == sizeof(p->ip4)) == !!ip4)
		return 0;
	new_ip(p, ip4);
	if (ip4 && sizeof(p->ip6) + segment_size(skb, p) <= IP6_MIN_MTU) {
		p->ip4.frag_off = 0;
		p->ip4.id = bpf_get_prandom_u32();
	}
	return bpf_skb_change_proto(skb, ip4 ? bpf_htons(ETH_P_IP) : bpf_htons(ETH_P_IPV6), 0);
}

/* length_field returns a length as it appears in an IP header. A BIG TCP packet has 0 there. */
static __always_inline __be16 length_field(__u32 len) { return len > 0xffff ? 0 : bpf_htons(len); }

/* store_ip writes the Ethernet and IP headers into the packet. */
static __always_inline long store_ip(struct __sk_buff *skb, struct packet *p, __u32 len)
{
	if (p->ip_len == sizeof(p->ip4)) {
		p->ip4.ttl = p->hops;
		p->ip4.saddr = p->tuple.src.word[3];
		p->ip4.daddr = p->tuple.dst.word[3];
		p->ip4.tot_len = length_field(len + sizeof(p->ip4));
		p->ip4.check = 0;
		p->ip4.check = sum_ip4(&p->ip4);
		return bpf_skb_store_bytes(skb, 0, &p->eth, sizeof(p->eth) + sizeof(p->ip4), 0);
	}
	p->ip6.hop_limit = p->hops;
	__builtin_memcpy(&p->ip6.saddr, &p->tuple.src, 32);
	p->ip6.payload_len = length_field(len);
	return bpf_skb_store_bytes(skb, 0, &p->eth, sizeof(p->eth) + sizeof(p->ip6), 0);
}

/* store_own writes the data plane's own payload and returns its checksum. */
__noinline int store_own(struct __sk_buff *skb, const struct packet *p, __u32 at)
{
	if (!p)
		return 0;
	const __u32 *word = (const void *)p->own;
	__u32 len = p->own_len - 1;
	__u64 sum = 0;

	asm volatile("" : "+r"(len));
	len = (len & (OWN_PAYLOAD - 1)) + 1; /* the compiler must not remove the mask, which the verifier needs */
	if (bpf_skb_store_bytes(skb, at, p->own, len, 0))
		return 0; /* the checksum will be wrong, so the receiver drops the packet */
	for (int i = 0; i < OWN_PAYLOAD / 4; i++)
		sum += word[i];
	return checksum_fold(sum);
}

/* strip_frame removes what the receiving card left on a single frame that should have len bytes: the Ethernet padding, and the
 * card's sum of all bytes (CHECKSUM_COMPLETE). That sum is wrong for the new headers, so a receiver on this host would log "hw
 * csum failure". No helper discards the sum, but any change of length does. After a failure the packet is still valid. */
static __always_inline void strip_frame(struct __sk_buff *skb, __u32 len)
{
	if (skb->gso_size)
		return;
	bool has_sum = bpf_csum_update(skb, 0) >= 0;

	if (has_sum)
		bpf_skb_change_tail(skb, len + 1, 0);
	if (skb->len > len)
		bpf_skb_change_tail(skb, len, 0);
}

/* write_packet replaces the headers of the packet. A segment without payload truncates the packet,
 * so segments with payload must be written first.
 *
 * The TCP checksum is changed by the difference between old and new headers. This also works if the
 * network device will complete the checksum (offload). If a packet arrives with a wrong checksum
 * and keeps its payload, the new checksum is wrong too. */
__noinline int write_packet(struct __sk_buff *skb, struct packet *p, const struct segment *out, const struct tuple *tuple)
{
	if (!p || !out || !tuple)
		return -1;
	__u32 at = sizeof(struct ethhdr) + p->ip_len, room = out->len ? p->tcp_len / 4 : TCP_WORDS_MAX;
	__u32 was = sum_pseudo(&p->tuple, p->tcp_len + p->payload), change;
	__u32 words = compose_tcp_header(p, out, tuple, room), own = out->len ? 0 : p->own_len, len = 4 * words + out->len + own;

	if (!out->len && (p->payload || own || p->tcp_len != 4 * words)) {
		if (bpf_skb_change_tail(skb, at + len, 0))
			return -1;
		change = checksum_fold((__u64)sum_tcp(p->next) + was + (own ? (__u32)store_own(skb, p, at + 4 * words) : 0));
	} else {
		change = checksum_difference(sum_tcp(p->next), sum_tcp(p->tcp));
	}
	strip_frame(skb, at + len);
	p->tuple = *tuple;
	p->tcp_len = 4 * words;
	p->payload = out->len + own;
	if (store_tcp(skb, p, at, words) || store_ip(skb, p, len) || bpf_l4_csum_replace(skb, at + TCP_CHECK, 0, change, 0) ||
	    bpf_l4_csum_replace(skb, at + TCP_CHECK, 0, checksum_difference(sum_pseudo(tuple, len), was), BPF_F_PSEUDO_HDR))
		return -1;
	__builtin_memcpy(p->tcp, p->next, sizeof(p->tcp));
	return bpf_skb_load_bytes(skb, at + TCP_CHECK, &p->tcp[4], 2);
}

#endif
