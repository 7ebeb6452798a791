package tlsproxy

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"sttcp/proxy/support/panics"
	"sttcp/proxy/termination"
)

// encrypted is the stream of plaintext within a TLS connection.
type encrypted struct {
	conn *tls.Conn
	wire *wire

	received, sent int64 // bytes of plaintext
	readErr        error // what has followed the last plaintext
	// onEnd learns how the peer has ended its stream, before the relay passes that on.
	onEnd func(how ending, received int64)
	// endAfter returns how to end the stream to the peer.
	endAfter func(sent int64) ending
}

// handshake begins TLS on a socket. side is tls.Server or tls.Client. client is nil if the peer is a server.
func handshake(
	ctx context.Context, s *socket, client termination.Client, side func(net.Conn, *tls.Config) *tls.Conn, config *tls.Config,
) (*encrypted, error) {
	w := &wire{Conn: s.tcp, socket: s, client: client}
	return w.handshake(ctx, side, config)
}

// handshake begins TLS on a wire, which may have input already.
func (w *wire) handshake(ctx context.Context, side func(net.Conn, *tls.Config) *tls.Conn, config *tls.Config) (*encrypted, error) {
	w.waits = true
	conn := side(w, config)
	if err := onOwnStack(func() error { return conn.HandshakeContext(ctx) }); err != nil {
		return nil, err
	}
	w.waits = false
	w.client = nil
	return &encrypted{conn: conn, wire: w}, nil
}

// onOwnStack runs f in another goroutine, and returns its error. A key exchange needs a large stack, which the goroutine of an
// idle connection would otherwise keep.
func onOwnStack(f func() error) error {
	result := make(chan error)
	go func() {
		defer panics.Contain(func() { result <- panics.ErrContained })
		result <- f()
	}()
	return <-result
}

// read returns the plaintext of all records that have arrived, as far as it fits into a chunk.
func (e *encrypted) read() (*chunk, error) {
	for e.readErr == nil {
		plain := newChunk()
		e.decrypt(plain)
		if len(plain.data) > 0 {
			e.received += int64(len(plain.data))
			return plain, nil
		}
		plain.free()
		if e.readErr == nil {
			e.wire.receive()
		}
	}
	if e.readErr == io.EOF {
		e.reportEnd()
	}
	return nil, e.readErr
}

// decrypt fills a chunk without waiting.
func (e *encrypted) decrypt(plain *chunk) {
	for e.readErr == nil && len(plain.data) < chunkSize {
		n, err := e.conn.Read(plain.data[len(plain.data):chunkSize])
		plain.data = plain.data[:len(plain.data)+n]
		if err == errNoInput {
			return
		}
		e.readErr = err
	}
}

// reportEnd calls onEnd. crypto/tls returns io.EOF for both endings, but after a close_notify it asks for no more input.
func (e *encrypted) reportEnd() {
	how := byCloseNotify
	if e.wire.inputErr != nil {
		how = byFIN
	}
	e.onEnd(how, e.received)
}

// write sends all records of a chunk by one system call.
func (e *encrypted) write(plain *chunk) error {
	e.wire.beginBatch()
	n, err := e.conn.Write(plain.data)
	plain.free()
	e.sent += int64(n)
	return errors.Join(err, e.wire.sendBatch())
}

func (e *encrypted) closeWrite() error {
	if e.endAfter(e.sent) == byCloseNotify {
		if err := e.conn.CloseWrite(); err != nil {
			return err
		}
	}
	return e.wire.socket.closeWrite()
}

// dismiss sends the client close_notify and a FIN, whatever the servers have done. It also records a clean end of the client,
// so that the servers get close_notify too.
func (e *encrypted) dismiss() error {
	e.onEnd(byCloseNotify, 0)
	return errors.Join(e.conn.CloseWrite(), e.wire.socket.closeWrite())
}

func (e *encrypted) transport() *socket { return e.wire.socket }

// errNoInput makes crypto/tls return from Read, so that the caller can wait without a chunk. A connection stays usable
// after a read that has timed out.
var errNoInput = os.ErrDeadlineExceeded

// wire is the net.Conn under crypto/tls. It batches reads and writes, because crypto/tls would make a system call for each
// record.
type wire struct {
	net.Conn // for the addresses, and for Close
	socket   *socket
	waits    bool               // Read waits for input, which a handshake needs
	client   termination.Client // during a client's handshake, which needs a processor for each input

	input    *chunk // nil: used up
	unread   []byte // of input
	inputErr error  // what has followed the last input
	records  recordCutter

	mu    sync.Mutex // keeps the records in order: the reader sends alerts and key updates
	batch *chunk     // nil: Write sends at once
}

// receive waits for the next input.
func (w *wire) receive() {
	if w.input, w.inputErr = w.socket.read(); w.input != nil {
		w.unread = w.input.data
	}
}

func (w *wire) Read(p []byte) (int, error) {
	if w.waits && w.input == nil && w.inputErr == nil {
		w.releaseProcessor()
		w.receive()
	}
	if w.client != nil && w.inputErr == nil {
		w.inputErr = w.client.TakeProcessor()
	}
	switch {
	case w.inputErr != nil:
		return 0, w.inputErr
	case w.input == nil:
		return 0, errNoInput
	}
	n := copy(p, w.records.cut(w.unread[:min(len(p), len(w.unread))]))
	w.unread = w.unread[n:]
	if len(w.unread) == 0 {
		w.input.free()
		w.input = nil
		w.unread = nil
	}
	return n, nil
}

func (w *wire) releaseProcessor() {
	if w.client != nil {
		w.client.ReleaseProcessor()
	}
}

func (w *wire) Write(p []byte) (int, error) {
	w.releaseProcessor() // the client may not read
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.batch != nil {
		w.batch.data = append(w.batch.data, p...)
	} else if err := w.socket.send(p); err != nil {
		return 0, err
	}
	return len(p), nil
}

func (w *wire) beginBatch() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.batch = newChunk()
}

func (w *wire) sendBatch() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	batch := w.batch
	w.batch = nil
	return w.socket.write(batch)
}

// SetWriteDeadline does nothing. crypto/tls would give a slow reader only five seconds to make room for close_notify.
func (w *wire) SetWriteDeadline(time.Time) error { return nil }

// recordCutter cuts a stream at the ends of TLS records and of their headers (RFC 8446, 5.1). crypto/tls never shrinks
// its buffer for input. If it gets no more than one record at a time, the buffer stays as small as a record.
type recordCutter struct {
	header [5]byte // type, version, length
	filled int     // bytes of header
	left   int     // bytes of the record's body that are still to come
}

// cut consumes and returns the beginning of data, up to the next end.
func (r *recordCutter) cut(data []byte) []byte {
	if r.left > 0 {
		n := min(r.left, len(data))
		r.left -= n
		return data[:n]
	}
	n := copy(r.header[r.filled:], data)
	r.filled += n
	if r.filled == len(r.header) {
		r.filled = 0
		r.left = int(binary.BigEndian.Uint16(r.header[3:]))
	}
	return data[:n]
}
