package protocol

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net/http/httputil"
	"slices"
	"strings"
	"testing"

	"sttcp/proxy/protocol/codec"
)

// inChunks encodes text in chunks whose sizes repeat. style is the format of a size line.
func inChunks(text, style string, sizes ...int) (body []byte) {
	for i := 0; len(text) > 0; i++ {
		size := min(sizes[i%len(sizes)], len(text))
		body, text = fmt.Appendf(body, style+"\r\n%s\r\n", size, text[:size]), text[size:]
	}
	return fmt.Appendf(body, style+"\r\n\r\n", 0)
}

// layoutOf returns the layout of the beginning of a chunked body that arrives in pieces of this size, after a reload.
func layoutOf(tb testing.TB, body []byte, pieceSize int) *ChunkLayout {
	tb.Helper()
	parser, layout := ResponseParser{state: inChunkSize}, &ChunkLayout{}
	for piece := range slices.Chunk(body, pieceSize) {
		parser.ReadChunks(piece, layout)
	}
	var restored ChunkLayout
	if err := codec.Decode(codec.Encode(layout.Transcode), restored.Transcode); err != nil {
		tb.Fatal(err)
	}
	return &restored
}

// resume returns the stream of a client that has received a part of one server's body, and continues with another server's. That
// server's bytes arrive in pieces of this size. ok is false if the gateway would give up.
func resume(tb testing.TB, received, server []byte, pieceSize int) (client []byte, ok bool) {
	tb.Helper()
	r, layout, arrived := NewRechunker(), layoutOf(tb, received, pieceSize), []byte(nil)
	for isRepeated := false; ; {
		fits := true
		if !isRepeated {
			client, arrived, fits = r.Repeat(client, arrived, layout, len(received))
			isRepeated = fits && bytes.Equal(client, received)
		}
		if isRepeated {
			client, arrived, fits = r.Bridge(client, arrived)
		}
		switch {
		case fits && isRepeated && r.IsAligned():
			return slices.Concat(client, arrived, server), true
		case !fits || len(server) == 0:
			return client, false
		}
		n := min(pieceSize, len(server))
		arrived, server = slices.Concat(arrived, server[:n]), server[n:]
	}
}

// decodeChunks decodes a whole body with the standard library.
func decodeChunks(body []byte) (text string, ok bool) {
	reader := bufio.NewReader(bytes.NewReader(body))
	data, err := io.ReadAll(httputil.NewChunkedReader(reader))
	trailers, _ := io.ReadAll(reader)
	return string(data), err == nil && string(trailers) == "\r\n"
}

func TestResumeAtEveryByte(t *testing.T) {
	text := strings.Repeat("0123456789\r\n", 25)
	bodies := [][]byte{
		inChunks(text, "%x", 20, 3, 171), inChunks(text, "%04X", 11, 26), inChunks(text, "%x", 1), inChunks(text, "%x", 1000),
		inChunks(text, "%X;a=b", 17, 26),
	}
	for i, first := range bodies {
		for j, second := range bodies {
			for cut := range len(first) {
				for _, pieceSize := range []int{1, 7, 1 << 20} {
					client, ok := resume(t, first[:cut], second, pieceSize)
					if got, isValid := decodeChunks(client); !ok || !isValid || got != text {
						t.Fatalf("bodies %d and %d, cut at %d, pieces of %d: %v, %q", i, j, cut, pieceSize, ok, client)
					}
				}
			}
		}
	}
}

// Equal chunks need no bridge, so the previous leg is kept until the switch-on, unless the cut is within a line.
func TestEqualChunksNeedNoBridge(t *testing.T) {
	body := inChunks("0123456789", "%x", 4)
	for _, received := range []string{"4\r\n01", "4\r\n0123", "4\r\n0123\r\n", "4\r\n0123\r\n4\r\n"} {
		r := NewRechunker()
		_, rest, _ := r.Repeat(nil, body, layoutOf(t, []byte(received), 100), len(received))
		if bridge, rest, _ := r.Bridge(nil, rest); len(bridge) > 0 || received+string(rest) != string(body) {
			t.Errorf("after %q, the bridge is %q, followed by %q", received, bridge, rest)
		}
	}
}

func TestOtherBodyDoesNotFit(t *testing.T) {
	for name, c := range map[string]struct{ received, server string }{
		"shorter than what the client has": {"5\r\nabcd", "3\r\nabc\r\n0\r\n\r\n"},
		"shorter than the open chunk":      {"5\r\nab", "3\r\nabc\r\n0\r\n\r\n"},
		"longer than a complete body":      {"2\r\nab\r\n0\r\n", "3\r\nabc\r\n0\r\n\r\n"},
		"malformed":                        {"5\r\nab", "2\r\nabXX\r\n3\r\ncde\r\n0\r\n\r\n"},
		"malformed between two chunks":     {"2\r\nab\r\n", "2\r\nabXX\r\n3\r\ncde\r\n0\r\n\r\n"},
	} {
		if client, ok := resume(t, []byte(c.received), []byte(c.server), 100); ok {
			t.Errorf("%s: the client gets %q", name, client)
		}
	}
}

// The layout has several blocks.
func TestLongLayout(t *testing.T) {
	const chunks = 100_000
	text := strings.Repeat("a", 80*chunks)
	for _, style := range []string{"%x", "%X", "%08x", "%x;a=b"} {
		body := inChunks(text, style, 75, 85)
		if size := layoutOf(t, body, 1500).Size(); size < 2*chunks || size > 3*chunks {
			t.Errorf("%d chunks in the style %q take %d bytes", chunks, style, size)
		}
		if _, ok := resume(t, body[:len(body)-100], inChunks(text, "%x", 4096), 1<<20); !ok {
			t.Errorf("the body in the style %q is not resumed", style)
		}
	}
}

// FuzzRechunker checks that a resume that succeeds gives the client the second server's data, whatever both servers send.
func FuzzRechunker(f *testing.F) {
	f.Add([]byte("5\r\nabcde\r\n4\r\nfg"), inChunks("abcdefghijkl", "%02X", 3, 9), uint8(3))
	f.Add([]byte("0"), inChunks("", "%x", 1), uint8(0))
	f.Fuzz(func(t *testing.T, received, server []byte, pieceSize uint8) {
		client, ok := resume(t, received, server, int(pieceSize)+1)
		want, isServerValid := decodeChunks(server)
		if got, isValid := decodeChunks(client); ok && isServerValid && isValid && got != want {
			t.Errorf("the client gets %q, want %q", got, want)
		}
	})
}

// FuzzStoredLayout checks that no checkpoint makes the Rechunker panic.
func FuzzStoredLayout(f *testing.F) {
	body := inChunks("abcdefghijkl", "%02X", 3, 9)
	f.Add(codec.Encode(layoutOf(f, body, 5).Transcode))
	f.Fuzz(func(t *testing.T, stored []byte) {
		var layout ChunkLayout
		if codec.Decode(stored, layout.Transcode) != nil {
			return
		}
		if client, _, _ := NewRechunker().Repeat(nil, body, &layout, 100); len(client) > 100 {
			t.Errorf("the result has %d bytes", len(client))
		}
	})
}
