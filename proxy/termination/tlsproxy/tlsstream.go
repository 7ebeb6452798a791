package tlsproxy

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"sync"
	"time"

	"sttcp/proxy/support/panics"
	"sttcp/proxy/termination"
)

// tlsStream is the stream of plaintext within a TLS connection.
type tlsStream struct {
	conn *tls.Conn
	wire *tlsTransport

	received, sent int64 // bytes of plaintext
	readErr        error // the error that followed the last plaintext
	// onEnd is called with how the peer closed its stream, before the relay forwards the close.
	onEnd func(how closeKind, received int64)
	// endAfter returns how to end the stream to the peer.
	endAfter func(sent int64) closeKind
}

// handshake begins TLS on a socket. side is tls.Server or tls.Client. client is nil if the peer is a server.
func handshake(
	ctx context.Context, s *socket, client termination.Client, side func(net.Conn, *tls.Config) *tls.Conn, config *tls.Config,
) (*tlsStream, error) {
	w := &tlsTransport{Conn: s.tcp, socket: s, client: client}
	return w.handshake(ctx, side, config)
}

// handshake starts TLS on the transport, which may already have buffered input.
func (t *tlsTransport) handshake(ctx context.Context, side func(net.Conn, *tls.Config) *tls.Conn, config *tls.Config) (*tlsStream, error) {
	t.waits = true
	conn := side(t, config)
	if _, err := shakeHands(ctx, conn); err != nil {
		return nil, err
	}
	t.waits = false
	t.client = nil
	return &tlsStream{conn: conn, wire: t}, nil
}

// onOwnStack runs f in another goroutine and returns its error. A key exchange needs a large stack, which the goroutine of an idle
// connection would otherwise keep.
func onOwnStack(f func() error) error {
	result := make(chan error)
	go func() {
		defer panics.Contain(func() { result <- panics.ErrContained })
		growStack()
		result <- f()
	}()
	return <-result
}

// growStack gives a new goroutine the stack that a handshake needs. Go would otherwise double the stack several times during the
// handshake, and adjust every frame on it each time.
//
//go:noinline
func growStack() {
	var frame [12 << 10]byte
	runtime.KeepAlive(&frame)
}

// read returns the plaintext of all records that have arrived, up to the size of a chunk.
func (s *tlsStream) read() (*chunk, error) {
	for s.readErr == nil {
		plain := newChunk()
		s.decrypt(plain)
		if len(plain.data) > 0 {
			s.received += int64(len(plain.data))
			return plain, nil
		}
		plain.free()
		if s.readErr == nil {
			s.wire.receive()
		}
	}
	if s.readErr == io.EOF {
		s.reportEnd()
	}
	return nil, s.readErr
}

// decrypt fills a chunk without waiting.
func (s *tlsStream) decrypt(plain *chunk) {
	for s.readErr == nil && len(plain.data) < chunkSize {
		n, err := s.conn.Read(plain.data[len(plain.data):chunkSize])
		plain.data = plain.data[:len(plain.data)+n]
		if err == errNoInput {
			return
		}
		s.readErr = err
	}
}

// reportEnd calls onEnd. crypto/tls returns io.EOF for both kinds of close, but after a close_notify it asks for no more input.
func (s *tlsStream) reportEnd() {
	how := byCloseNotify
	if s.wire.inputErr != nil {
		how = byFIN
	}
	s.onEnd(how, s.received)
}

// write sends all records of a chunk in one system call.
func (s *tlsStream) write(plain *chunk) error {
	s.wire.beginBatch()
	n, err := s.conn.Write(plain.data)
	plain.free()
	s.sent += int64(n)
	return errors.Join(err, s.wire.sendBatch())
}

func (s *tlsStream) closeWrite() error {
	if s.endAfter(s.sent) == byCloseNotify {
		s.wire.socket.isEnding.Store(true)
		if err := s.conn.CloseWrite(); err != nil {
			return err
		}
	}
	return s.wire.socket.closeWrite()
}

// dismiss sends the client close_notify and a FIN, regardless of what the servers have done. It also records a clean close by
// the client, so that the servers receive close_notify too.
func (s *tlsStream) dismiss() error {
	s.onEnd(byCloseNotify, 0)
	return errors.Join(s.conn.CloseWrite(), s.wire.socket.closeWrite())
}

func (s *tlsStream) transport() *socket { return s.wire.socket }

// errNoInput makes crypto/tls return from Read, so that the caller can wait without a chunk. A connection stays usable after a
// read that timed out.
var errNoInput = os.ErrDeadlineExceeded

// tlsTransport is the net.Conn under crypto/tls. It batches reads and writes, because crypto/tls would make a system call for each
// record.
type tlsTransport struct {
	net.Conn // for the addresses, and for Close
	socket   *socket
	waits    bool               // Read blocks for input, as a handshake requires
	client   termination.Client // set during a client's handshake, which needs a CPU permit for each input

	input    *chunk // nil once consumed
	unread   []byte // the unread part of input
	inputErr error  // the error that followed the last input
	records  recordSplitter

	mu    sync.Mutex // keeps the records in order: the reader sends alerts and key updates
	batch *chunk     // nil: Write sends at once
}

// receive waits for the next input.
func (t *tlsTransport) receive() {
	if t.input, t.inputErr = t.socket.read(); t.input != nil {
		t.unread = t.input.data
	}
}

func (t *tlsTransport) Read(p []byte) (int, error) {
	if t.waits && t.input == nil && t.inputErr == nil {
		t.releaseProcessor()
		t.receive()
	}
	if t.client != nil && t.inputErr == nil {
		t.inputErr = t.client.TakeProcessor()
	}
	switch {
	case t.inputErr != nil:
		return 0, t.inputErr
	case t.input == nil:
		return 0, errNoInput
	}
	n := copy(p, t.records.cut(t.unread[:min(len(p), len(t.unread))]))
	t.unread = t.unread[n:]
	if len(t.unread) == 0 {
		t.input.free()
		t.input = nil
		t.unread = nil
	}
	return n, nil
}

func (t *tlsTransport) releaseProcessor() {
	if t.client != nil {
		t.client.ReleaseProcessor()
	}
}

func (t *tlsTransport) Write(p []byte) (int, error) {
	t.releaseProcessor() // the write may block if the client is not reading
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.batch != nil {
		t.batch.data = append(t.batch.data, p...)
	} else if err := t.socket.send(p); err != nil {
		return 0, err
	}
	return len(p), nil
}

func (t *tlsTransport) beginBatch() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.batch = newChunk()
}

func (t *tlsTransport) sendBatch() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	batch := t.batch
	t.batch = nil
	return t.socket.write(batch)
}

// SetWriteDeadline does nothing. crypto/tls would give a slow reader only five seconds to make room for close_notify.
func (t *tlsTransport) SetWriteDeadline(time.Time) error { return nil }

// recordSplitter cuts a stream at the ends of TLS records and of their headers (RFC 8446, 5.1). crypto/tls never shrinks its
// input buffer. If it is given no more than one record at a time, the buffer stays as small as a record.
type recordSplitter struct {
	header [5]byte // type, version, length
	filled int     // bytes of header
	left   int     // bytes of the record's body that are still to come
}

// cut consumes and returns the beginning of data, up to the next end of a header or record.
func (r *recordSplitter) cut(data []byte) []byte {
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
