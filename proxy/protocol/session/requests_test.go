package session

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/proxy/support/requestlog"
)

// trackTurns returns the requests of a connection on which the client and the server send in turn, a nanosecond apart.
func trackTurns(segmentSize int, turns ...string) (lines []requestlog.Line) {
	s := newMeasuredSession()
	s.TrackRequests(&RequestTracker{Done: func(l *requestlog.Line) { lines = append(lines, *l) }})
	for i, turn := range turns {
		s.Measure(time.Duration(1+i), nil, nil)
		for segment := range slices.Chunk([]byte(turn), segmentSize) {
			s.Read(Direction(i%2), segment)
		}
	}
	s.EndRequests(10, 0)
	return lines
}

func TestTrackRequests(t *testing.T) {
	get := func(target string) string { return "GET " + target + " HTTP/1.1\r\n\r\n" }
	for want, turns := range map[string][]string{ // method, path, status, outcome, bytes, and both times
		"GET /a 200 complete 40 1 3":   {"\r\n" + get("/a?secret"), measuredOK[:39], "", "k"},
		"GET /b 200 complete 40 1 1":   {get("http://u:secret@host/b;secret"), measuredOK + measuredOK},
		"GET / 200 complete 57 3 3":    {measuredGet, "HTTP/1.1 103 \r\n\r\n", "", measuredOK},
		"GET / 500 until_close 18 1 9": {measuredGet, "HTTP/1.0 500 \r\n\r\nx"},
		"GET / 0 unknown -1 -1 -1":     {measuredGet, "nonsense"},

		"GET /a 200 incomplete 39 1 9, GET /b 0 incomplete 0 -1 9": {get("/a") + get("/b"), measuredOK[:39]},
	} {
		for _, segmentSize := range []int{1, 3, 1 << 20} {
			var got []string
			for _, l := range trackTurns(segmentSize, turns...) {
				got = append(got, fmt.Sprintf("%s %s %d %s %d %d %d", l.Method, l.Path, l.Status, l.Outcome, l.Bytes, l.FirstByte, l.LastByte))
			}
			if strings.Join(got, ", ") != want {
				t.Errorf("in segments of %d bytes: got %q, want %q", segmentSize, got, want)
			}
		}
	}
}

func TestTrackTooLongPipeline(t *testing.T) {
	lines := trackTurns(1<<20, strings.Repeat(measuredGet, maxOpen+1), measuredOK,
		"GET /last HTTP/1.1\r\n\r\n", strings.Repeat(measuredOK, maxOpen+1))
	if len(lines) != maxOpen+2 || lines[maxOpen].Path != "" || lines[maxOpen+1].Path != "/last" {
		t.Errorf("got %d lines, which end with %+v", len(lines), lines[len(lines)-2:])
	}
}

func FuzzTrackRequests(f *testing.F) {
	f.Add("GET /a?b HTTP/1.1\r\n\r\n", measuredOK, uint8(0))
	f.Add("GET /"+strings.Repeat("a", 2*requestlog.MaxPath)+" HTTP/1.1\r\n\r\n", "HTTP/1.1 101 \r\n\r\n", uint8(99))
	f.Fuzz(func(t *testing.T, requests, responses string, size uint8) {
		for _, l := range trackTurns(1+int(size), requests, responses) {
			if text := l.Method + l.Path; len(text) > requestlog.MaxPath || strings.ContainsAny(text, "? \r\n") {
				t.Errorf("the line has more than a method and a path: %q", text)
			}
		}
	})
}
