//go:build cgo

package model

import (
	"slices"
	"sttcp/proxy/types/conn"
	"sync"
)

// buffers recycles byte slices between runs.
var buffers = sync.Pool{New: func() any { return new([]byte) }}

// reuse sets *b to a recycled buffer, which returns to the pool when this run ends.
func (w *world) reuse(b *[]byte) {
	*b = (*buffers.Get().(*[]byte))[:0]
	w.reused = append(w.reused, b)
}

// block is a range of sequence numbers, without its right edge.
type block struct{ left, right uint32 }

// blocks are separate ranges, the latest one first, as in SACK.
type blocks []block

func (b *blocks) add(n block) {
	list := (*b)[:0]
	for _, o := range *b {
		if conn.Before(n.right, o.left) || conn.Before(o.right, n.left) {
			list = append(list, o)
			continue
		}
		if conn.Before(o.left, n.left) {
			n.left = o.left
		}
		n.right = conn.Later(n.right, o.right)
	}
	list = append(list, block{})
	copy(list[1:], list)
	list[0] = n
	*b = list
}

// cut removes everything before a number. It returns the end of the data that are contiguous from there.
func (b *blocks) cut(number uint32) uint32 {
	list := (*b)[:0]
	end := number
	for _, o := range *b {
		switch {
		case conn.Before(number, o.left):
			list = append(list, o)
		case conn.Before(number, o.right):
			end = o.right
		}
	}
	*b = list
	return end
}

// holds reports whether one block has a whole range.
func (b blocks) holds(n block) bool {
	return slices.ContainsFunc(b, func(o block) bool { return !conn.Before(n.left, o.left) && !conn.Before(o.right, n.right) })
}

// stream assembles a byte stream from segments in any order.
type stream struct {
	first  uint32 // number of its first byte
	next   uint32 // end of the contiguous data
	bytes  []byte // may have gaps after next
	beyond blocks
}

func (s *stream) start(first uint32) {
	*s = stream{first: first, next: first, bytes: s.bytes[:0], beyond: s.beyond[:0]}
}

// inOrder returns the contiguous data.
func (s *stream) inOrder() []byte { return s.bytes[:s.next-s.first] }

func (s *stream) add(seq uint32, data []byte) {
	if conn.Before(seq, s.next) {
		old := s.next - seq
		if uint32(len(data)) <= old {
			return
		}
		seq, data = s.next, data[old:]
	}
	if len(data) == 0 {
		return
	}
	from, end := int(seq-s.first), int(seq-s.first)+len(data)
	if end > len(s.bytes) {
		s.bytes = slices.Grow(s.bytes, end-len(s.bytes))[:end]
	}
	copy(s.bytes[from:], data)
	right := seq + uint32(len(data))
	if seq != s.next {
		s.beyond.add(block{seq, right})
		return
	}
	s.next = right
	if len(s.beyond) > 0 {
		s.next = s.beyond.cut(right)
	}
}
