package health

import (
	"errors"
	"io"
	"regexp"
	"strings"
	"testing"
	"testing/iotest"

	"sttcp/configs"
)

// exchange runs converse with a server whose response arrives byte by byte.
func exchange(cfg Config, response string) (request, captured string, err error) {
	var sent strings.Builder
	captured, err = sendAndExpect(struct {
		io.Reader
		io.Writer
	}{iotest.OneByteReader(strings.NewReader(response)), &sent}, cfg)
	return sent.String(), captured, err
}

func TestResponses(t *testing.T) {
	const passes, no, silent = "passes", "no", "silent"
	page := Config{HTTP: &configs.HTTPCheck{Method: "GET", Path: "/", Status: "200-399"}}
	body := Config{HTTP: page.HTTP, Expect: regexp.MustCompile(`^leader`)}
	binary := Config{Expect: regexp.MustCompile(`^\x00\x80..\xff`)}
	for _, tt := range []struct {
		cfg            Config
		response, want string
	}{
		{binary, "\x00\x80\xc3\xa9\xff", passes},
		{binary, "\x00\xc2\x80ab\xc3\xbf", no}, // the same characters in UTF-8
		{binary, "", silent},
		{page, "HTTP/1.0 302 Found\r\n\r\n", passes},
		{page, "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n", passes},
		{page, "HTTP/1.1 503 Busy\r\nX: HTTP/1.1 200\r\n\r\n", no},
		{page, "SSH-2.0-x\r\n", no},
		{page, "HTTP/1.1 200 OK\r\nX: " + strings.Repeat("x", maxResponse) + "\r\n\r\n", no},
		{page, "", silent},
		{body, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nlea\r\n3\r\nder\r\n", passes},
		{body, "HTTP/1.0 200 leader\r\n\r\nreplica", no},
		{body, "HTTP/1.0 503 Busy\r\n\r\nleader", no},
	} {
		got := passes
		if _, _, err := exchange(tt.cfg, tt.response); errors.Is(err, errWrongResponse) {
			got = no
		} else if err != nil {
			got = silent
		}
		if got != tt.want {
			t.Errorf("%.80q: %s, want %s", tt.response, got, tt.want)
		}
	}
}

func TestHTTPRequest(t *testing.T) {
	for host, want := range map[string]string{
		"":    "HEAD /up?x HTTP/1.0\r\n\r\n",
		"www": "HEAD /up?x HTTP/1.1\r\nHost: www\r\nConnection: close\r\n\r\n",
	} {
		cfg := Config{HTTP: &configs.HTTPCheck{Method: "HEAD", Path: "/up?x", Host: host, Status: "200"}}
		if got, _, _ := exchange(cfg, ""); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// FuzzResponse checks that no response makes a check panic, or fills the log and the decisions.
func FuzzResponse(f *testing.F) {
	f.Add("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n")
	f.Add(strings.Repeat("\x80", 2000))
	cfg := Config{HTTP: &configs.HTTPCheck{Method: "GET", Path: "/", Status: "200"}, Expect: regexp.MustCompile("ok")}
	f.Fuzz(func(t *testing.T, response string) {
		if _, _, err := exchange(cfg, response); err != nil && len(err.Error()) > 1024 {
			t.Errorf("the error has %d bytes", len(err.Error()))
		}
	})
}
