/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Tracks which bytes of a stream have been seen: all bytes before a cursor, and at most one range after a gap.
 *
 *              cursor      ahead
 *   =============|       |=======|   */
#ifndef CORE_STREAM_H
#define CORE_STREAM_H

#include "frontend.h"

INLINE struct range range_of(__u32 from, __u32 to) { return (struct range){from, seq_max(from, to)}; }
INLINE bool is_empty(struct range r) { return r.from == r.to; }
INLINE bool has_gap(const struct stream *stream) { return !is_empty(stream->ahead); }

/* stream_end returns the number after the highest byte that was seen. */
INLINE __u32 stream_end(const struct stream *stream) { return has_gap(stream) ? stream->ahead.to : stream->cursor; }

/* run_end returns how far a stream has its bytes from a number on without a gap. If it lacks that byte, the result is not after
 * the number. */
INLINE __u32 run_end(const struct stream *stream, __u32 from)
{
	return seq_after(stream->ahead.from, from) ? stream->cursor : stream_end(stream);
}

/* restart_stream makes a stream have all bytes before a number, and no others. */
INLINE void restart_stream(struct stream *stream, __u32 at) { stream->cursor = stream->ahead.from = stream->ahead.to = at; }

/* placement_of returns how some bytes fit into a stream. */
INLINE enum placement placement_of(const struct stream *stream, __u32 from, __u32 to)
{
	bool is_apart = seq_after(from, stream->ahead.to) || seq_after(stream->ahead.from, to);

	if (!seq_after(to, stream->cursor))
		return PLACED_BEFORE;
	if (!seq_after(from, stream->cursor))
		return PLACED_IN_ORDER;
	return has_gap(stream) && is_apart ? PLACED_NOWHERE : PLACED_AHEAD;
}

/* name_unseen sets the two parts of some bytes that a stream lacks: those within its gap, and those after its end. */
INLINE void name_unseen(const struct stream *stream, __u32 from, __u32 to, struct range *part)
{
	from = seq_max(from, stream->cursor);
	part[0] = range_of(from, has_gap(stream) ? seq_min(to, stream->ahead.from) : from);
	part[1] = range_of(seq_max(from, stream_end(stream)), to);
}

/* extend_stream adds some bytes to a stream, if they fit. */
INLINE void extend_stream(struct stream *stream, __u32 from, __u32 to)
{
	enum placement placement = placement_of(stream, from, to);

	if (placement == PLACED_AHEAD && has_gap(stream))
		stream->ahead = range_of(seq_min(stream->ahead.from, from), seq_max(stream->ahead.to, to));
	else if (placement == PLACED_AHEAD)
		stream->ahead = range_of(from, to);
	else if (placement == PLACED_IN_ORDER && has_gap(stream) && seq_after(stream->ahead.from, to))
		stream->cursor = to;
	else if (placement == PLACED_IN_ORDER)
		restart_stream(stream, seq_max(stream_end(stream), to));
}

#endif
