package ftpproxy

import (
	"io"
	"net"
	"time"

	"sttcp/proxy/support/panics"
	"sttcp/proxy/termination/ftpproxy/wire"
)

// controlConn is the gateway's end of a control connection, on which it receives commands or replies. One goroutine at a time
// may use it.
type controlConn[Message any] struct {
	net.Conn
	reader  *wire.Reader
	parse   func(*wire.Reader) (Message, error)
	pending chan readResult[Message] // nil if no read is in progress, so that TLS may begin
}

// readResult is a message, or the error that ended the connection.
type readResult[Message any] struct {
	message Message
	err     error
}

func newControlConn[Message any](socket net.Conn, parse func(*wire.Reader) (Message, error)) *controlConn[Message] {
	return &controlConn[Message]{Conn: socket, reader: wire.NewReader(socket), parse: parse}
}

// next returns a channel that delivers the next message, for use in a select. The receiver must pass the value to take.
func (c *controlConn[Message]) next() <-chan readResult[Message] {
	if c.pending == nil {
		pending := make(chan readResult[Message], 1)
		c.pending = pending
		go func() {
			defer panics.Contain(func() { pending <- readResult[Message]{err: panics.ErrContained} })
			message, err := c.parse(c.reader)
			pending <- readResult[Message]{message, err}
		}()
	}
	return c.pending
}

func (c *controlConn[Message]) take(r readResult[Message]) (Message, error) {
	c.pending = nil
	return r.message, r.err
}

// hasMessageBy waits until a message is available or the deadline passes, and reports whether a message is available.
func (c *controlConn[Message]) hasMessageBy(deadline time.Time) bool {
	select {
	case r := <-c.next():
		c.pending <- r
	case <-time.After(time.Until(deadline)):
	}
	return len(c.pending) > 0
}

// receive waits for the next message.
func (c *controlConn[Message]) receive() (Message, error) {
	if c.pending != nil {
		return c.take(<-c.pending)
	}
	return c.parse(c.reader)
}

// end closes the connection and makes last the result of the next read. No read may be in progress.
func (c *controlConn[Message]) end(last readResult[Message]) {
	_ = c.Close()
	c.pending = make(chan readResult[Message], 1)
	c.pending <- last
}

// send sends a line. After an error it closes the connection, so that the next read fails.
func (c *controlConn[Message]) send(line string) {
	_ = c.SetWriteDeadline(time.Now().Add(stallTimeout)) // it fails only if the socket is closed
	if _, err := io.WriteString(c.Conn, line+"\r\n"); err != nil {
		_ = c.Close()
	}
}
