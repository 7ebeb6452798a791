/* SPDX-License-Identifier: GPL-2.0-only OR BSD-2-Clause */
/* Tracks which bytes of a stream have been seen: all bytes before the first gap, and the ranges after at most GAPS gaps.
 *
 *    contiguous_end    between    between     ahead
 *   ===========|      |=======|  |=======|  |=======|   */
#ifndef CORE_STREAM_H
#define CORE_STREAM_H

#include "frontend.h"

INLINE struct range range_of(__u32 from, __u32 to) { return (struct range){from, seq_max(from, to)}; }
INLINE bool is_empty(struct range r) { return r.from == r.to; }
INLINE __u32 length_of(struct range r) { return r.to - r.from; }

/* overlap returns the part of a range that lies within another range. */
INLINE struct range overlap(struct range r, struct range within)
{
	return is_empty(r) ? r : range_of(seq_max(r.from, within.from), seq_min(r.to, within.to));
}

/* touches reports whether r is not empty and overlaps or adjoins the range [from, to). */
INLINE bool touches(struct range r, __u32 from, __u32 to)
{
	return !is_empty(r) && !seq_after(from, r.to) && !seq_after(r.from, to);
}

INLINE bool has_gap(const struct stream *stream) { return !is_empty(stream->ahead); }

/* stream_end returns the number after the highest byte that was seen. */
INLINE __u32 stream_end(const struct stream *stream) { return has_gap(stream) ? stream->ahead.to : stream->contiguous_end; }

/* range_at returns one of the GAPS ranges after the contiguous end, in no particular order. The range may be empty. */
INLINE struct range range_at(const struct stream *stream, __u32 i) { return i < GAPS - 1 ? stream->between[i] : stream->ahead; }

/* seen_range returns one of the GAPS + 1 parts of a range that a stream has. The part may be empty. */
INLINE struct range seen_range(const struct stream *stream, struct range within, __u32 i)
{
	return overlap(i < GAPS ? range_at(stream, i) : range_of(within.from, stream->contiguous_end), within);
}

/* first_range returns the range that follows the first gap. */
INLINE struct range first_range(const struct stream *stream)
{
	struct range first = stream->ahead;

	for (int i = 0; i < GAPS - 1; i++)
		if (!is_empty(stream->between[i]) && seq_after(first.from, stream->between[i].from))
			first = stream->between[i];
	return first;
}

/* run_end returns the end of the contiguous run of bytes that contains `from`. If the stream is missing that byte, the result is
 * not after `from`. */
INLINE __u32 run_end(const struct stream *stream, __u32 from)
{
	for (int i = 0; i < GAPS && has_gap(stream); i++)
		if (touches(range_at(stream, i), from, from))
			return range_at(stream, i).to;
	return stream->contiguous_end;
}

/* count_seen returns a count that grows by one with each byte that a stream has. */
INLINE __u32 count_seen(const struct stream *stream)
{
	__u32 count = stream->contiguous_end;

	for (int i = 0; i < GAPS; i++)
		count += length_of(range_at(stream, i));
	return count;
}

/* placement_of returns where the bytes [from, to) land in a stream (enum placement). */
FUNCTION placement_of(const struct stream *stream, __u32 from, __u32 to)
{
	if (!stream || !seq_after(to, stream->contiguous_end))
		return PLACED_BEFORE;
	if (!seq_after(from, stream->contiguous_end))
		return PLACED_IN_ORDER;
	for (int i = 0; i < GAPS; i++)
		if (is_empty(range_at(stream, i)) || touches(range_at(stream, i), from, to))
			return PLACED_AHEAD;
	return PLACED_NOWHERE;
}

/* ---- changes ---- */

/* restart_stream resets a stream so that it contains exactly the bytes before `at`. */
INLINE void restart_stream(struct stream *stream, __u32 at)
{
	__builtin_memset(stream, 0, sizeof(*stream));
	stream->contiguous_end = at;
}

/* absorb moves a stream's range into `merged`, if the two touch. */
INLINE void absorb(struct range *merged, struct range *r)
{
	if (!touches(*r, merged->from, merged->to))
		return;
	*merged = (struct range){seq_min(merged->from, r->from), seq_max(merged->to, r->to)};
	*r = (struct range){};
}

/* keep_highest swaps a range with stream.ahead if that range is the higher of the two. */
INLINE void keep_highest(struct stream *stream, struct range *r)
{
	struct range prev = stream->ahead;

	if (is_empty(*r) || seq_after(stream_end(stream), r->from))
		return;
	stream->ahead = *r;
	*r = prev;
}

/* extend_stream adds the bytes [from, to) to a stream. If that creates too many gaps (PLACED_NOWHERE), the stream forgets a range
 * other than the highest. The result is the number of forgotten bytes. */
FUNCTION extend_stream(struct stream *stream, __u32 from, __u32 to)
{
	struct range added = {from, to};

	if (!stream || !seq_after(to, stream->contiguous_end))
		return 0;
	for (int i = 0; i < GAPS - 1 && has_gap(stream); i++)
		absorb(&added, &stream->between[i]);
	absorb(&added, &stream->ahead);
	if (!seq_after(from, stream->contiguous_end)) {
		stream->contiguous_end = added.to;
		return 0;
	}
	keep_highest(stream, &added);
	for (int i = 0; i < GAPS - 1; i++)
		if (is_empty(stream->between[i])) {
			stream->between[i] = added;
			return 0;
		}
	return length_of(added);
}

/* truncate_stream forgets all bytes from `at` onward. */
FUNCTION truncate_stream(struct stream *stream, __u32 at)
{
	if (!stream)
		return 0;
	stream->contiguous_end = seq_min(stream->contiguous_end, at);
	struct range rest = {stream->contiguous_end, at};

	stream->ahead = overlap(stream->ahead, rest);
	for (int i = 0; i < GAPS - 1; i++) {
		stream->between[i] = overlap(stream->between[i], rest);
		keep_highest(stream, &stream->between[i]);
	}
	return 0;
}

INLINE struct range shifted(struct range r, __u32 by) { return (struct range){r.from + by, r.to + by}; }

/* shift_stream adds an offset to all numbers of a stream. */
INLINE void shift_stream(struct stream *stream, __u32 by)
{
	stream->contiguous_end += by;
	stream->ahead = shifted(stream->ahead, by);
	for (int i = 0; i < GAPS - 1; i++)
		stream->between[i] = shifted(stream->between[i], by);
}

#endif
