package session

import (
	"strings"
	"testing"
)

const chunkedHead = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"

func TestLayoutIsKept(t *testing.T) {
	const chunks = 1000
	rules := rulesOf(t, "protocol: http")
	rules.rechunks = true // as with one leg
	s := play(rules, []string{httpGet, chunkedHead + strings.Repeat("3\r\nabc\r\n", chunks)}, atOnce)
	size := s.LayoutSize()
	if s.LacksLayout() || size < chunks || s.Size() < size {
		t.Fatalf("the layout takes %d of %d bytes", size, s.Size())
	}
	restored := copyOf(t, s)
	if err := restored.UnmarshalLayouts(nil); err != nil || !restored.LacksLayout() || restored.ResumeObstacle() != "" {
		t.Errorf("without its layout, the session has the obstacle %q: %v", restored.ResumeObstacle(), err)
	}
	if err := restored.UnmarshalLayouts(s.MarshalLayouts()); err != nil || restored.LacksLayout() {
		t.Errorf("the layout is not restored: %v", err)
	}
	if s.DropLayouts(); !s.LacksLayout() || s.LayoutSize() != 0 {
		t.Errorf("the dropped layout takes %d bytes", s.LayoutSize())
	}
	s.Read(Responses, []byte("0\r\n\r\n"))
	s.Read(Requests, []byte(httpGet))
	if s.Read(Responses, []byte(chunkedHead)); s.LacksLayout() {
		t.Error("the next response has no layout")
	}
}

func TestStreams(t *testing.T) {
	const (
		post    = "POST / HTTP/1.1\r\nContent-Length: 0\r\n\r\n"
		login   = "GET / HTTP/1.1\r\nAuthorization: NTLM a\r\n\r\n"
		events  = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n"
		upgrade = "HTTP/1.1 101 Switching Protocols\r\n\r\n"
	)
	for _, c := range []struct {
		turns       []string
		obstacle    JoinObstacle
		mayNeverEnd bool
	}{
		{[]string{httpGet, events}, EventStream, true},
		{[]string{post, httpOK, httpGet, events}, EventStream, true},
		{[]string{login, events}, httpLoggedIn, true},
		{[]string{post, events}, EventStreamOfWrite, false},
		{[]string{httpGet, events + "0\r\n\r\n"}, "", false},
		{[]string{"GET / HTTP/1.1\r\nUpgrade: WebSocket\r\n\r\n", upgrade}, Upgraded, true},
		{[]string{login, upgrade}, Upgraded, true},
		{[]string{"GET / HTTP/1.1\r\nUpgrade: h2c\r\n\r\n", upgrade}, OtherProtocol, false},
	} {
		s := copyOf(t, play(rulesOf(t, "protocol: http"), c.turns, atOnce))
		if s.Obstacle() != c.obstacle || s.MayNeverEnd() != c.mayNeverEnd {
			t.Errorf("%q: the obstacle is %q, and MayNeverEnd is %v", c.turns, s.Obstacle(), s.MayNeverEnd())
		}
	}
}
