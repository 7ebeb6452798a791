package protocol

import (
	"bytes"
	"encoding/binary"
	"math/bits"
	"unsafe"

	"sttcp/proxy/protocol/codec"
)

// layoutBlock is the size in bytes from which a block of a ChunkLayout is full. A single growing buffer would be copied, and the
// daemon would fall behind all its connections meanwhile.
const layoutBlock = 60 << 10

// ChunkLayout records where a server has cut a chunked body (RFC 9112, 7.1), so that a Rechunker can produce the same bytes again
// from the body's data. A chunk usually takes two or three bytes. The zero value is ready for the beginning of a body.
//
// Each complete size line is an entry that begins with a varint. If that is even, it is twice the chunk's size, and the line has the
// current style. If it is odd, it is twice the line's length plus one; the line itself follows, and sets the style.
type ChunkLayout struct {
	full     [][]byte  // blocks of entries
	fullSize int       // sum of their capacities
	entries  []byte    // the last block
	style    sizeStyle // after the last entry
	open     []byte    // the beginning of an incomplete size line
}

// sizeStyle is how a server writes the line before a chunk. The zero value is the usual style, such as "1f4\r\n".
type sizeStyle struct {
	width     int // digits, including leading zeros
	isUpper   bool
	extension []byte
}

// styleOf returns the style of a complete size line.
func styleOf(line []byte) sizeStyle {
	line = bytes.TrimSuffix(line, crlf)
	_, digits := number(line, 16)
	style := sizeStyle{isUpper: bytes.ContainsAny(line[:digits], "ABCDEF"), extension: bytes.Clone(line[digits:])}
	if digits > 1 && line[0] == '0' {
		style.width = digits
	}
	return style
}

// appendLine appends the line that announces a chunk of this size.
func (s *sizeStyle) appendLine(dst []byte, size uint64) []byte {
	digits := "0123456789abcdef"
	if s.isUpper {
		digits = "0123456789ABCDEF"
	}
	for i := max((bits.Len64(size)+3)/4, s.width, 1) - 1; i >= 0; i-- {
		dst = append(dst, digits[size>>(4*i)&0xf])
	}
	return append(append(dst, s.extension...), '\r', '\n')
}

// ReadChunks is like Read while InChunks is true, and records the chunks in layout. It stops before the trailers.
func (r *ResponseParser) ReadChunks(data []byte, layout *ChunkLayout) (n int) {
	for n < len(data) && r.InChunks() {
		if r.state == inChunkEnd && r.line.isUnbegun() && bytes.HasPrefix(data[n:], crlf) { // this shortcut pays for the layout
			r.state = inChunkSize
			n += len(crlf)
			continue
		}
		isSizeLine := r.state == inChunkSize
		consumed, _ := r.next(data[n:])
		switch piece := data[n : n+consumed]; {
		case !isSizeLine:
		case r.state == inChunkSize:
			layout.open = append(layout.open, piece...)
		default:
			layout.endLine(piece, uint64(r.remaining))
		}
		n += consumed
	}
	return n
}

// endLine records a size line. rest is the part that is not in l.open yet.
func (l *ChunkLayout) endLine(rest []byte, size uint64) {
	line := rest
	if len(l.open) > 0 {
		line = append(l.open, rest...)
		l.open = nil
	}
	if len(l.entries) >= layoutBlock {
		l.full, l.fullSize = append(l.full, l.entries), l.fullSize+cap(l.entries)
		l.entries = make([]byte, 0, layoutBlock+lineBeginning)
	}
	var buffer [lineBeginning]byte
	if bytes.Equal(line, l.style.appendLine(buffer[:0], size)) {
		l.entries = binary.AppendUvarint(l.entries, 2*size)
		return
	}
	l.entries = append(binary.AppendUvarint(l.entries, 2*uint64(len(line))+1), line...)
	l.style = styleOf(line)
}

// layoutCursor is a position between two entries of a ChunkLayout. The zero value is the beginning.
type layoutCursor struct {
	block, offset int
	style         sizeStyle
}

// appendLine appends the size line at a position, and returns the position after it. The last line may be incomplete or empty.
func (l *ChunkLayout) appendLine(dst []byte, at layoutCursor) (line []byte, next layoutCursor) {
	if at.block < len(l.full) && at.offset == len(l.full[at.block]) {
		at.block, at.offset = at.block+1, 0
	}
	rest := l.entries
	if at.block < len(l.full) {
		rest = l.full[at.block]
	}
	entry, n := binary.Uvarint(rest[at.offset:])
	if n <= 0 {
		return append(dst, l.open...), at
	}
	at.offset += n
	if entry%2 == 0 {
		return at.style.appendLine(dst, entry/2), at
	}
	line = rest[at.offset:]
	line = line[:min(uint64(len(line)), entry/2)]
	at.offset, at.style = at.offset+len(line), styleOf(line)
	return append(dst, line...), at
}

// Size returns the layout's memory use in bytes. It is 0 for nil.
func (l *ChunkLayout) Size() int {
	if l == nil {
		return 0
	}
	return int(unsafe.Sizeof(*l)) + l.fullSize + cap(l.entries) + cap(l.open) + cap(l.style.extension)
}

// Transcode encodes or decodes the layout.
func (l *ChunkLayout) Transcode(c *codec.Codec) {
	l.fullSize = 0
	codec.List(c, &l.full, func(block *[]byte) {
		c.Bytes(block)
		l.fullSize += cap(*block)
	})
	c.Bytes(&l.entries, &l.open, &l.style.extension)
	c.Bool(&l.style.isUpper)
	codec.Number(c, &l.style.width, lineBeginning)
}
