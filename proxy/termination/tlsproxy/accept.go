package tlsproxy

import (
	"context"
	"crypto/tls"
	"net"

	"sttcp/proxy/termination"
)

// Accept performs the TLS handshake with a client, for a Handler that speaks the client's protocol itself. The worker's limits
// and timeout for handshakes apply even after EndHandshake or Admit; Accept calls neither of them. The result is an ordinary
// blocking connection with deadlines, and the client's hello. config must come from ForClients.
func Accept(ctx context.Context, client termination.Client, config *tls.Config) (*tls.Conn, *tls.ClientHelloInfo, error) {
	end := client.BeginLateHandshake()
	defer end()
	transport := &limitedConn{Conn: client.Conn(), client: client}
	conn := tls.Server(transport, config)
	hello, err := shakeHands(ctx, conn)
	if err != nil {
		return nil, nil, err
	}
	transport.client = nil
	return conn, hello, nil
}

// limitedConn makes a handshake hold a CPU permit (see termination.Client.TakeProcessor) while it computes, but not while it
// waits for its client.
type limitedConn struct {
	net.Conn
	client termination.Client // nil after the handshake
}

func (c *limitedConn) Read(p []byte) (int, error) {
	if c.client == nil {
		return c.Conn.Read(p)
	}
	return c.withoutProcessor(c.Conn.Read, p)
}

func (c *limitedConn) Write(p []byte) (int, error) {
	if c.client == nil {
		return c.Conn.Write(p)
	}
	return c.withoutProcessor(c.Conn.Write, p)
}

// withoutProcessor releases the CPU permit, reads or writes, and then waits for a permit again. That is necessary after a write
// too, because crypto/tls may already have the client's next message in its buffer.
func (c *limitedConn) withoutProcessor(move func([]byte) (int, error), p []byte) (int, error) {
	c.client.ReleaseProcessor()
	n, err := move(p)
	if err != nil {
		return n, err
	}
	if err := c.client.TakeProcessor(); err != nil {
		return 0, err
	}
	return n, nil
}
