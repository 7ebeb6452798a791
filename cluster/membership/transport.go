package membership

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"sttcp/cluster/link"
	"sttcp/takeover/listen"
)

// maxStream limits the bytes that memberlist may read from one connection. Memberlist buffers them before it checks the secret, so without
// a limit an attacker could use up memory. It is enough for the state of a hundred nodes.
const maxStream = 64 << 10

// Each message names its encryption version, but that byte is not authenticated. Memberlist panics if an attacker replays a message with
// version 0, so the transport passes on only the version that nodes send.
const (
	encryptionVersion = 1
	versionInStream   = 5 // the byte's offset, after the message's type and length; in a datagram, the byte comes first
)

const (
	receiveBuffer = 2 << 20               // bytes of datagrams that may wait
	retryPause    = 10 * time.Millisecond // after a failure to receive, such as a lack of file descriptors
)

// transport is a memberlist.Transport on the sockets of package listen. It never marks a connection as trusted, because all its connections
// are short-lived.
type transport struct {
	tcp       *listen.Listener
	udp       *listen.UDPSocket
	streams   chan net.Conn
	packets   chan *memberlist.Packet
	stop      context.CancelFunc
	receiving sync.WaitGroup
}

// newTransport opens the transport. The caller or memberlist must call Shutdown.
func newTransport(at netip.AddrPort, virtual []netip.Addr) (t *transport, err error) {
	t = &transport{streams: make(chan net.Conn), packets: make(chan *memberlist.Packet)}
	if t.tcp, err = listen.TCP(at.String(), virtual); err != nil {
		return nil, err
	}
	if t.udp, err = listen.UDP(netip.AddrPortFrom(at.Addr(), uint16(t.port())).String(), virtual); err != nil {
		return nil, errors.Join(err, t.tcp.Close())
	}
	_ = t.udp.SetReadBuffer(receiveBuffer) // Linux lowers a size that is too large
	ctx, stop := context.WithCancel(context.Background())
	t.stop = stop
	t.receiving.Go(func() { repeat(ctx, t.acceptStream) })
	buffer := make([]byte, 64<<10)
	t.receiving.Go(func() { repeat(ctx, func(ctx context.Context) error { return t.receivePacket(ctx, buffer) }) })
	return t, nil
}

// repeat calls receive until ctx ends.
func repeat(ctx context.Context, receive func(context.Context) error) {
	for ctx.Err() == nil {
		if receive(ctx) != nil && ctx.Err() == nil {
			time.Sleep(retryPause)
		}
	}
}

func (t *transport) acceptStream(ctx context.Context) error {
	c, err := t.tcp.Accept()
	if err != nil {
		return err
	}
	select {
	case t.streams <- &limitedConn{Conn: c}:
		return nil
	case <-ctx.Done():
		return c.Close()
	}
}

func (t *transport) receivePacket(ctx context.Context, buffer []byte) error {
	n, from, err := t.udp.ReadFrom(buffer)
	if err != nil || n == 0 || buffer[0] != encryptionVersion {
		return err
	}
	select {
	case t.packets <- &memberlist.Packet{Buf: bytes.Clone(buffer[:n]), From: from, Timestamp: time.Now()}:
	case <-ctx.Done():
	}
	return nil
}

func (t *transport) port() int { return t.tcp.Addr().(*net.TCPAddr).Port }

func (t *transport) StreamCh() <-chan net.Conn           { return t.streams }
func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }

func (t *transport) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	own, err := netip.ParseAddr(ip)
	return own.Unmap().AsSlice(), port, err
}

func (t *transport) WriteTo(b []byte, address string) (time.Time, error) {
	to, err := net.ResolveUDPAddr("udp", address)
	if err == nil {
		_, err = t.udp.WriteTo(b, to)
	}
	return time.Now(), err
}

func (t *transport) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	dialer := net.Dialer{Timeout: timeout, Control: link.AvoidTemporarySource}
	c, err := dialer.Dial("tcp", address)
	if err != nil {
		return nil, err
	}
	return &limitedConn{Conn: c}, nil
}

func (t *transport) Shutdown() error {
	t.stop()
	defer t.receiving.Wait()
	return errors.Join(t.tcp.Close(), t.udp.Close())
}

// limitedConn is a connection whose input ends after maxStream bytes, or at an unexpected encryption version.
type limitedConn struct {
	net.Conn
	offset int // offset of the next byte
}

func (c *limitedConn) Read(b []byte) (int, error) {
	if c.offset >= maxStream {
		return 0, io.EOF
	}
	n, err := c.Conn.Read(b)
	if i := versionInStream - c.offset; 0 <= i && i < n && b[i] != encryptionVersion {
		c.offset = maxStream
		return 0, io.EOF
	}
	c.offset += n
	return n, err
}
