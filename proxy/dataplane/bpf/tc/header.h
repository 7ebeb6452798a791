/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* The PROXY header, which contains the client's address and precedes the client's data
 * (https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt).
 *
 * add_header() in core/emit.h decides which segments carry it. */
#ifndef HEADER_H
#define HEADER_H

#include "table.h"

#define V1_START "PROXY TCP4 "
#define V2_START "\r\n\r\n\0\r\nQUIT\n\x21" /* last byte: version 2, command PROXY */
enum { V2_TCP4 = 0x11, V2_TCP6 = 0x21 };

/* has_only_ip4 reports whether a header uses the IPv4 form. An upstream load balancer can supply addresses of mixed IP
 * versions. */
static __always_inline int has_only_ip4(const struct tuple *client) { return is_ip4(&client->src) && is_ip4(&client->dst); }

static __always_inline __u32 put_char(struct packet *p, __u32 at, __u8 c)
{
	asm volatile("" : "+r"(at)); /* the compiler must not remove the mask, which the verifier needs */
	p->own[at & (OWN_PAYLOAD - 1)] = c;
	return at + 1;
}

__noinline int put_number(struct packet *p, __u32 at, __u32 number)
{
	if (!p)
		return 0;
	for (__u32 unit = 10000; unit; unit /= 10)
		if (number >= unit || unit == 1)
			at = put_char(p, at, '0' + number / unit % 10);
	return at;
}

static __always_inline __u8 hex_digit(__u8 digit) { return digit < 10 ? '0' + digit : 'a' + digit - 10; }

/* put_address writes an address as text, followed by a space. */
__noinline int put_address(struct packet *p, __u32 at, const struct address *address, int ip4)
{
	if (!p || !address)
		return 0;
	const __u8 *byte = (const void *)address;

	if (ip4) {
#pragma unroll
		for (int i = 12; i < 16; i++) {
			at = put_number(p, at, byte[i]);
			at = put_char(p, at, i < 15 ? '.' : ' ');
		}
		return at;
	}
#pragma unroll /* otherwise the verifier of Linux 6.1 rejects this loop */
	for (int i = 0; i < 16; i++) {
		at = put_char(p, at, hex_digit(byte[i] >> 4));
		at = put_char(p, at, hex_digit(byte[i] & 15));
		if (i & 1)
			at = put_char(p, at, i < 15 ? ':' : ' ');
	}
	return at;
}

/* write_v1 writes the header as text, write_v2 in binary form. Both return its length. */
static __always_inline __u32 write_v1(struct packet *p, const struct tuple *client)
{
	__u32 at = sizeof(V1_START) - 1;
	int ip4 = has_only_ip4(client);

	__builtin_memcpy(p->own, V1_START, sizeof(V1_START) - 1);
	if (!ip4)
		p->own[9] = '6';
	at = put_address(p, at, &client->src, ip4);
	at = put_address(p, at, &client->dst, ip4);
	at = put_number(p, at, bpf_ntohs(client->sport));
	at = put_char(p, at, ' ');
	at = put_number(p, at, bpf_ntohs(client->dport));
	at = put_char(p, at, '\r');
	return put_char(p, at, '\n');
}

static __always_inline __u32 write_v2(struct packet *p, const struct tuple *client)
{
	int ip4 = has_only_ip4(client);
	__u32 size = ip4 ? 4 : 16, at = 16;

	__builtin_memcpy(p->own, V2_START, 13);
	p->own[13] = ip4 ? V2_TCP4 : V2_TCP6;
	p->own[15] = 2 * size + 4;
	if (ip4) {
		__builtin_memcpy(p->own + at, &client->src.word[3], 4);
		__builtin_memcpy(p->own + at + 4, &client->dst.word[3], 4);
		__builtin_memcpy(p->own + at + 8, &client->sport, 4);
		return at + 12;
	}
	__builtin_memcpy(p->own + at, client, 36);
	return at + 36;
}

/* write_header writes the header for the connection with the client's addresses and returns its length. */
__noinline int write_header(struct packet *p, const struct tuple *client, int version)
{
	if (!p || !client || !version)
		return 0;
	__builtin_memset(p->own, 0, sizeof(p->own));
	return version == 1 ? write_v1(p, client) : write_v2(p, client);
}

#endif
