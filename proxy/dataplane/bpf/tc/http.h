/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Counts duplicate writes: unsafe HTTP/1 requests, such as POST, that both servers of a stateless service execute. If the
 * servers share a database, each such write is stored twice, and the responses do not reveal it.
 *
 * The data plane inspects only the first bytes that a client sends after a response. Commands of other protocols can look
 * like a request line, so a request counts only if an HTTP response follows. */
#ifndef HTTP_H
#define HTTP_H

#include "ends.h"

#define WORD(a, b, c, d) ((a) | (b) << 8 | (c) << 16 | (d) << 24)
#define UPPER_CASE 0xdfdfdfdf

#define SHORTEST_REQUEST_LINE 16 /* "PUT / HTTP/1.1" and its line break */

union request_line {
	__u8 byte[SHORTEST_REQUEST_LINE];
	__u32 word[SHORTEST_REQUEST_LINE / 4];
};

/* has_safe_method reports whether the method only reads (RFC 9110, 9.2.1), according to IANA's registry of methods. */
static __always_inline bool has_safe_method(const union request_line *line)
{
	switch (line->word[0]) {
	case WORD('G', 'E', 'T', ' '):
	case WORD('H', 'E', 'A', 'D'):
	case WORD('O', 'P', 'T', 'I'):
	case WORD('T', 'R', 'A', 'C'):
	case WORD('Q', 'U', 'E', 'R'):
	case WORD('R', 'E', 'P', 'O'):
	case WORD('S', 'E', 'A', 'R'):
		return true;
	case WORD('P', 'R', 'O', 'P'):
		return line->word[1] == WORD('F', 'I', 'N', 'D');
	}
	return false;
}

/* is_request_line reports whether the bytes are a method, a space, and the beginning of a path or URL (RFC 9112, 3). */
static __always_inline bool is_request_line(const union request_line *line)
{
#pragma unroll
	for (int i = 0; i < SHORTEST_REQUEST_LINE - 1; i++) {
		bool is_letter = line->byte[i] >= 'A' && line->byte[i] <= 'Z';
		bool target_follows = line->byte[i + 1] == '/' || line->byte[i + 1] == 'h';

		if (!is_letter)
			return i > 0 && line->byte[i] == ' ' && target_follows;
	}
	return false;
}

static __always_inline bool begins_unsafe_request(struct __sk_buff *skb, const struct workspace *w)
{
	union request_line line;

	if (w->step.in.len < sizeof(line) || bpf_skb_load_bytes(skb, payload_offset(&w->packet), &line, sizeof(line)))
		return false;
	return !has_safe_method(&line) && is_request_line(&line);
}

static __always_inline bool begins_response(struct __sk_buff *skb, const struct workspace *w)
{
	__u32 word;

	if (w->step.in.len < sizeof(word) || bpf_skb_load_bytes(skb, payload_offset(&w->packet), &word, sizeof(word)))
		return false;
	return word == WORD('H', 'T', 'T', 'P');
}

/* count_duplicate_write runs after decide(). It notes a write that both servers receive and counts it when the response
 * arrives. */
__noinline int count_duplicate_write(struct __sk_buff *skb, const struct workspace *w, struct entry *e)
{
	if (!w || !e)
		return 0;
	const struct step *s = &w->step;
	const struct client *client = &e->conn.client;
	bool begins_request = s->found.forwarded && client->unanswered && s->in.seq == client->request;

	if (begins_request)
		e->has_duplicate_write = has_two_legs(&e->conn) && begins_unsafe_request(skb, w);
	if (!e->has_duplicate_write || !s->found.pass || !begins_response(skb, w))
		return 0;
	__u32 service = e->service;
	struct traffic *traffic = bpf_map_lookup_elem(&service_traffic, &service);

	e->has_duplicate_write = 0;
	if (traffic)
		traffic->duplicate_writes++;
	return 0;
}

#endif
