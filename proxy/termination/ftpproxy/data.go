package ftpproxy

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/takeover/handshake"
)

const (
	// dataTimeout limits the wait for a client's data connection and its handshake.
	dataTimeout = time.Minute
	// stallTimeout ends a transfer in which the client makes no progress. It is just below the five-minute timeout of most FTP
	// servers, which would end the whole session.
	stallTimeout = 290 * time.Second
	// orphanTimeout replaces stallTimeout once the control connection has ended, because the client's next attempt may be waiting for
	// vsftpd's lock.
	orphanTimeout = 10 * time.Second

	// ticketTimeout limits readTickets if a server has confirmed an upload, but has not closed the data connection.
	ticketTimeout = 5 * time.Millisecond

	bufferSize = 256 << 10
)

var buffers = sync.Pool{New: func() any { return new([bufferSize]byte) }}

// dataConn is a data connection to a client or a server. It is closed with a RST unless finish is called, so that the peer
// cannot mistake a partial file for a complete one.
type dataConn struct {
	io.ReadWriter // the plaintext
	socket        *net.TCPConn
	tls           *tls.Conn // nil: not encrypted
	sawFIN        bool      // with tls: the peer ended its stream without close_notify
	isOrphan      atomic.Bool
	detach        func() bool
}

// newDataConn wraps socket in a connection that is reset when ctx ends.
func newDataConn(ctx context.Context, socket *net.TCPConn) *dataConn {
	_ = socket.SetLinger(0) // it fails only if the socket is closed
	d := &dataConn{ReadWriter: socket, socket: socket}
	d.detach = context.AfterFunc(ctx, d.interrupt)
	return d
}

// encrypt starts TLS on the first read or write. side is tls.Client or tls.Server.
func (d *dataConn) encrypt(side func(net.Conn, *tls.Config) *tls.Conn, config *tls.Config) {
	d.tls = side(tlsTransport{d.socket, &d.sawFIN}, config)
	d.ReadWriter = d.tls
}

// tlsTransport is the socket under crypto/tls.
type tlsTransport struct {
	net.Conn
	sawFIN *bool
}

func (t tlsTransport) Read(buffer []byte) (int, error) {
	n, err := t.Conn.Read(buffer)
	*t.sawFIN = errors.Is(err, io.EOF)
	return n, err
}

// SetWriteDeadline does nothing, because crypto/tls would give a slow reader only five seconds to make room for close_notify.
func (tlsTransport) SetWriteDeadline(time.Time) error { return nil }

// allowStall restarts the stallTimeout or the orphanTimeout.
func (d *dataConn) allowStall() {
	_ = d.socket.SetDeadline(time.Now().Add(stallTimeout)) // it fails only if the socket is closed
	if d.isOrphan.Load() {
		d.recordOrphaned()
	}
}

// recordOrphaned notes that the client's control connection has ended. Any goroutine may call it.
func (d *dataConn) recordOrphaned() {
	d.isOrphan.Store(true)
	_ = d.socket.SetDeadline(time.Now().Add(orphanTimeout))
}

// interrupt resets the connection. Any goroutine may call it.
func (d *dataConn) interrupt() { _ = d.socket.Close() }

// reset resets the connection, which may be nil, unless it is finished.
func (d *dataConn) reset() {
	if d != nil {
		d.detach()
		d.interrupt()
	}
}

// closeWrite shuts down the sending side gracefully.
func (d *dataConn) closeWrite(withCloseNotify bool) (err error) {
	if d.tls != nil {
		err = d.tls.Handshake() // with an empty file, no write has triggered the handshake
		if err == nil && withCloseNotify {
			err = d.tls.CloseWrite()
		}
	}
	if err == nil {
		_ = d.socket.CloseWrite() // the peer may have closed after close_notify
	}
	return err
}

// readTickets reads the session tickets that a server has sent during an upload, which has ended. A session that only uploads would
// otherwise keep its first ticket until that expires, and the server would then refuse an upload after it has truncated the file.
func (d *dataConn) readTickets() {
	if d.tls != nil {
		_ = d.socket.SetDeadline(time.Now().Add(ticketTimeout))
		_, _ = d.tls.Read(make([]byte, 1))
	}
}

// finish closes the connection gracefully. The kernel delivers any remaining data.
func (d *dataConn) finish() {
	_ = d.closeWrite(true) // the peer may have closed already
	_ = d.socket.SetLinger(-1)
	d.reset()
}

// hasUnacknowledged reports whether the connection is open and the peer has yet to acknowledge some bytes.
func (d *dataConn) hasUnacknowledged() bool {
	raw, err := d.socket.SyscallConn()
	if err != nil {
		return false
	}
	info := handshake.TCPInfo(raw)
	return info.State != unix.BPF_TCP_CLOSE && info.Unacked+info.Notsent_bytes > 0
}
