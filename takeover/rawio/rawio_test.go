package rawio

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/iotest"
	"time"

	"golang.org/x/sys/unix"
)

func newPair(t *testing.T) (client, server *net.TCPConn) {
	t.Helper()
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	if client, err = net.DialTCP("tcp", nil, listener.Addr().(*net.TCPAddr)); err == nil {
		server, err = listener.AcceptTCP()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close(); server.Close() })
	return client, server
}

// TestStream writes more than the sockets' buffers hold, and reads it in pieces of changing size.
func TestStream(t *testing.T) {
	client, server := newPair(t)
	sent := make([]byte, 16<<20)
	rand.Read(sent)
	go func() {
		NewConn(client).Write(sent)
		client.CloseWrite()
	}()
	c := NewConn(server)
	got, err := io.ReadAll(iotest.HalfReader(c))
	if err != nil || !bytes.Equal(got, sent) {
		t.Errorf("read %d of %d bytes, equal: %v, error: %v", len(got), len(sent), bytes.Equal(got, sent), err)
	}
	if c.buffer != nil {
		t.Error("the connection has kept a buffer")
	}
}

func TestErrors(t *testing.T) {
	client, server := newPair(t)
	c := NewConn(server)
	c.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) || c.buffer != nil {
		t.Errorf("a silent peer: %v, has a buffer: %v", err, c.buffer != nil)
	}
	c.SetReadDeadline(time.Time{})
	client.SetLinger(0)
	client.Close()
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("reading a reset: %v", err)
	}
	if _, err := c.Write([]byte("x")); !errors.Is(err, unix.EPIPE) {
		t.Errorf("writing after a reset: %v", err)
	}
}
