package membership

import (
	"io"
	"log"
	"net"
	"net/netip"
	"sync"

	"github.com/hashicorp/memberlist"
)

// maxStream limits the bytes that memberlist may read from one connection. Memberlist buffers them before it checks the
// secret, so without a limit a stranger could use up memory. It is enough for the state of a hundred nodes.
const maxStream = 64 << 10

// transport is memberlist's network transport. It passes at most maxStream bytes of each incoming
// connection to memberlist.
type transport struct {
	*memberlist.NetTransport
	streams  chan net.Conn
	closed   chan struct{}
	limiting sync.WaitGroup
	shutdown sync.Once
}

// newTransport opens the transport. The caller or memberlist must call Shutdown.
func newTransport(at netip.AddrPort, logger *log.Logger) (*transport, error) {
	inner, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{
		BindAddrs: []string{at.Addr().String()}, BindPort: int(at.Port()), Logger: logger,
	})
	if err != nil {
		return nil, err
	}
	t := &transport{NetTransport: inner, streams: make(chan net.Conn), closed: make(chan struct{})}
	t.limiting.Go(t.limit)
	return t, nil
}

// Shutdown closes the sockets. Further calls do nothing.
func (t *transport) Shutdown() (err error) {
	t.shutdown.Do(func() {
		err = t.NetTransport.Shutdown() // first: it blocks until limit has received its last connection
		close(t.closed)
		t.limiting.Wait()
	})
	return err
}

// StreamCh returns the connections from other nodes.
func (t *transport) StreamCh() <-chan net.Conn { return t.streams }

// limit passes incoming connections to memberlist until Shutdown.
func (t *transport) limit() {
	for {
		select {
		case <-t.closed:
			return
		case c := <-t.NetTransport.StreamCh():
			select {
			case <-t.closed:
				_ = c.Close()
				return
			case t.streams <- limitedConn{c, io.LimitReader(c, maxStream)}:
			}
		}
	}
}

type limitedConn struct {
	net.Conn
	in io.Reader
}

func (c limitedConn) Read(b []byte) (int, error) { return c.in.Read(b) }
