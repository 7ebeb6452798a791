/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Finds the lengths of an HTTP/1 message: where its head ends, and how long its body is (RFC 9112, 6.3). The core uses the
 * HTTP lengths to avoid copying bodies to the daemon.
 *
 * A wrong length has one of two effects: either the daemon misses bytes and the connection can no longer move to another server,
 * or a server's FIN is forwarded immediately, as if there were no gateway. */
#ifndef HTTP_LENGTHS_H
#define HTTP_LENGTHS_H

#include "http.h"

#define LONGEST_HEAD 2048 /* how many bytes are searched for the end of the headers */
#define LENGTH_DIGITS 9   /* maximum digits of a Content-Length, which keeps it below FAR */

#define EACH_BYTE(b) (0x0101010101010101ull * (b))
#define TEXT(a, b, c, d, e, f, g, h) (WORD(a, b, c, d) | (__u64)WORD(e, f, g, h) << 32)

struct head {
	__u8 text[LONGEST_HEAD + 32]; /* the extra bytes allow reading a field that begins near the end */
	__u32 len, at;                /* bytes in text; where the search for the next line continues */
	__u32 end;                    /* end of the headers; 0 if not found */
	__u32 length;                 /* length of the body; 0 if unknown */
	__u32 closes;                 /* the connection ends after this message (RFC 9112, 9.3) */
	__u32 is_framed;              /* the head has Content-Length or Transfer-Encoding */
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct head);
} heads SEC(".maps");

static __always_inline __u64 text_at(const __u8 *text) { return *(const __u64 *)text; }

/* lower_at returns eight bytes with all letters in lower case. It changes no digit, colon, hyphen or space. */
static __always_inline __u64 lower_at(const __u8 *text) { return text_at(text) | EACH_BYTE(' '); }

/* line_length searches eight bytes for a line feed. It returns the length up to and including the first one, or 0. */
static __always_inline __u32 line_length(__u64 text)
{
	__u64 others = text ^ EACH_BYTE('\n');
	__u64 feeds = (others - EACH_BYTE(1)) & ~others & EACH_BYTE(0x80);

	return ((feeds & -feeds) >> 7) * 0x0102030405060708 >> 56;
}

/* read_length returns the number before the end of a line, or 0. */
static __always_inline __u32 read_length(const __u8 *digits)
{
	__u32 length = 0;

#pragma unroll
	for (int i = 0; i <= LENGTH_DIGITS; i++) {
		if (digits[i] < '0' || digits[i] > '9')
			return digits[i] == '\r' ? length : 0;
		length = length * 10 + digits[i] - '0';
	}
	return 0;
}

/* read_further reads eight more bytes of a head, or the beginning of its next line. */
__noinline int read_further(struct head *head)
{
	if (!head)
		return 0;
	__u32 rest = line_length(text_at(head->text + masked(head->at, LONGEST_HEAD)));

	head->at += rest ? rest : sizeof(__u64);
	if (!rest || head->at >= head->len)
		return 0;
	const __u8 *line = head->text + masked(head->at, LONGEST_HEAD);
	__u64 first = lower_at(line), second = lower_at(line + 8);
	bool is_length = first == TEXT('c', 'o', 'n', 't', 'e', 'n', 't', '-') && (__u32)second == WORD('l', 'e', 'n', 'g');

	head->is_framed |= is_length || first == TEXT('t', 'r', 'a', 'n', 's', 'f', 'e', 'r');
	if (line[0] == '\r' && head->at + 2 <= head->len)
		head->end = head->at + 2;
	else if (is_length && second == TEXT('l', 'e', 'n', 'g', 't', 'h', ':', ' '))
		head->length = read_length(line + 16);
	else if (first == TEXT('c', 'o', 'n', 'n', 'e', 'c', 't', 'i'))
		head->closes = second == TEXT('o', 'n', ':', ' ', 'c', 'l', 'o', 's');
	return 0;
}

static long next_of_head(__u32 i, struct head **head)
{
	struct head *h = *head;

	read_further(h);
	return h->end || h->at >= h->len;
}

static __always_inline bool is_status_line(__u64 text) { return text << 8 == TEXT(0, 'H', 'T', 'T', 'P', '/', '1', '.'); }

/* is_upload reports whether a request has one of the methods that usually have a long body. */
static __always_inline bool is_upload(__u32 text)
{
	return text == WORD('P', 'O', 'S', 'T') || text == WORD('P', 'U', 'T', ' ') || text == WORD('P', 'A', 'T', 'C');
}

/* read_http_lengths sets the step's HTTP lengths if its payload begins with a head. */
__noinline int read_http_lengths(struct __sk_buff *skb, struct workspace *w)
{
	__u32 zero = 0;
	struct head *head = bpf_map_lookup_elem(&heads, &zero);

	if (!head || !w || bpf_skb_load_bytes(skb, payload_offset(&w->packet), head->text, sizeof(__u64)))
		return 0;
	if (w->from == CLIENT ? !is_upload(text_at(head->text)) : !is_status_line(text_at(head->text)))
		return 0;
	head->len = w->step.in.len < LONGEST_HEAD ? w->step.in.len : LONGEST_HEAD;
	if (bpf_skb_load_bytes(skb, payload_offset(&w->packet), head->text, masked(head->len - 1, LONGEST_HEAD) + 1))
		return 0;
	head->at = head->end = head->length = head->is_framed = 0;
	head->closes = head->text[sizeof("HTTP/1.") - 1] == '0';
	bpf_loop(LONGEST_HEAD, next_of_head, &head, 0);

	/* The response to a HEAD request has a length, but no body. The next response may follow in the same segment. */
	bool response_follows = head->end < head->len && is_status_line(text_at(head->text + masked(head->end, LONGEST_HEAD)));
	struct http_lengths *http_lengths = &w->step.http_lengths;

	http_lengths->head = w->step.in.len;
	if (!head->end || response_follows)
		return 0;
	if (head->length)
		*http_lengths = (struct http_lengths){head->end, head->length, head->closes ? ENDS_AFTER_BODY : ENDS_UNANNOUNCED};
	else if (w->from != CLIENT && head->closes && !head->is_framed)
		*http_lengths = (struct http_lengths){head->end, LONG_DOWNLOAD, ENDS_BODY};
	return 0;
}

#endif
