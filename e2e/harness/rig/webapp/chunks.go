package webapp

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
)

// chunkedResponse writes a response whose chunks have a given size. Unlike net/http, it can flush in the middle of a chunk.
type chunkedResponse struct {
	out       *bufio.Writer
	chunkSize int64
	left      int64 // bytes of the body
	open      int64 // bytes of the current chunk
}

// beginChunks takes a connection over from net/http, and writes the head of a response with a body of this size.
func beginChunks(w http.ResponseWriter, size, chunkSize int64) (*chunkedResponse, error) {
	_, buffers, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return nil, err
	}
	fmt.Fprint(buffers, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
	return &chunkedResponse{out: buffers.Writer, chunkSize: chunkSize, left: size}, nil
}

// send sends the next part of the body, until that part ends or the client is gone.
func (c *chunkedResponse) send(part io.Reader) {
	for c.left > 0 {
		if c.open == 0 {
			c.open = min(c.chunkSize, c.left)
			fmt.Fprintf(c.out, "%x\r\n", c.open)
		}
		n, err := io.CopyN(c.out, part, c.open)
		if c.open, c.left = c.open-n, c.left-n; err != nil {
			break
		}
		fmt.Fprint(c.out, "\r\n")
	}
	if c.left == 0 {
		fmt.Fprint(c.out, "0\r\n\r\n")
	}
	_ = c.out.Flush() // an error means that the client is gone
}

// switchProtocols answers like the server of a WebSocket, and then stays silent.
func switchProtocols(w http.ResponseWriter, _ *http.Request) {
	if c, _, err := http.NewResponseController(w).Hijack(); err == nil {
		fmt.Fprint(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		_, _ = io.Copy(io.Discard, c) // until the connection ends
		_ = c.Close()
	}
}
