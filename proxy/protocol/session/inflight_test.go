package session

import (
	"strings"
	"testing"
)

func TestFlight(t *testing.T) {
	const (
		post    = "POST / HTTP/1.1\r\nContent-Length: 2\r\n\r\nab"
		last    = "GET / HTTP/1.1\r\nConnection: close\r\n\r\n"
		goodbye = "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok"
		isOff   = JoinObstacle("no flight")
	)
	long := "GET / HTTP/1.1\r\nCookie: " + strings.Repeat("a", MaxHead) + "\r\n\r\n"
	large := "GET / HTTP/1.1\r\nCookie: " + strings.Repeat("a", MaxHead/2) + "\r\n\r\n"
	for _, c := range []struct {
		name     string
		turns    []string
		acked    int // bytes of the responses
		obstacle JoinObstacle
		requests string // that another server gets
	}{
		{"unanswered", []string{httpGet}, 0, "", httpGet},
		{"answered, but not acknowledged", []string{httpGet, httpOK}, len(httpOK) - 1, "", httpGet},
		{"acknowledged", []string{httpGet, httpOK}, len(httpOK), "", ""},
		{"pipeline", []string{httpGet + last, httpOK[:5]}, 0, "", httpGet + last},
		{"no length", []string{httpGet, "HTTP/1.0 200 OK\r\n\r\nab"}, 0, "", httpGet},
		{"a read behind an acknowledged write", []string{post + httpGet, httpOK}, len(httpOK), "", httpGet},
		{"a read behind a write", []string{post + httpGet, httpOK}, 0, UnsafeRequest, ""},
		{"a write behind a read", []string{httpGet + post}, 0, UnsafeRequest, ""},
		{"an unknown method behind a read", []string{httpGet + "GET"}, 0, UnsafeRequest, ""},
		{"a write in the body of a read", []string{"GET / HTTP/1.1\r\nContent-Length: 40\r\n\r\n" + post}, 0, UnsafeRequest, ""},
		{"a read with chunks", []string{"GET / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n"}, 0, UnsafeRequest, ""},
		{"PUT", []string{"PUT / HTTP/1.1\r\n\r\n"}, 0, UnsafeRequest, ""},
		{"a method in lower case", []string{"get / HTTP/1.1\r\n\r\n"}, 0, UnsafeRequest, ""},
		{"long request", []string{long}, 0, headTooLong, ""},
		{"more than session.limit", []string{strings.Repeat(large, 5)}, 0, headTooLong, ""},
		{"a request after the client's last", []string{last + httpGet}, 0, isOff, ""},
		{"a request before the server's goodbye", []string{httpGet + httpGet, goodbye}, len(goodbye), isOff, ""},
		{"a request after it", []string{httpGet, goodbye, httpGet}, len(goodbye), isOff, ""},
		{"a long pipeline", []string{strings.Repeat(httpGet, maxOpen+1)}, 0, isOff, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := copyOf(t, play(rulesOf(t, "protocol: http"), c.turns, atOnce))
			obstacle, requests := isOff, ""
			if f := s.Flight(); f != nil {
				f.Acked(int64(c.acked))
				obstacle = s.ResumeObstacle()
				kept := 0
				for i := range f.Open {
					kept += f.Open[i].length()
				}
				if f.kept != kept {
					t.Errorf("%d bytes count against the limit, but the open exchanges have %d", f.kept, kept)
				}
				for i := 0; i < len(f.Open) && obstacle == ""; i++ {
					requests += string(f.Open[i].Request)
				}
			}
			if obstacle != c.obstacle || requests != c.requests {
				t.Errorf("the obstacle is %q, and another server gets %.99q; want %q and %q", obstacle, requests, c.obstacle, c.requests)
			}
		})
	}
}
