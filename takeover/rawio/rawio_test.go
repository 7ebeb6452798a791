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

// TestQueuedWrites mixes writes that are queued with writes that are not. The last one is small, so nothing may be left at the close.
func TestQueuedWrites(t *testing.T) {
	client, server := newPair(t)
	sent := make([]byte, 16<<20)
	rand.Read(sent)
	go func() {
		c, rest := NewConn(client), sent
		for len(rest) > 1 {
			for _, size := range []int{largeWrite, 28 << 10, 9, largeWrite - 1, bufferSize, 1, largeWrite, bufferSize + 1, bufferSize - 1, 2} {
				size = min(size, len(rest)-1)
				c.Write(rest[:size])
				rest = rest[size:]
			}
		}
		c.Write(rest)
		c.Close()
	}()
	if got, err := io.ReadAll(server); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("read %d of %d bytes, equal: %v, error: %v", len(got), len(sent), bytes.Equal(got, sent), err)
	}
}

func TestQueueNeedsNoFurtherWrite(t *testing.T) {
	client, server := newPair(t)
	c := NewConn(client)
	server.SetDeadline(time.Now().Add(20 * time.Second))
	for range 3 {
		data := make([]byte, largeWrite)
		c.Write(data)
		if _, err := io.ReadFull(server, data); err != nil {
			t.Fatal(err)
		}
	}
	c.writing.Lock()
	defer c.writing.Unlock()
	if c.queue != nil {
		t.Error("the connection has kept a buffer")
	}
}

func TestQueueReportsItsError(t *testing.T) {
	client, _ := newPair(t)
	c := NewConn(client)
	client.CloseWrite()
	c.Write(make([]byte, largeWrite))
	if _, err := c.Write([]byte("x")); !errors.Is(err, unix.EPIPE) {
		t.Errorf("writing after a queued write has failed: %v", err)
	}
}
