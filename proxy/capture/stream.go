package capture

import (
	"bytes"
	"slices"

	"sttcp/proxy/conn"
)

// Limits of the out-of-order data that a stream buffers. Beyond them, the stream ends with a Gap.
const (
	maxHeldBytes  = 256 << 10
	maxHeldPieces = 256
)

// piece is what a segment adds to a stream.
type piece struct {
	seq  uint32
	data []byte
	end  Kind // Fin or Reset if the stream ends after data
}

// stream puts the pieces of one sender in order.
type stream struct {
	emit     func(Kind, []byte)
	next     uint32  // number of the first byte that has no record yet
	held     []piece // behind a hole
	hasEnded bool    // by Fin, Reset or Gap
}

// add handles a piece. It does not keep p.data.
func (s *stream) add(p piece) {
	switch {
	case s.hasEnded, len(p.data) == 0 && p.end == "":
	case conn.Before(s.next, p.seq):
		s.hold(p)
	default:
		s.append(p)
		s.appendHeld()
	}
}

func (s *stream) hold(p piece) {
	size := len(p.data)
	for _, held := range s.held {
		if held.seq == p.seq && len(held.data) >= len(p.data) && held.end == p.end {
			return // a bridge or a VLAN shows each packet twice
		}
		size += len(held.data)
	}
	if p.end == Reset || size > maxHeldBytes || len(s.held) == maxHeldPieces { // nobody retransmits after a reset
		s.end(Gap)
		return
	}
	p.data = bytes.Clone(p.data)
	s.held = append(s.held, p)
}

// append handles a piece that leaves no hole.
func (s *stream) append(p piece) {
	known := s.next - p.seq
	if known < uint32(len(p.data)) {
		s.emit(Data, bytes.Clone(p.data[known:]))
		s.next = p.seq + uint32(len(p.data))
	}
	if p.end == Reset || p.end == Fin && known <= uint32(len(p.data)) {
		s.end(p.end)
	}
}

func (s *stream) appendHeld() {
	for {
		i := slices.IndexFunc(s.held, func(p piece) bool { return !conn.Before(s.next, p.seq) })
		if i < 0 {
			return
		}
		p := s.held[i]
		s.held = slices.Delete(s.held, i, i+1)
		s.append(p)
	}
}

// acknowledge handles the receiver's acknowledgement. The sender never repeats acknowledged bytes, so those that the capture
// has not seen are missed for good.
func (s *stream) acknowledge(ack uint32) {
	if conn.Before(s.next, ack) {
		s.end(Gap)
	}
}

// end gives the stream its last record, unless it has one.
func (s *stream) end(kind Kind) {
	if !s.hasEnded {
		s.hasEnded = true
		s.held = nil
		s.emit(kind, nil)
	}
}
