package protocol

import (
	"bufio"
	"io"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const (
	unstamped   = "POST / HTTP/1.1\r\n"
	stamped     = unstamped + "X-Forwarded-For: fe80::1\r\nX-Forwarded-Proto: https\r\n"
	forged      = "x-FORWARDED-for: 6\r\n"
	forgedBody  = "Content-Length: 20\r\n\r\n" + forged
	forgedChunk = "Transfer-Encoding: chunked\r\n\r\n14\r\n" + forged + "\r\n0\r\n"
)

// rewrites has what follows a request line, from the client and for the servers.
var rewrites = map[string]string{
	forged + "A: b\r\n\r\n\r\n" + unstamped + "\r\n": "A: b\r\n\r\n\r\n" + stamped + "\r\n",

	forgedBody + unstamped:        forgedBody + stamped,
	forgedChunk + forged + "\r\n": forgedChunk + "\r\n",

	"X_Forwarded.Proto: a\r\nForwarded: b\r\n\r\n": "\r\n",
	"X-Real-IP: a\r\nX-Forwarded-Host:\r\n\r\n":    "\r\n",
	"X-Forwarded-Fork: a\r\n\r\n":                  "X-Forwarded-Fork: a\r\n\r\n",
	"Connection: X-Forwarded-For\r\n\r\n":          "\r\n",
	"connection: te,x-real-ip ,close\r\n\r\n":      "Connection: te, close\r\n\r\n",
	"Upgrade: websocket, H2C\r\n\r\n":              "\r\n",
	"Upgrade: HTTP/2.0\r\n\r\n":                    "\r\n",
}

// forwarding is a ForwardedRewriter with its framers.
type forwarding struct {
	*ForwardedRewriter
	requests  RequestParser
	responses ResponseParser
}

func newForwarding() *forwarding {
	return &forwarding{ForwardedRewriter: NewForwardedRewriter(netip.MustParseAddr("fe80::1%eth0"))}
}

// send returns what the servers get of a text that arrives in parts of a size.
func (f *forwarding) send(text string, size int) string {
	var out []byte
	for part := range slices.Chunk([]byte(text), size) {
		out = f.Rewrite(out, part, &f.requests, &f.responses)
	}
	return string(out)
}

func TestForwarderRewrites(t *testing.T) {
	for sent, want := range rewrites {
		for size := 1; size <= len(unstamped+sent); size++ {
			f := newForwarding()
			if got := f.send(unstamped+sent, size); got != stamped+want || f.held != nil {
				t.Fatalf("%q in parts of %d: got %q, and %q is held", sent, size, got, f.held)
			}
		}
	}
}

func TestForwarderRefuses(t *testing.T) {
	for _, bad := range []string{
		"CONNECT a:1 HTTP/1.1\r\n", "PRI * HTTP/2.0\r\n", unstamped + "A: b\n" + forged, unstamped + " , 6\r\n",
		unstamped + "X-Real-IP : 6\r\n", unstamped + "Content-Length: 1\r\n" + forgedChunk,
		unstamped + "A: " + strings.Repeat("a", maxForwardedLine),
	} {
		f, sent := newForwarding(), unstamped+"\r\n"+bad
		if got := f.send(sent+"\r\n\r\n"+unstamped, len(sent)); got != stamped+"\r\n" || f.Err() == nil {
			t.Errorf("%.80q: got %.200q and %v", bad, got, f.Err())
		}
	}
}

func TestForwarderTunnels(t *testing.T) {
	const asks, agrees, declines = "Upgrade: websocket\r\n\r\n", "HTTP/1.1 101 x\r\n\r\n", "HTTP/1.1 204 x\r\n\r\n"
	for name, tt := range map[string]struct {
		requests  string
		responses []string
		want      string
	}{
		"agreed":            {asks, []string{agrees}, unstamped},
		"with early bytes":  {asks + "a", []string{agrees}, "a" + unstamped},
		"unanswered":        {asks, nil, stamped},
		"declined":          {asks, []string{declines}, stamped},
		"unrequested":       {"\r\n", []string{agrees}, stamped},
		"requested earlier": {asks + unstamped + "\r\n", []string{declines, agrees}, stamped},
		"h2c":               {"Upgrade: h2c\r\n\r\n", []string{agrees}, stamped},
	} {
		f := newForwarding()
		f.send(unstamped+tt.requests, 1)
		for _, response := range tt.responses {
			f.responses.Read(&f.requests, []byte(response))
		}
		if got := f.send(unstamped, 1); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestForwarderAllocatesNothing(t *testing.T) {
	f, out := newForwarding(), make([]byte, 0, 1024)
	request := []byte(unstamped + "Host: a\r\nConnection: keep-alive\r\n" + forged + forgedBody)
	if n := testing.AllocsPerRun(10, func() { f.Rewrite(out, request, &f.requests, &f.responses) }); n > 0 {
		t.Errorf("a request costs %v allocations", n)
	}
}

// FuzzForwarder checks that each request that net/http finds in the output names the real client, and no other.
func FuzzForwarder(f *testing.F) {
	for sent := range rewrites {
		f.Add(unstamped+sent, uint8(7))
	}
	f.Add(unstamped+"A: b\n"+forged+"\r\n", uint8(0))
	f.Fuzz(func(t *testing.T, sent string, size uint8) {
		inParts := newForwarding()
		out := inParts.send(sent, int(size)+1)
		if whole := newForwarding().send(sent, len(sent)+1); inParts.Err() == nil && whole != out {
			t.Fatalf("in parts: %q, at once: %q", out, whole)
		}
		stream := bufio.NewReader(strings.NewReader(out))
		for count := 1; ; count++ {
			skipEmptyLines(stream)
			request, err := http.ReadRequest(stream)
			if err != nil {
				return
			}
			_, err = io.Copy(io.Discard, request.Body)
			if got := claimsOf(request); got != "X-Forwarded-For=fe80::1 X-Forwarded-Proto=https" {
				t.Fatalf("request %d of %q has %s", count, out, got)
			}
			if err != nil {
				return
			}
			if count > inParts.Passed() {
				t.Fatalf("request %d of %q is complete, but has not passed", count, out)
			}
		}
	})
}

func skipEmptyLines(stream *bufio.Reader) {
	for next, _ := stream.Peek(2); string(next) == "\r\n"; next, _ = stream.Peek(2) {
		_, _ = stream.Discard(2)
	}
}

var claim = regexp.MustCompile(`(?i)^(x[\W_]forwarded[\W_](for|proto|host)|forwarded|x[\W_]real[\W_]ip)\s*$`)

// claimsOf returns the headers and trailers that describe a request's client.
func claimsOf(request *http.Request) string {
	var claims []string
	for _, fields := range []http.Header{request.Header, request.Trailer} {
		for name, values := range fields {
			if claim.MatchString(name) && len(values) > 0 {
				claims = append(claims, name+"="+strings.Join(values, ","))
			}
		}
	}
	slices.Sort(claims)
	return strings.Join(claims, " ")
}
