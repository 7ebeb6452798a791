// Package rsync determines which files a receiving rsync requests.
//
// The receiver compares the client's list of files with its own files, and requests those that differ. The client sees only the
// primary's requests. The backup therefore never receives a file that only it requested, yet still exits with status 0.
//
// The protocol has no specification. This package follows compat.c, io.c and generator.c of rsync 3, for protocol versions 29
// and later.
package rsync

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"math/bits"
)

// maxFiles limits the memory used for an upload, which is one byte for each file.
const maxFiles = 1 << 22

// Versions of the protocol.
const (
	oldestVersion  = 29
	compactVersion = 30 // it negotiates features, and has short indexes
)

// The flags of an item, which is the receiver's message about a file.
const (
	otherChecksum = 1 << 1
	otherSize     = 1 << 2
	hasAttributes = 1 << 8
	hasBasisType  = 1 << 11
	hasName       = 1 << 12
	isNew         = 1 << 13
	wantsTransfer = 1 << 15
)

// Indexes that name no file.
const (
	endOfPhase = -1
	statistics = -3 // the numbers of deleted files of five kinds follow
)

const dataTag = 7 // frames with other tags carry messages for the user

var errUnknown = errors.New("unrecognized variant of the rsync protocol")

// requestReason is why a receiver requested a file.
type requestReason uint8

const (
	notRequested requestReason = iota
	mayDiffer                  // the file has a different timestamp, but may have the same content
	differs                    // the file is missing, or has a different size or checksum
	repeated                   // the first transfer failed verification
)

// FileRequests records, for each file in the client's list, whether and why a receiver requested it.
type FileRequests []requestReason

// LacksFile reports whether the backup, whose requests are r, needs a file that the primary did not request. The client sees
// only the primary's requests, so it did not send that file.
func (r FileRequests) LacksFile(primary FileRequests) bool {
	for file, own := range r {
		served := notRequested
		if file < len(primary) {
			served = primary[file]
		}
		if own == differs && served == notRequested || own == repeated && served != repeated {
			return true
		}
	}
	return false
}

// Read reads the output of `rsync --server`, and reports whether it understood all of it. It calls clientVersion, which returns
// the first byte of the client's input, when the server has replied to that input.
func Read(output io.Reader, clientVersion func() byte) (FileRequests, bool) {
	raw := bufio.NewReader(output)
	d := decoder{from: raw, lastFile: -1}
	serverVersion := d.number(4)
	if _, err := raw.Peek(1); err != nil {
		return nil, false
	}
	d.version = min(serverVersion, int(clientVersion()))
	if d.version < oldestVersion {
		return nil, false
	}
	if d.version >= compactVersion {
		d.skipVarint() // the features
		for d.err == nil && !isAtSeed(raw) {
			d.skipString() // the names of algorithms
		}
	}
	d.skip(4) // the seed of the checksums
	data := bufio.NewReader(&frameReader{from: raw})
	d.from = data
	for d.err == nil {
		if _, err := data.Peek(1); err != nil {
			return d.requests, true
		}
		d.readItem()
	}
	return nil, false
}

// isAtSeed reports whether the seed and the first frame's header follow. Unlike a name, the header has a zero byte.
func isAtSeed(raw *bufio.Reader) bool {
	next, err := raw.Peek(7)
	return err != nil || next[6] == 0
}

// frameReader reads the data in a sequence of frames. Each header consists of a three-byte length and a tag.
type frameReader struct {
	from io.Reader
	left int // bytes left in the current frame
}

func (f *frameReader) Read(p []byte) (int, error) {
	for f.left == 0 {
		d := decoder{from: f.from}
		if length := d.number(3); d.number(1) == dataTag {
			f.left = length
		} else {
			d.skip(length)
		}
		if d.err != nil {
			return 0, d.err
		}
	}
	n, err := f.from.Read(p[:min(len(p), f.left)])
	f.left -= n
	return n, err
}

// decoder reads rsync's types. After an error, all numbers are 0.
type decoder struct {
	from     io.Reader
	err      error
	version  int
	lastFile int
	requests FileRequests
}

func (d *decoder) readItem() {
	file := d.index()
	switch {
	case file == endOfPhase:
		return
	case file == statistics:
		for range 5 {
			d.skipVarint()
		}
		return
	case file < 0 || file >= maxFiles:
		d.err = errUnknown
		return
	}
	flags := d.number(2)
	if flags&hasBasisType != 0 {
		d.skip(1)
	}
	if flags&hasName != 0 {
		d.skipString()
	}
	for hasMore := flags&hasAttributes != 0; hasMore; {
		hasMore = d.skipVarint()
	}
	if flags&wantsTransfer != 0 {
		d.skipChecksums()
		d.recordRequest(file, flags)
	}
}

func (d *decoder) recordRequest(file, flags int) {
	if missing := file + 1 - len(d.requests); missing > 0 {
		d.requests = append(d.requests, make(FileRequests, missing)...)
	}
	switch {
	case d.requests[file] != notRequested:
		d.requests[file] = repeated
	case flags&(isNew|otherSize|otherChecksum) != 0:
		d.requests[file] = differs
	default:
		d.requests[file] = mayDiffer
	}
}

// skipChecksums skips the description of the blocks in the receiver's copy of a file.
func (d *decoder) skipChecksums() {
	const weakLength, maxStrongLength = 4, 64
	blocks := d.number(4)
	d.skip(4) // the length of a block
	strongLength := d.number(4)
	d.skip(4) // the length of the last block
	if strongLength > maxStrongLength {
		d.err = errUnknown
	}
	d.skip(blocks * (weakLength + strongLength))
}

// index reads a file's index; see read_ndx in io.c.
func (d *decoder) index() int {
	const isLong, isNegative, isAbsolute = 0xfe, 0xff, 0x80
	if d.version < compactVersion {
		return int(int32(d.number(4)))
	}
	switch first := d.number(1); first {
	case 0:
		return endOfPhase
	case isNegative: // a receiver sends no other negative index
		if d.number(1) == isLong {
			d.skip(2)
		}
		return statistics
	case isLong:
		if high := d.number(1); high&isAbsolute != 0 {
			d.lastFile = (high&^isAbsolute)<<24 | d.number(3)
		} else {
			d.lastFile += high<<8 | d.number(1)
		}
	default:
		d.lastFile += first
	}
	return d.lastFile
}

// number reads a little-endian number of up to four bytes.
func (d *decoder) number(size int) int {
	var b [4]byte
	if d.err == nil {
		_, d.err = io.ReadFull(d.from, b[:size])
	}
	return int(binary.LittleEndian.Uint32(b[:]))
}

// skipVarint skips a number whose first byte has a leading 1 bit for each further byte.
func (d *decoder) skipVarint() (isNonzero bool) {
	first := uint8(d.number(1))
	d.skip(bits.LeadingZeros8(^first))
	return first != 0
}

func (d *decoder) skipString() {
	const isLong = 0x80
	length := d.number(1)
	if length&isLong != 0 {
		length = (length&^isLong)<<8 | d.number(1)
	}
	d.skip(length)
}

func (d *decoder) skip(n int) {
	if d.err == nil {
		_, d.err = io.CopyN(io.Discard, d.from, int64(n))
	}
}
