package compare

import (
	"math/bits"
	"slices"

	"sttcp/proxy/types/conn"
)

// MemoryBudget limits the memory for copied responses, across all connections. Bytes that do not fit are treated as if the daemon
// had never seen them.
type MemoryBudget struct {
	Free int

	// Most copies are proven and freed within milliseconds. Their buffers are reused, because allocating and collecting them would
	// cost more than all other work for an equal response.
	spare     map[int][][]byte // by capacity
	spareSize int              // bytes
}

// clone returns a copy of data and charges it to the budget.
func (b *MemoryBudget) clone(data []byte) []byte {
	b.Free -= costOf(data)
	room := roomFor(len(data))
	spare := b.spare[room]
	if len(spare) == 0 {
		return append(make([]byte, 0, room), data...)
	}
	last := len(spare) - 1
	buffer := spare[last]
	b.spare[room] = slices.Delete(spare, last, last+1)
	b.spareSize -= room
	return append(buffer[:0], data...)
}

// free releases a buffer returned by clone. The buffer must not be used afterwards.
func (b *MemoryBudget) free(data []byte) {
	b.Free += costOf(data)
	if b.spare == nil || b.spareSize+cap(data) > maxSpare {
		// Discard all spare buffers, so that sizes that are no longer in use do not fill the pool.
		b.spare = map[int][][]byte{}
		b.spareSize = 0
	}
	b.spare[cap(data)] = append(b.spare[cap(data)], data)
	b.spareSize += cap(data)
}

func costOf(data []byte) int { return roomFor(len(data)) + chunkCost }

// roomFor rounds a length up by at most an eighth, or 32 bytes, to keep the number of distinct capacities small.
func roomFor(length int) int {
	step := max(32, 1<<bits.Len(uint(length))/16)
	return (length + step - 1) &^ (step - 1)
}

const (
	// GateWindow is how many bytes a server may send ahead of the proof while the gate is closed.
	GateWindow = 512 << 10
	// MaskContext is how many proven bytes the data plane copies, because masked text may begin in them.
	MaskContext = 2 << 10
	// maxKept is the maximum number of bytes kept for one leg.
	maxKept = 2 * GateWindow
	// chunkCost is the overhead charged for a chunk in addition to its buffer. It also bounds the number of chunks.
	chunkCost = 64
	// keptSlots is the capacity up to which a list of chunks is never shrunk, so that ordinary responses allocate nothing.
	keptSlots = 64
	// maxSpare limits the bytes of all buffers kept for reuse.
	maxSpare = 1 << 20
)

// chunk is the payload of one segment, or a part of it.
type chunk struct {
	seq    uint32
	data   []byte
	urgent uint16 // relative to seq; 0: none
}

func (c *chunk) end() uint32 { return c.seq + uint32(len(c.data)) }

// streamCopy contains the parts of a server's stream that the daemon has seen, in order and without overlaps.
type streamCopy struct {
	chunks []chunk
	size   int
}

// add stores the new bytes of a segment. A retransmission does not replace earlier bytes, because the data plane compared the
// earlier bytes.
func (s *streamCopy) add(budget *MemoryBudget, c chunk) {
	for len(c.data) > 0 {
		i := s.find(c.seq)
		if i < len(s.chunks) && !conn.Before(c.seq, s.chunks[i].seq) {
			c = c.from(s.chunks[i].end())
			continue
		}
		part := c
		if i < len(s.chunks) && conn.Before(s.chunks[i].seq, c.end()) {
			part.data = c.data[:s.chunks[i].seq-c.seq]
		}
		cost := costOf(part.data)
		if cost > budget.Free || s.size+cost > maxKept {
			return
		}
		s.size += cost
		part.data = budget.clone(part.data)
		s.chunks = slices.Insert(s.chunks, i, part)
		c = c.from(part.end())
	}
}

// from returns the part of the chunk that starts at the sequence number seq.
func (c chunk) from(seq uint32) chunk {
	if !conn.Before(c.seq, seq) {
		return c
	}
	n := min(int(seq-c.seq), len(c.data))
	return chunk{seq: c.seq + uint32(n), data: c.data[n:], urgent: uint16(max(0, int(c.urgent)-n))}
}

// find returns the index of the first chunk that ends after seq.
func (s *streamCopy) find(seq uint32) int {
	i, _ := slices.BinarySearchFunc(s.chunks, seq, func(c chunk, seq uint32) int {
		if conn.Before(seq, c.end()) {
			return 1
		}
		return -1
	})
	return i
}

// next returns the stored bytes from the sequence number `from`, up to `to` or the end of their chunk. If there is a gap at
// `from`, it returns the gap's length instead. The bytes are valid until the next drop.
func (s *streamCopy) next(from, to uint32) (c chunk, unseen int) {
	i := s.find(from)
	switch {
	case i == len(s.chunks):
		return chunk{}, int(to - from)
	case conn.Before(from, s.chunks[i].seq):
		return chunk{}, int(conn.Earlier(s.chunks[i].seq, to) - from)
	}
	c = s.chunks[i].from(from)
	c.data = c.data[:conn.Earlier(c.end(), to)-from]
	return c, 0
}

// appendTo appends to b the bytes that start at `from`, up to `to` or the first gap.
func (s *streamCopy) appendTo(b []byte, from, to uint32) []byte {
	for conn.Before(from, to) {
		c, unseen := s.next(from, to)
		if unseen > 0 {
			break
		}
		b = append(b, c.data...)
		from = c.end()
	}
	return b
}

// dropBefore frees the chunks that end at or before seq.
func (s *streamCopy) dropBefore(budget *MemoryBudget, seq uint32) { s.drop(budget, s.find(seq)) }

func (s *streamCopy) dropAll(budget *MemoryBudget) { s.drop(budget, len(s.chunks)) }

func (s *streamCopy) drop(budget *MemoryBudget, n int) {
	for _, c := range s.chunks[:n] {
		s.size -= costOf(c.data)
		budget.free(c.data)
	}
	s.chunks = slices.Delete(s.chunks, 0, n)
	if cap(s.chunks) > max(keptSlots, 4*len(s.chunks)) { // the budget does not count the slots of dropped chunks
		s.chunks = append([]chunk(nil), s.chunks...)
	}
}

// shift renumbers all chunks after the data plane has shifted their stream.
func (s *streamCopy) shift(by uint32) {
	for i := range s.chunks {
		s.chunks[i].seq += by
	}
}
