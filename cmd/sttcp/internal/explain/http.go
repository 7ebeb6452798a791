package explain

import (
	"bytes"
	"io"
	"net/http/httputil"
	"regexp"
	"slices"
	"strconv"

	"sttcp/proxy/capture"
	"sttcp/proxy/protocol"
)

// http2Preface begins each HTTP/2 connection, also after an upgrade (RFC 9113, 3.4).
const http2Preface = "PRI * HTTP/2.0\r\n"

// isWrite reports whether the exchange belongs to an HTTP/1 request that is not safe.
func (e *exchange) isWrite() bool {
	return protocol.IsWrite(e.request.data) && bytes.HasPrefix(e.origin.first[capture.Primary], []byte("HTTP/1."))
}

// resultsOfWrites are the causes that a response seems to have if the other server has executed its request before.
var resultsOfWrites = []*cause{causeError, causeRace, causeData, causeUnknown}

// isCutDifferently reports whether both servers send the same body in chunks of different sizes (RFC 9112, 7.1).
func (e *exchange) isCutDifferently() bool {
	_, found := e.findOtherChunks()
	return found
}

// findOtherChunks returns the sizes of the first two chunks that cut the same data differently.
func (e *exchange) findOtherChunks() (sizes [2]int, found bool) {
	for _, s := range e.spans {
		sizes, found = e.otherChunksAt(s)
		if found && !s.covered {
			return sizes, true
		}
		if isUnexplained(s) {
			break // what follows may not correspond
		}
	}
	return sizes, false
}

var chunkSize = regexp.MustCompile(`\A([0-9a-fA-F]{1,7})\r\n`)

// otherChunksAt returns the sizes of two chunks if a span lies in them, and the data agree beyond the end of the shorter one.
func (e *exchange) otherChunksAt(s span) (sizes [2]int, found bool) {
	var bodies [2][]byte
	for side, text := range e.text {
		chunks := text[bytes.LastIndexByte(text[:s.begin[side]], '\n')+1:]
		match := chunkSize.FindSubmatch(chunks)
		if match == nil {
			return sizes, false
		}
		size, _ := strconv.ParseInt(string(match[1]), 16, 32) // the pattern admits only valid numbers
		sizes[side] = int(size)
		bodies[side], _ = io.ReadAll(httputil.NewChunkedReader(bytes.NewReader(chunks))) // the exchange may end within the body
	}
	common := min(len(bodies[0]), len(bodies[1]))
	return sizes, sizes[0] != sizes[1] && common > slices.Min(sizes[:]) && bytes.Equal(bodies[0][:common], bodies[1][:common])
}
