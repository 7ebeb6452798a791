package sftp

import (
	"encoding/binary"

	"golang.org/x/crypto/cryptobyte"
)

const (
	// maxPending limits the unanswered writes that WriteCounter tracks. OpenSSH's client keeps 64 in flight.
	maxPending = 4096
	// maxOpen is the number of bytes of an OPEN request that WriteCounter reads: enough for the longest Linux path.
	maxOpen = headerSize + 4 + 4096 + 4
	// changesFile are the flags of OPEN that create or truncate a file.
	changesFile = 0x08 | 0x10
)

// WriteCounter counts the requests that create or write a file at one server. The zero value is ready for the first request.
type WriteCounter struct {
	Answered int // with success or an error
	Stored   int // with success

	pending map[uint32]struct{} // by ID
	head    []byte              // the beginning of the current request
	skip    int                 // bytes of the current request that follow its beginning
}

// Request reads the next bytes sent to the server. They may be split at any point.
func (w *WriteCounter) Request(data []byte) {
	for len(data) > 0 {
		if w.skip > 0 {
			n := min(w.skip, len(data))
			w.skip -= n
			data = data[n:]
			continue
		}
		n := min(w.headSize()-len(w.head), len(data))
		w.head = append(w.head, data[:n]...)
		data = data[n:]
		if len(w.head) == w.headSize() {
			w.record()
			w.skip = w.packetSize() - len(w.head)
			w.head = w.head[:0]
		}
	}
}

// Reply reads a reply from a Reader.
func (w *WriteCounter) Reply(reply []byte) {
	id := idOf(reply)
	if _, isWrite := w.pending[id]; !isWrite || reply[lengthSize] == typeVersion {
		return
	}
	delete(w.pending, id)
	w.Answered++
	var code uint32
	body := cryptobyte.String(reply[headerSize:])
	isOK := reply[lengthSize] == typeStatus && body.ReadUint32(&code) && code == 0
	if isOK || reply[lengthSize] == typeHandle {
		w.Stored++
	}
}

// headSize returns how much of the current request is needed, as far as that is known.
func (w *WriteCounter) headSize() int {
	if len(w.head) < headerSize || w.head[lengthSize] != typeOpen {
		return headerSize
	}
	return min(w.packetSize(), maxOpen)
}

func (w *WriteCounter) packetSize() int {
	return max(lengthSize+int(binary.BigEndian.Uint32(w.head)), headerSize)
}

// record tracks the current request if it changes a file.
func (w *WriteCounter) record() {
	if !isWrite(w.head) || len(w.pending) >= maxPending {
		return
	}
	if w.pending == nil {
		w.pending = map[uint32]struct{}{}
	}
	w.pending[idOf(w.head)] = struct{}{}
}

func isWrite(head []byte) bool {
	if head[lengthSize] != typeOpen {
		return head[lengthSize] == typeWrite
	}
	var path []byte
	var flags uint32
	body := cryptobyte.String(head[headerSize:])
	return readString(&body, &path) && body.ReadUint32(&flags) && flags&changesFile != 0
}
