package join

import (
	"bytes"
	"slices"

	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
)

const (
	// maxQueued limits the bytes that a connection keeps in each queue. The session misses further ones after a gap, and
	// the client retransmits further held ones.
	maxQueued = 1 << 20
	// maxSegments limits the segments in a queue in the same way.
	maxSegments = 1024
	// minSkip is the length of a body from which the data plane is told to leave it out, and maxSkip the most in one command.
	minSkip, maxSkip = 64 << 10, 1 << 29
)

// queue contains copies of segments in the order of their numbers.
type queue struct {
	segments []conn.Segment
	size     int // bytes
}

// add copies a segment into the queue, unless it has an equal or longer one, or is full.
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

// firstRange returns the numbers of the first bytes that have no gap between them. Both are 0 if the queue is empty.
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

// stream passes the taps of one direction to a session, in order and each byte once.
type stream struct {
	next   uint32 // number of the first byte that the session has not got
	ahead  queue  // segments after a gap
	skipTo uint32 // if isSkipping: the data plane was told to leave out the bytes before this number

	isSkipping bool
}

// readTap passes a tap on. An empty segment stands for the end of the bytes that the data plane has left out.
func (st *stream) readTap(s *session.Session, d session.Direction, t *conn.Tap) {
	if len(t.Data) > 0 {
		st.read(s, d, t.Segment)
	}
	if t.Skipped > 0 {
		st.read(s, d, conn.Segment{Seq: t.End() + t.Skipped})
	}
}

// read passes a segment on, and the queued ones that can follow it.
func (st *stream) read(s *session.Session, d session.Direction, segment conn.Segment) {
	if !st.pass(s, d, segment) {
		st.ahead.add(segment)
		return
	}
	for !st.ahead.isEmpty() && st.pass(s, d, *st.ahead.first()) {
		st.ahead.pop()
	}
}

// pass passes the new part of a segment on. It returns false if the session needs bytes that lie before the segment.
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

// catchUp gives up waiting for bytes that the receiver has acknowledged, because no tap will bring them.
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
