package session

import (
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
)

const (
	measuredGet = "GET / HTTP/1.1\r\n\r\n"
	measuredOK  = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
)

func newMeasuredSession() *Session {
	return New(NewConfig(&configs.Service{Session: configs.Session{Replay: configs.ReplayNothing, Framing: configs.FramingHTTP}}))
}

func TestMeasure(t *testing.T) {
	type classes = [len(StatusClasses)]uint64
	const post = "POST / HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n"
	for _, c := range []struct {
		name    string
		turns   []string // of the client and the server in turn, a second apart
		classes classes
		seconds float64
	}{
		{"late body", []string{measuredGet, "HTTP/1.1 404 \r\nContent-Length: 1\r\n\r\n", "", "x"}, classes{3: 1}, 1},
		{"late end of the head", []string{measuredGet, "HTTP/1.1 304 \r\n", "", "\r\n"}, classes{2: 1}, 3},
		{"pipeline", []string{measuredGet + measuredGet, measuredOK, measuredGet, measuredOK + measuredOK}, classes{1: 3}, 1 + 3 + 1},
		{"interim response", []string{post, "HTTP/1.1 100 Continue\r\n\r\n", "x", measuredOK}, classes{1: 1}, 3},
		{"upgrade", []string{measuredGet, "HTTP/1.1 101 \r\n\r\n" + measuredOK}, classes{0: 1}, 1},
		{"no length", []string{measuredGet, "HTTP/1.0 503 \r\n\r\n" + measuredOK}, classes{4: 1}, 1},
		{"invalid code", []string{measuredGet, "HTTP/1.1 999 \r\n\r\n"}, classes{4: 1}, 1},
		{"no request", []string{measuredGet, measuredOK + measuredOK}, classes{1: 1}, 1},
		{
			"too long a pipeline",
			[]string{strings.Repeat(measuredGet, maxOpen+1), measuredOK, measuredGet, strings.Repeat(measuredOK, maxOpen), "", measuredOK},
			classes{1: maxOpen + 2}, 1 + 3*(maxOpen-1) + 3,
		},
	} {
		for _, segmentSize := range []int{1, 1 << 20} {
			var got ResponseCounts
			s := newMeasuredSession()
			for i, turn := range c.turns {
				s.Measure(time.Duration(1+i)*time.Second, &got, nil)
				for segment := range slices.Chunk([]byte(turn), segmentSize) {
					s.Read(Direction(i%2), segment)
				}
			}
			if got.Classes != c.classes || got.Seconds != c.seconds {
				t.Errorf("%s, in segments of %d bytes: got %+v, want %v in %v s", c.name, segmentSize, got, c.classes, c.seconds)
			}
		}
	}
}

func TestMeasureAllocatesNothing(t *testing.T) {
	var counts ResponseCounts
	s, request, response := newMeasuredSession(), []byte(measuredGet), []byte(measuredOK)
	allocations := testing.AllocsPerRun(100, func() {
		s.Measure(time.Second, &counts, nil)
		s.Read(Requests, request)
		s.Measure(time.Second+TimeBounds[1], &counts, nil)
		s.Read(Responses, response)
	})
	if allocations > 0 || counts.Buckets[1] == 0 {
		t.Errorf("%v allocations for each request, and the buckets %v", allocations, counts.Buckets)
	}
}
