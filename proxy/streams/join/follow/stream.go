package follow

import (
	"bytes"
	"math"
	"slices"
	"unsafe"

	"sttcp/proxy/protocol/codec"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/conn"
)

const (
	// maxQueued limits the bytes in each queue of a connection. Further segments are dropped. If they were out of order, the
	// session misses them; if they were held, the client retransmits them.
	maxQueued = 1 << 20
	// maxSegments limits the segments in a queue in the same way.
	maxSegments = 1024
	// slotSize is the memory that a segment occupies in a queue in addition to its data.
	slotSize = int(unsafe.Sizeof(conn.Segment{}))
	// minSkip is the shortest body that the data plane is told not to copy. maxSkip is the most bytes that one such command covers.
	minSkip, maxSkip = 64 << 10, 1 << 29
)

// SegmentQueue contains copies of segments, sorted by sequence number.
type SegmentQueue struct {
	segments []conn.Segment
	payload  int // sum of the segments' lengths
	buffers  int // sum of the segments' capacities
	popped   int // unused slots that Pop has left at the start of the backing array
}

// Add copies a segment into the queue, unless it is a duplicate or the queue is full.
func (q *SegmentQueue) Add(s conn.Segment) {
	i, isKnown := slices.BinarySearchFunc(q.segments, s.Seq, func(other conn.Segment, seq uint32) int { return int(int32(other.Seq - seq)) })
	if isKnown && len(q.segments[i].Data) >= len(s.Data) && (q.segments[i].FIN || !s.FIN) {
		return
	}
	if q.payload+len(s.Data) > maxQueued || len(q.segments) >= maxSegments {
		return
	}
	if needsNewArray := len(q.segments) == cap(q.segments); needsNewArray {
		q.popped = 0
	}
	s.Data = bytes.Clone(s.Data)
	q.segments = slices.Insert(q.segments, i, s)
	q.count(s)
}

func (q *SegmentQueue) count(s conn.Segment) {
	q.payload += len(s.Data)
	q.buffers += cap(s.Data)
}

// Size returns the queue's memory use in bytes. If only the payload were counted, a client that sends single bytes could take
// fifty times its share of the budget.
func (q *SegmentQueue) Size() int { return q.buffers + (q.popped+cap(q.segments))*slotSize }

// IsEmpty reports whether the queue has no segment.
func (q *SegmentQueue) IsEmpty() bool { return len(q.segments) == 0 }

// First returns the earliest segment. The queue must not be empty.
func (q *SegmentQueue) First() *conn.Segment { return &q.segments[0] }

// FirstRange returns the start and end of the first contiguous range of queued bytes. Both are 0 if the queue is empty.
func (q *SegmentQueue) FirstRange() (numbers [2]uint32) {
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

// Pop removes and returns the earliest segment.
func (q *SegmentQueue) Pop() conn.Segment {
	s := q.segments[0]
	q.payload -= len(s.Data)
	q.buffers -= cap(s.Data)
	q.segments[0] = conn.Segment{} // otherwise the backing array would keep the data alive
	q.segments = q.segments[1:]
	q.popped++
	if q.IsEmpty() {
		*q = SegmentQueue{}
	}
	return s
}

// Transcode encodes or decodes the queue for a checkpoint.
func (q *SegmentQueue) Transcode(c *codec.Codec) {
	q.payload, q.buffers = 0, 0
	codec.List(c, &q.segments, func(s *conn.Segment) {
		codec.Number(c, &s.Seq, math.MaxUint32)
		c.Bytes(&s.Data)
		c.Bool(&s.FIN)
		q.count(*s)
	})
	c.Require(q.payload <= maxQueued && len(q.segments) <= maxSegments)
}

// StreamReassembler reassembles one direction of a connection from its taps, so that the session receives each byte once and in
// order.
type StreamReassembler struct {
	Next   uint32       // sequence number of the next byte that the session needs
	Ahead  SegmentQueue // segments after a gap
	skipTo uint32       // if isSkipping, the data plane omits the bytes before this sequence number

	isSkipping bool
}

// readTap feeds a tap's payload to the session. If the data plane skipped bytes, an empty segment marks where they end.
func (st *StreamReassembler) readTap(s *session.Session, d session.Direction, t *conn.Tap) {
	if len(t.Data) > 0 {
		st.read(s, d, t.Segment)
	}
	if t.Skipped > 0 {
		st.read(s, d, conn.Segment{Seq: t.End() + t.Skipped})
	}
}

// read feeds a segment to the session, followed by the queued segments that are now in order. A segment that is out of order
// is queued.
func (st *StreamReassembler) read(s *session.Session, d session.Direction, segment conn.Segment) {
	if !st.pass(s, d, segment) {
		st.Ahead.Add(segment)
		return
	}
	for !st.Ahead.IsEmpty() && st.pass(s, d, *st.Ahead.First()) {
		st.Ahead.Pop()
	}
}

// pass feeds the new part of a segment to the session. It returns false if the session first needs earlier bytes.
func (st *StreamReassembler) pass(s *session.Session, d session.Direction, segment conn.Segment) bool {
	if gap := int(int32(segment.Seq - st.Next)); gap > 0 {
		if gap > s.Opaque(d) {
			return false
		}
		st.skip(s, d, segment.Seq)
	}
	if old := int(st.Next - segment.Seq); old < len(segment.Data) {
		s.Read(d, segment.Data[old:])
		st.Next = segment.End()
	}
	return true
}

func (st *StreamReassembler) skip(s *session.Session, d session.Direction, to uint32) {
	s.Skip(d, int(to-st.Next))
	st.Next = to
}

// catchUp skips missing bytes that the receiver has already acknowledged. They will not be retransmitted, so no tap will ever
// deliver them.
func (st *StreamReassembler) catchUp(s *session.Session, d session.Direction, acked uint32) {
	for conn.Before(st.Next, acked) {
		if st.Ahead.IsEmpty() || conn.Before(acked, st.Ahead.First().Seq) {
			st.skip(s, d, acked)
			return
		}
		segment := st.Ahead.Pop()
		if conn.Before(st.Next, segment.Seq) {
			st.skip(s, d, segment.Seq)
		}
		st.read(s, d, segment)
	}
}

// planSkip reports whether the data plane should be told to omit the bytes before st.skipTo.
func (st *StreamReassembler) planSkip(s *session.Session, d session.Direction) bool {
	st.isSkipping = st.isSkipping && conn.Before(st.Next, st.skipTo)
	opaque := s.Opaque(d)
	if st.isSkipping || opaque < minSkip {
		return false
	}
	st.skipTo = st.Next + uint32(min(opaque, maxSkip))
	st.isSkipping = true
	return true
}
