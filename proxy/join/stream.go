package join

import (
	"bytes"
	"slices"

	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
)

const (
	// maxQueued limits the bytes in each queue of a connection. Further segments are dropped. If they were out of order, the
	// session misses them; if they were held, the client retransmits them.
	maxQueued = 1 << 20
	// maxSegments limits the segments in a queue in the same way.
	maxSegments = 1024
	// minSkip is the shortest body that the data plane is told not to copy. maxSkip is the most that one such command covers.
	minSkip, maxSkip = 64 << 10, 1 << 29
)

// queue contains copies of segments, sorted by sequence number.
type queue struct {
	segments []conn.Segment
	size     int // bytes
}

// add copies a segment into the queue, unless it is a duplicate or the queue is full.
func (q *queue) add(s conn.Segment) {
	i, isKnown := slices.BinarySearchFunc(q.segments, s.Seq, func(other conn.Segment, seq uint32) int { return int(int32(other.Seq - seq)) })
	if isKnown && len(q.segments[i].Data) >= len(s.Data) && (q.segments[i].FIN || !s.FIN) {
		return
	}
	if q.size+len(s.Data) > maxQueued || len(q.segments) >= maxSegments {
		return
	}
	s.Data = bytes.Clone(s.Data)
	q.segments = slices.Insert(q.segments, i, s)
	q.size += len(s.Data)
}

func (q *queue) isEmpty() bool        { return len(q.segments) == 0 }
func (q *queue) first() *conn.Segment { return &q.segments[0] }

// firstRange returns the start and end of the first contiguous range of queued bytes. Both are 0 if the queue is empty.
func (q *queue) firstRange() (numbers [2]uint32) {
	for i, s := range q.segments {
		switch {
		case i == 0:
			numbers = [2]uint32{s.Seq, s.End()}
		case conn.Before(numbers[1], s.Seq):
			return numbers
		case conn.Before(numbers[1], s.End()):
			numbers[1] = s.End()
		}
	}
	return numbers
}

func (q *queue) pop() conn.Segment {
	s := q.segments[0]
	q.size -= len(s.Data)
	q.segments = q.segments[1:]
	if q.isEmpty() {
		q.segments = nil
	}
	return s
}

// stream reassembles one direction of a connection from its taps, so that the session gets each byte once and in order.
type stream struct {
	next   uint32 // number of the first byte that the session has not got
	ahead  queue  // segments after a gap
	skipTo uint32 // if isSkipping: the data plane was told to leave out the bytes before this number

	isSkipping bool
}

// readTap feeds a tap's payload to the session. If the data plane has skipped bytes, an empty segment marks where they end.
func (st *stream) readTap(s *session.Session, d session.Direction, t *conn.Tap) {
	if len(t.Data) > 0 {
		st.read(s, d, t.Segment)
	}
	if t.Skipped > 0 {
		st.read(s, d, conn.Segment{Seq: t.End() + t.Skipped})
	}
}

// read feeds a segment to the session, followed by the queued segments that are now in order. A segment that is out of order
// is queued.
func (st *stream) read(s *session.Session, d session.Direction, segment conn.Segment) {
	if !st.pass(s, d, segment) {
		st.ahead.add(segment)
		return
	}
	for !st.ahead.isEmpty() && st.pass(s, d, *st.ahead.first()) {
		st.ahead.pop()
	}
}

// pass feeds the new part of a segment to the session. It returns false if the session first needs earlier bytes.
func (st *stream) pass(s *session.Session, d session.Direction, segment conn.Segment) bool {
	if gap := int(int32(segment.Seq - st.next)); gap > 0 {
		if gap > s.Opaque(d) {
			return false
		}
		st.skip(s, d, segment.Seq)
	}
	if old := int(st.next - segment.Seq); old < len(segment.Data) {
		s.Read(d, segment.Data[old:])
		st.next = segment.End()
	}
	return true
}

func (st *stream) skip(s *session.Session, d session.Direction, to uint32) {
	s.Skip(d, int(to-st.next))
	st.next = to
}

// catchUp skips missing bytes that the receiver has already acknowledged. They will not be retransmitted, so no tap will
// bring them.
func (st *stream) catchUp(s *session.Session, d session.Direction, acked uint32) {
	for conn.Before(st.next, acked) {
		if st.ahead.isEmpty() || conn.Before(acked, st.ahead.first().Seq) {
			st.skip(s, d, acked)
			return
		}
		segment := st.ahead.pop()
		if conn.Before(st.next, segment.Seq) {
			st.skip(s, d, segment.Seq)
		}
		st.read(s, d, segment)
	}
}

// planSkip reports whether the data plane should be told to leave out the bytes before st.skipTo.
func (st *stream) planSkip(s *session.Session, d session.Direction) bool {
	st.isSkipping = st.isSkipping && conn.Before(st.next, st.skipTo)
	opaque := s.Opaque(d)
	if st.isSkipping || opaque < minSkip {
		return false
	}
	st.skipTo = st.next + uint32(min(opaque, maxSkip))
	st.isSkipping = true
	return true
}
