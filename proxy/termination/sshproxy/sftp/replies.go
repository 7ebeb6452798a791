// Package sftp makes the replies of two SFTP servers comparable, by ignoring fields that differ even if the files are equal,
// such as times. It also counts the writes that a server has stored. It follows draft-ietf-secsh-filexfer-02 (version 3 of
// the protocol) and OpenSSH's PROTOCOL.
package sftp

import (
	"encoding/binary"
	"errors"
	"hash/maphash"
	"io"
	"sync"

	"golang.org/x/crypto/cryptobyte"
)

// Packet types.
const (
	typeVersion       = 2
	typeOpen          = 3
	typeWrite         = 6
	typeStatus        = 101
	typeHandle        = 102
	typeName          = 104
	typeAttrs         = 105
	typeExtendedReply = 201
)

// Attribute flags, and bits of a file's mode.
const (
	hasSize        = 1
	hasOwner       = 2
	hasPermissions = 4
	hasTimes       = 8
	hasExtensions  = 1 << 31

	modeType    = 0o170000
	modeRegular = 0o100000
)

// Sizes in bytes.
const (
	lengthSize  = 4
	headerSize  = lengthSize + 1 + 4 // with the type and the request's ID
	statvfsSize = 11 * 8             // the body of OpenSSH's reply about free space
	// MaxReply is the largest reply. OpenSSH sends at most 256 KiB.
	MaxReply = 1 << 20
)

// ErrNotSFTP means that the output is not a sequence of replies, for example because the key has a forced command.
var ErrNotSFTP = errors.New("not an SFTP reply")

// seed is the key of all checksums. It never leaves the process.
var seed = maphash.MakeSeed()

// Reader splits a server's output into replies. It reads each reply together with the length field of the next one, because the
// SSH library may send the server a window update for each read.
type Reader struct {
	from   io.Reader
	head   [lengthSize]byte // the beginning of the next reply
	filled int              // bytes of head
	buffer *replyBuffer     // holds the last reply, if that was long
}

// NewReader returns the Reader of a server's output.
func NewReader(from io.Reader) *Reader { return &Reader{from: from} }

// replyBuffer has room for OpenSSH's longest reply and the next length field.
type replyBuffer [lengthSize + 256<<10 + lengthSize]byte

var replyBuffers = sync.Pool{New: func() any { return new(replyBuffer) }}

// Next returns the next reply with its length field, which is valid until the next call. With ErrNotSFTP it returns the bytes that it
// has read. After other errors it returns nothing, so that a client never receives a partial reply.
func (r *Reader) Next() ([]byte, error) {
	if r.buffer != nil { // an idle channel keeps no buffer
		replyBuffers.Put(r.buffer)
		r.buffer = nil
	}
	length, err := r.readLength()
	if errors.Is(err, ErrNotSFTP) {
		return r.head[:r.filled], err
	}
	if err != nil {
		return nil, err
	}
	size := lengthSize + length
	room := r.allocate(size + lengthSize)
	copy(room, r.head[:])
	n, err := io.ReadAtLeast(r.from, room[lengthSize:], length)
	if err != nil {
		return nil, err
	}
	r.filled = copy(r.head[:], room[size:lengthSize+n])
	return room[:size], nil
}

// readLength completes head, and returns the length in it.
func (r *Reader) readLength() (int, error) {
	isText := func() bool { return r.filled > 0 && r.head[0] != 0 } // it is forwarded immediately, however short
	for r.filled < lengthSize && !isText() {
		n, err := io.ReadAtLeast(r.from, r.head[r.filled:], 1)
		if err != nil {
			return 0, err
		}
		r.filled += n
	}
	length := binary.BigEndian.Uint32(r.head[:])
	if isText() || length < headerSize-lengthSize || length > MaxReply {
		return 0, ErrNotSFTP
	}
	return int(length), nil
}

// allocate returns size bytes. Long replies share buffers, because a download would otherwise keep the garbage collector busy.
func (r *Reader) allocate(size int) []byte {
	const long = 16 << 10
	if size < long || size > len(replyBuffer{}) {
		return make([]byte, size)
	}
	r.buffer = replyBuffers.Get().(*replyBuffer)
	return r.buffer[:size]
}

// Checksummer computes checksums of one server's replies. The zero value is ready for the first reply.
type Checksummer struct {
	version uint32
	handles uint64 // salts the checksums, so that equal names in different listings differ
}

// Checksum returns the checksum of a reply from a Reader. It ignores times, owners, permissions, the sizes of directories, free
// space and messages. File names are hashed into unordered, whose sum over a listing does not depend on their order. For a
// malformed reply or another protocol version, all bytes are included.
func (c *Checksummer) Checksum(reply []byte) (key []byte, unordered uint64) {
	kind, body := reply[lengthSize], cryptobyte.String(reply[headerSize:])
	switch kind {
	case typeVersion:
		c.version = idOf(reply)
	case typeHandle:
		c.handles++
	}
	var sum uint64
	if essence, names, ok := c.reduce(kind, body); ok {
		sum = maphash.Comparable(seed, [3]uint64{uint64(kind), uint64(idOf(reply)), essence})
		unordered = names
	} else {
		sum = maphash.Bytes(seed, reply)
	}
	return binary.BigEndian.AppendUint64(nil, sum), unordered
}

// reduce returns checksums of the fields in a reply's body that must be equal on both servers. If ok is false, the caller
// must compare the whole reply.
func (c *Checksummer) reduce(kind byte, body cryptobyte.String) (essence, names uint64, ok bool) {
	if c.version != 3 {
		return 0, 0, false
	}
	switch kind {
	case typeStatus:
		var code uint32
		ok = body.ReadUint32(&code)
		return uint64(code), 0, ok
	case typeAttrs:
		essence, ok = readAttributes(&body)
		return essence, 0, ok
	case typeName:
		return c.reduceNames(body)
	case typeExtendedReply:
		return 0, 0, len(body) == statvfsSize
	}
	return 0, 0, false
}

func (c *Checksummer) reduceNames(body cryptobyte.String) (count, names uint64, ok bool) {
	var n uint32
	if !body.ReadUint32(&n) {
		return 0, 0, false
	}
	for range n {
		var name, listing []byte
		if !readString(&body, &name) || !readString(&body, &listing) {
			return 0, 0, false
		}
		attributes, ok := readAttributes(&body)
		if !ok {
			return 0, 0, false
		}
		names += maphash.Comparable(seed, [3]uint64{c.handles, maphash.Bytes(seed, name), attributes})
	}
	return uint64(n), names, true
}

// readAttributes returns a checksum of a file's type, and of its size if it may be a regular file.
func readAttributes(s *cryptobyte.String) (sum uint64, ok bool) {
	var flags, extensions uint32
	var size uint64
	mode := uint32(modeRegular)
	ok = s.ReadUint32(&flags)
	has := func(flag uint32) bool { return ok && flags&flag != 0 }
	if has(hasSize) {
		ok = s.ReadUint64(&size)
	}
	if has(hasOwner) {
		ok = s.Skip(8)
	}
	if has(hasPermissions) {
		ok = s.ReadUint32(&mode)
	}
	if has(hasTimes) {
		ok = s.Skip(8)
	}
	if has(hasExtensions) {
		ok = s.ReadUint32(&extensions)
	}
	for ; ok && extensions > 0; extensions-- {
		var name, value []byte
		ok = readString(s, &name) && readString(s, &value)
	}
	fileType := mode & modeType
	if fileType != modeRegular && fileType != 0 {
		size = 0
	}
	return maphash.Comparable(seed, [2]uint64{uint64(fileType), size}), ok
}

func readString(s *cryptobyte.String, out *[]byte) bool {
	var length uint32
	return s.ReadUint32(&length) && s.ReadBytes(out, int(length))
}

// idOf returns the request's ID in a packet, or the version in the first packet.
func idOf(packet []byte) uint32 { return binary.BigEndian.Uint32(packet[lengthSize+1:]) }
