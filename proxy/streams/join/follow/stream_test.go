package follow

import (
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/conn"
)

func newHTTPSession() *session.Session {
	return session.New(session.NewConfig(&configs.Service{
		Session: configs.Session{Replay: configs.ReplayNothing, Framing: configs.FramingHTTP, Limit: 1 << 16},
	}))
}

const (
	uploadHead = "PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n"
	firstByte  = 1<<32 - 20 // the numbers wrap around within the head
)

var upload = []byte(uploadHead + strings.Repeat("x", 100000))

func part(from, to int) conn.Segment {
	return conn.Segment{Seq: firstByte + uint32(from), Data: upload[from:to]}
}

// Segments come in any order, twice, and cut differently. Those of the body may be missing.
func TestStreamPutsSegmentsInOrder(t *testing.T) {
	for _, seed := range labtest.Seeds(t, 200) {
		random, s, st := rand.New(rand.NewPCG(seed, 0)), newHTTPSession(), StreamReassembler{Next: firstByte}
		segments := []conn.Segment{part(len(upload)-9, len(upload))}
		for from := 0; from < len(uploadHead); from += 5 {
			segments = append(segments, part(from, from+5), part(from, from+1+random.IntN(12)))
		}
		for _, i := range random.Perm(len(segments)) {
			st.read(s, session.Requests, segments[i])
		}
		if s.Position() != session.AwaitsResponse || st.Next != part(0, len(upload)).End() || !st.Ahead.IsEmpty() {
			t.Fatalf("seed %d: position %d, obstacle %q, %d segments are left", seed, s.Position(), s.Obstacle(), len(st.Ahead.segments))
		}
	}
}

func TestStreamNoticesMissedBytes(t *testing.T) {
	s, st := newHTTPSession(), StreamReassembler{Next: firstByte}
	st.read(s, session.Requests, part(0, 10))
	st.read(s, session.Requests, part(11, len(uploadHead)))
	st.catchUp(s, session.Requests, part(0, 10).End())
	if s.Position() != session.NeedsClient {
		t.Fatalf("a byte that the client will retransmit leads to the position %d", s.Position())
	}
	st.catchUp(s, session.Requests, part(0, 11).End())
	if s.Position() != session.Unknown {
		t.Errorf("a byte that only the server has got leads to the position %d", s.Position())
	}
}

func TestStreamSkipsLongBody(t *testing.T) {
	s, st := newHTTPSession(), StreamReassembler{Next: firstByte}
	st.read(s, session.Requests, part(0, len(uploadHead)))
	if !st.planSkip(s, session.Requests) || st.skipTo != part(0, len(upload)).End() {
		t.Fatalf("the data plane is not told to leave out the body: %+v", st)
	}
	if st.planSkip(s, session.Requests) {
		t.Error("the data plane is told twice")
	}
}

// The budget of sessions relies on Size, however a client cuts its bytes into segments.
func TestQueueCountsItsMemory(t *testing.T) {
	for name, c := range map[string]struct{ length, popped int }{
		"single bytes":                   {1, 0},
		"segments that are rounded up":   {1025, 0},
		"the last of many single bytes":  {1, maxSegments - 1},
		"the last of many full segments": {1000, maxSegments - 1},
	} {
		queues, counted := make([]SegmentQueue, 50), 0
		grown := labtest.HeapGrowth(func() {
			for i := range queues {
				q := &queues[i]
				for seq := range uint32(maxSegments) {
					q.Add(conn.Segment{Seq: seq, Data: upload[:c.length]})
				}
				for range c.popped {
					q.Pop()
				}
				counted += q.Size()
			}
		})
		if grown > counted*5/4 {
			t.Errorf("%s: the queues count %d bytes, but take %d", name, counted, grown)
		}
		runtime.KeepAlive(queues)
	}
}
