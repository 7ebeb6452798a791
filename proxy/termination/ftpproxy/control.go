package ftpproxy

import (
	"io"
	"net"
	"time"

	"sttcp/proxy/support/panics"
	"sttcp/proxy/termination/ftpproxy/wire"
)

// control is the gateway's end of a control connection, on which it receives commands or replies. One goroutine at a time may use it.
type control[Message any] struct {
	net.Conn
	reader  *wire.Reader
	parse   func(*wire.Reader) (Message, error)
	pending chan received[Message] // nil: no read is under way, so TLS may begin
}

// received is a message, or the end of its connection.
type received[Message any] struct {
	message Message
	err     error
}

func newControl[Message any](socket net.Conn, parse func(*wire.Reader) (Message, error)) *control[Message] {
	return &control[Message]{Conn: socket, reader: wire.NewReader(socket), parse: parse}
}

// next returns a channel with the next message, for a select. The receiver must pass the value to take.
func (c *control[Message]) next() <-chan received[Message] {
	if c.pending == nil {
		pending := make(chan received[Message], 1)
		c.pending = pending
		go func() {
			defer panics.Contain(func() { pending <- received[Message]{err: panics.ErrContained} })
			message, err := c.parse(c.reader)
			pending <- received[Message]{message, err}
		}()
	}
	return c.pending
}

func (c *control[Message]) take(r received[Message]) (Message, error) {
	c.pending = nil
	return r.message, r.err
}

// hasMessageBy waits until receive would not block, but at most until a deadline.
func (c *control[Message]) hasMessageBy(deadline time.Time) bool {
	select {
	case r := <-c.next():
		c.pending <- r
	case <-time.After(time.Until(deadline)):
	}
	return len(c.pending) > 0
}

// receive waits for the next message.
func (c *control[Message]) receive() (Message, error) {
	if c.pending != nil {
		return c.take(<-c.pending)
	}
	return c.parse(c.reader)
}

// send sends a line. After an error it closes the connection, so that the next read fails.
func (c *control[Message]) send(line string) {
	_ = c.SetWriteDeadline(time.Now().Add(stallTimeout)) // it fails only if the socket is closed
	if _, err := io.WriteString(c.Conn, line+"\r\n"); err != nil {
		_ = c.Close()
	}
}
