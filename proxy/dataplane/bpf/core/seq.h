/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Arithmetic on sequence numbers and windows. Sequence numbers and TCP timestamps wrap around (RFC 9293, 3.4). */
#ifndef CORE_SEQ_H
#define CORE_SEQ_H

#include "limits.h"

INLINE bool seq_after(__u32 a, __u32 b) { return (__s32)(a - b) > 0; }
INLINE __u32 seq_max(__u32 a, __u32 b) { return seq_after(a, b) ? a : b; }
INLINE __u32 seq_min(__u32 a, __u32 b) { return seq_after(a, b) ? b : a; }

/* seq_within reports whether from < n <= to. */
INLINE bool seq_within(__u32 n, __u32 from, __u32 to) { return seq_after(n, from) && !seq_after(n, to); }

INLINE __s64 max64(__s64 a, __s64 b) { return a > b ? a : b; }
INLINE __s64 min64(__s64 a, __s64 b) { return a < b ? a : b; }

/* A seqmap translates the sequence numbers of one direction of a leg, like nf_conntrack_seqadj. The data plane can insert
 * bytes at one place of the stream, which it does for the PROXY header.
 *
 *   sender    ......... at .........
 *   receiver  ......... at+before [inserted] at+after .........  */
struct seqmap {
	__u32 at;     /* the place of the insertion, in the sender's numbers */
	__u32 before; /* offset of segments that end there or earlier */
	__u32 after;  /* offset of later segments */
};

INLINE bool seqmap_has_insertion(const struct seqmap *m) { return m->before != m->after; }

/* seqmap_seq translates a segment's sequence number for the receiver. seq and end are the segment's bounds at the sender. */
INLINE __u32 seqmap_seq(const struct seqmap *m, __u32 seq, __u32 end)
{
	return seq + (seq_after(end, m->at) ? m->after : m->before);
}

/* seqmap_ack returns the sender's number for an acknowledgement from the receiver. */
INLINE __u32 seqmap_ack(const struct seqmap *m, __u32 ack)
{
	if (!seqmap_has_insertion(m) || !seq_after(ack - m->before, m->at))
		return ack - m->before;
	return seq_max(ack - m->after, m->at);
}

/* seqmap_insert inserts len bytes at the sender's sequence number `at`. The map forgets an earlier insertion. */
INLINE void seqmap_insert(struct seqmap *m, __u32 at, __u32 len)
{
	m->at = at;
	m->before = m->after;
	m->after += len;
}

/* seqmap_forget_insertion forgets the insertion. The sender must have nothing left to retransmit before it. */
INLINE void seqmap_forget_insertion(struct seqmap *m) { m->before = m->after; }

/* seqmap_shift moves the whole stream. */
INLINE void seqmap_shift(struct seqmap *m, __u32 by)
{
	m->before += by;
	m->after += by;
}

/* window_field returns the header field for a window from ack to edge (RFC 7323, 2.3). */
INLINE __u16 window_field(__u32 ack, __u32 edge, __u8 scale)
{
	__u32 window = seq_after(edge, ack) ? (edge - ack) >> (scale & 15) : 0;

	return window > 65535 ? 65535 : window;
}

/* window_update returns the right edge of an endpoint's window after a segment with this ack and window. `acked` and `edge`
 * are the previous values. A segment that acknowledges nothing new can shrink the window only to 0, which Linux does when it
 * is out of memory. */
INLINE __u32 window_update(__u32 ack, __u32 window, __u32 acked, __u32 edge)
{
	bool is_old = seq_after(acked, ack);
	bool only_shrinks = acked == ack && window && !seq_after(ack + window, edge);

	return is_old || only_shrinks ? edge : ack + window;
}

#endif
