package protocol

import (
	"bytes"
	"math"
)

var crlf = []byte("\r\n")

// Rechunker lets a second server continue a chunked body that it cuts into other chunks than the first server did.
//
// Repeat puts the second server's data into the chunks that the client has received, so the result can be compared byte for byte.
// Bridge then fills the client's open chunk, and begins a chunk that ends where the second server's chunk ends. From there on, that
// server's own bytes continue the client's stream.
//
//	client  |5|abcde|4|fg   hi|3|   jkl|2|mn
//	server  |3|abc|9|defg   hi      jkl|2|mn
//	        Repeat          Bridge  unchanged
type Rechunker struct {
	client, server framer // neither advances within the trailers

	cursor   layoutCursor
	line     []byte // buffer for a size line
	lineDone int    // how many bytes of the client's current size line Repeat has produced
}

// NewRechunker returns a Rechunker for the beginning of a body.
func NewRechunker() *Rechunker {
	return &Rechunker{client: framer{state: inChunkSize}, server: framer{state: inChunkSize}}
}

// IsAligned reports whether the server's next bytes can go to the client unchanged.
func (r *Rechunker) IsAligned() bool {
	c, s := &r.client, &r.server
	return c.state == s.state && c.state != lost && c.remaining == s.remaining && c.line.isUnbegun() && s.line.isUnbegun()
}

// Missing returns how many bytes of data the client's open chunk still needs.
func (r *Rechunker) Missing() int { return r.client.Opaque() }

// Repeat appends the client's version of the server's next bytes to dst, until dst has limit bytes. It returns the bytes of the
// server that it has not used. fits is false if one body is shorter than the other, or malformed. Trailers are copied unchanged, so
// limit must not reach beyond the client's response.
func (r *Rechunker) Repeat(dst, server []byte, layout *ChunkLayout, limit int) (client, rest []byte, fits bool) {
	for len(dst) < limit {
		produced, unused := len(dst), len(server)
		switch r.client.state {
		case inChunkSize:
			dst = r.repeatSize(dst, layout, limit)
		case inChunkEnd:
			dst = r.write(dst, r.restOfLine(), limit)
		default:
			if dst, server, fits = r.copyData(dst, server, limit); !fits {
				return dst, server, false
			}
		}
		if len(dst) == produced && len(server) == unused {
			break
		}
	}
	return dst, server, true
}

// repeatSize appends the rest of the size line that the client has received.
func (r *Rechunker) repeatSize(dst []byte, layout *ChunkLayout, limit int) []byte {
	line, next := layout.appendLine(r.line[:0], r.cursor)
	before := len(dst)
	dst = r.write(dst, line[min(r.lineDone, len(line)):], limit)
	r.line = line
	r.lineDone += len(dst) - before
	if r.client.state != inChunkSize {
		r.cursor, r.lineDone = next, 0
	}
	return dst
}

// Bridge appends new bytes for the client to dst, until IsAligned is true or it needs more bytes from the server. The results are
// those of Repeat, which must not be called afterwards.
func (r *Rechunker) Bridge(dst, server []byte) (client, rest []byte, fits bool) {
	for !r.IsAligned() {
		switch awaitsSize := r.awaitsSize(); {
		case awaitsSize && !r.server.inFraming():
			dst = r.write(dst, new(sizeStyle).appendLine(nil, uint64(r.server.Opaque())), math.MaxInt)
		case !awaitsSize && r.client.inFraming(): // the digits so far become the size, which is at most what the first server meant
			dst = r.write(dst, r.restOfLine(), math.MaxInt)
		case len(server) == 0:
			return dst, server, true
		default:
			if dst, server, fits = r.copyData(dst, server, math.MaxInt); !fits {
				return dst, server, false
			}
		}
		if r.server.state == lost {
			return dst, server, false
		}
	}
	return dst, server, true
}

// awaitsSize reports whether the client's open line can still announce any size.
func (r *Rechunker) awaitsSize() bool {
	line := &r.client.line
	hasOnlyZeros := line.state == lineOpen && len(bytes.TrimLeft(line.text(), "0")) == 0
	return r.client.state == inChunkSize && (line.isUnbegun() || hasOnlyZeros)
}

// restOfLine returns what is missing of the line break that ends the client's open line.
func (r *Rechunker) restOfLine() []byte {
	if r.client.line.state == lineAfterCR {
		return crlf[1:]
	}
	return crlf
}

// write appends bytes of one line of framing to the client's stream.
func (r *Rechunker) write(dst, framing []byte, limit int) []byte {
	framing = framing[:min(len(framing), limit-len(dst))]
	if len(framing) > 0 {
		r.client.next(framing)
	}
	return append(dst, framing...)
}

// copyData skips a line of the server's framing, or copies data or trailers to the client's stream.
func (r *Rechunker) copyData(dst, server []byte, limit int) (client, rest []byte, fits bool) {
	n := min(len(server), limit-len(dst))
	switch {
	case len(server) == 0:
	case r.server.inFraming():
		n, _ = r.server.next(server)
		return dst, server[n:], true
	case r.client.state == inChunk && r.server.state == inChunk:
		n = min(n, r.client.Opaque(), r.server.Opaque())
		r.client.skip(n)
		r.server.skip(n)
	case r.client.state != inTrailers || r.server.state != inTrailers:
		return dst, server, false
	}
	return append(dst, server[:n]...), server[n:], true
}

// inFraming reports whether the next byte belongs to a chunk's size line, or to the line break after its data.
func (f *framer) inFraming() bool { return f.state == inChunkSize || f.state == inChunkEnd }
