package protocol

import (
	"bufio"
	"bytes"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
)

const (
	get      = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
	headOnly = "HEAD / HTTP/1.1\r\n\r\n"
	post     = "POST / HTTP/1.1\r\n"
	ok       = "HTTP/1.1 200 OK\r\n"
	hello    = ok + "Content-Length: 5\r\n\r\nhello"
	chunked  = "Transfer-Encoding: chunked\r\n\r\n"
)

var long = strings.Repeat("x", 200)

// In responses, | marks each end that the framer must find.
var conversations = []struct {
	name, requests, responses string
	lost                      bool
}{
	{"pipelining", get + headOnly + get, hello + "|" + ok + "Content-Length: 5\r\n\r\n|" + hello + "|", false},
	{"no body", get + get + get, "HTTP/1.1 204\r\n\r\n|HTTP/1.1 304 x\r\n" + chunked + "|" + ok + "content-LENGTH:0 \r\n\r\n|", false},
	{"interim", post + "Content-Length: 9\r\n\r\n", "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 x\r\nA: b\r\n\r\n" + hello + "|", false},
	{"chunks", get + get, ok + chunked + "A ;x=" + long + "\r\n0\r\n\r\n56789\r\n0\r\nA: b\r\n\r\n|" + hello + "|", false},
	{"a request in a body", post + "Content-Length: 19\r\n\r\n" + headOnly + "\r\n" + get, hello + "|" + hello + "|", false},
	{"a request in a chunk", post + chunked + "13\r\n" + headOnly + "\r\n0\r\n\r\n" + get, hello + "|" + hello + "|", false},
	{"long lines", "GET /" + long + " HTTP/1.0\r\n" + long + ": " + long + "\r\n\r\n", hello + "|", false},
	{"the same length twice", get, ok + "Content-Length: 1\r\nContent-Length: 1\r\n\r\nx|", false},
	{"an upgrade is declined", "GET / HTTP/1.1\r\nUpgrade: h2c\r\n\r\n" + get, hello + "|" + hello + "|", false},

	{"no request", get, hello + "|" + hello, true},
	{"requests get lost", get + "?\r\n" + get, hello + "|" + hello, true},
	{"HTTP/2", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", hello, true},
	{"TLS", get, "\x16\x03\x03", true},
	{"upgrade", get + get, "HTTP/1.1 101 x\r\n\r\n" + hello, true},
	{"tunnel", "CONNECT a:1 HTTP/1.1\r\n\r\n", hello, true},
	{"until the close", get + get, ok + "\r\n" + hello, true},
	{"two lengths", get, ok + "Content-Length: 1\r\nContent-Length: 2\r\n\r\nxx", true},
	{"length and chunks", get, ok + "Content-Length: 5\r\n" + chunked + "0\r\n\r\n", true},
	{"chunks and length", post + "Transfer-Encoding: chunked\r\nContent-Length: 0\r\n\r\n", hello, true},
	{"chunks in HTTP/1.0", get, "HTTP/1.0 200 OK\r\n" + chunked + "0\r\n\r\n", true},
	{"another coding", get, ok + "Transfer-Encoding: gzip\r\n\r\n0\r\n\r\n", true},
	{"signed length", get, ok + "Content-Length: +1\r\n\r\nx", true},
	{"overflow", get, ok + "Content-Length: 18446744073709551617\r\n\r\nx", true},
	{"hidden digits", get, ok + "Content-Length: 1" + strings.Repeat(" ", 99) + "1\r\n\r\nx", true},
	{"space before the colon", get, ok + "Content-Length: 1\r\nContent-Length : 2\r\n\r\nx", true},
	{"folded line", get, ok + "Content-Length: 1\r\n 1\r\n\r\nx", true},
	{"bare LF", get, ok + "A: b\n\nContent-Length: 0\r\n\r\n", true},
	{"bare CR", get, ok + "A: b\rContent-Length: 0\r\n\r\n", true},
	{"long chunk", get, ok + chunked + "1\r\nxx\r\n0\r\n\r\n", true},
	{"no chunk size", get, ok + chunked + "\r\n\r\n", true},
}

// frame returns the ends of the responses if both streams arrive in segments of a size.
func frame(requests, responses []byte, size int) (ends []int, r ResponseParser) {
	var q RequestParser
	for segment := range slices.Chunk(requests, size) {
		q.Write(segment)
	}
	at := 0
	for segment := range slices.Chunk(responses, size) {
		for len(segment) > 0 {
			n, ended := r.Read(&q, segment)
			if at, segment = at+n, segment[n:]; ended {
				ends = append(ends, at)
				q.Remove(r.Count())
			}
		}
	}
	return ends, r
}

func TestEnds(t *testing.T) {
	for _, c := range conversations {
		var responses []byte
		var want []int
		for part := range strings.SplitSeq(c.responses, "|") {
			responses = append(responses, part...)
			want = append(want, len(responses))
		}
		want = want[:len(want)-1]
		for size := 1; size < 500; size++ {
			got, r := frame([]byte(c.requests), responses, size)
			if !slices.Equal(got, want) || r.Lost() != c.lost || r.Count() != len(want) {
				t.Errorf("%s, in segments of %d: ends %v, lost %v; want %v, %v", c.name, size, got, r.Lost(), want, c.lost)
				break
			}
		}
	}
}

func TestSkipResponses(t *testing.T) {
	for _, c := range []struct {
		seen        string
		unseen, n   int
		ended, lost bool
	}{
		{"", 0, 0, false, false},
		{"", 1, 1, false, true},
		{ok, 9, 9, false, true},
		{ok + "Content-Length: 5\r\n\r\nh", 3, 3, false, false},
		{ok + "Content-Length: 5\r\n\r\nh", 9, 4, true, false},
		{ok + chunked + "5\r\n", 5, 5, false, false},
		{ok + chunked + "5\r\n", 6, 6, false, true},
	} {
		var q RequestParser
		var r ResponseParser
		q.Write([]byte(get))
		r.Read(&q, []byte(c.seen))
		if n, ended := r.Skip(&q, c.unseen); n != c.n || ended != c.ended || r.Lost() != c.lost || ended != (r.Count() == 1) {
			t.Errorf("%+v: got %d, %v, lost %v", c, n, ended, r.Lost())
		}
	}
}

func TestSkipRequests(t *testing.T) {
	for unseen, want := range map[int]int{5: 2, 6: 1} {
		var q RequestParser
		q.Write([]byte(post + "Content-Length: 5\r\n\r\n"))
		q.Skip(unseen)
		if q.Write([]byte(get)); q.count != want {
			t.Errorf("%d unseen bytes: %d requests, want %d", unseen, q.count, want)
		}
	}
}

func TestRemovedRequests(t *testing.T) {
	var q RequestParser
	q.Write([]byte(headOnly + get))
	q.Remove(1)
	var r ResponseParser
	if r.Read(&q, []byte(hello)); !r.Lost() {
		t.Error("a response to a forgotten request was framed")
	}
	q.Write(bytes.Repeat([]byte(headOnly), 2*maxRemembered))
	if len(q.heads) != maxRemembered || q.count != 2+maxRemembered {
		t.Errorf("%d requests, %d with HEAD", q.count, len(q.heads))
	}
}

func exchange() func() {
	var q RequestParser
	var r ResponseParser
	request := []byte("GET /index.html HTTP/1.1\r\nHost: example.org\r\nUser-Agent: curl/8.0\r\nAccept: */*\r\n\r\n")
	response := []byte(ok + "Server: nginx\r\nDate: Thu, 01 Jan 2026 00:00:00 GMT\r\nContent-Type: text/html\r\nContent-Length: 5\r\n\r\nhello")
	return func() {
		q.Write(request)
		r.Read(&q, response)
		q.Remove(r.Count())
	}
}

func TestNoAllocation(t *testing.T) {
	if n := testing.AllocsPerRun(100, exchange()); n > 0 {
		t.Errorf("%v allocations", n)
	}
}

func BenchmarkExchange(b *testing.B) {
	for run := exchange(); b.Loop(); {
		run()
	}
}

// FuzzHTTP checks that segmentation does not matter, and that net/http finds the same ends where it accepts the
// messages.
func FuzzHTTP(f *testing.F) {
	for _, c := range conversations {
		f.Add([]byte(c.requests), []byte(strings.ReplaceAll(c.responses, "|", "")), uint8(3))
	}
	f.Fuzz(func(t *testing.T, requests, responses []byte, size uint8) {
		ends, whole := frame(requests, responses, 1<<30)
		if again, r := frame(requests, responses, int(size)+1); !slices.Equal(ends, again) || r.Lost() != whole.Lost() {
			t.Fatalf("ends %v, lost %v; in segments %v, %v", ends, whole.Lost(), again, r.Lost())
		}
		want := endsByNetHTTP(requests, responses)
		if n := min(len(ends), len(want)); !slices.Equal(ends[:n], want[:n]) {
			t.Errorf("ends %v, net/http has %v", ends, want)
		}
	})
}

func endsByNetHTTP(requests, responses []byte) (ends []int) {
	unread := bytes.NewReader(responses)
	client, server := bufio.NewReader(bytes.NewReader(requests)), bufio.NewReader(unread)
	for {
		request, err := http.ReadRequest(client)
		if err != nil {
			return ends
		}
		response, err := http.ReadResponse(server, request)
		for err == nil && response.StatusCode/100 == 1 {
			response, err = http.ReadResponse(server, request)
		}
		if err != nil {
			return ends
		}
		if _, err := io.Copy(io.Discard, io.MultiReader(request.Body, response.Body)); err != nil {
			return ends
		}
		ends = append(ends, len(responses)-unread.Len()-server.Buffered())
	}
}
