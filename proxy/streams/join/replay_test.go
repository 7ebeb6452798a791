package join

import (
	"regexp"
	"testing"
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/conn"
)

// fixture plays a server against a replay.
type fixture struct {
	*testing.T
	replay
	journal []session.Exchange
	now     time.Time

	isComplete bool
	failure    FailureReason
}

func rehearse(t *testing.T, journal ...session.Exchange) *fixture {
	for i := range journal {
		journal[i].ID = uint64(2*i + 1)
	}
	r := &fixture{T: t, journal: journal, now: time.Unix(1, 0)}
	r.replay = replay{masks: []*regexp.Regexp{regexp.MustCompile(`host=(?P<masked>\w+)\n`)}}
	r.pass(0)
	return r
}

func exchange(request, response string) session.Exchange {
	return session.Exchange{Request: []byte(request), Response: []byte(response)}
}

func (f *fixture) pass(d time.Duration) {
	f.now = f.now.Add(d)
	f.isComplete, _, f.failure = f.advance(f.now, f.journal)
}

// serve checks what the server has got since its last response, and answers.
func (f *fixture) serve(want, response string) {
	f.Helper()
	if got := string(f.unacked); got != want {
		f.Fatalf("the server gets %q, want %q", got, want)
	}
	f.recordAcked(f.written)
	f.receive(conn.Segment{Seq: f.received, Data: []byte(response)})
	f.pass(0)
}

func (f *fixture) want(isComplete bool, failure FailureReason) {
	f.Helper()
	if f.isComplete != isComplete || f.failure != failure {
		f.Fatalf("complete: %v, failure %q; want %v, %q", f.isComplete, f.failure, isComplete, failure)
	}
}

func TestReplayGoesInStep(t *testing.T) {
	r := rehearse(t, exchange("", "host=one\n"), exchange("USER a\n", "331\n"), exchange("PASS b\n", "230\n"))
	r.serve("", "host=another")
	r.serve("", "\n")
	r.serve("USER a\n", "331")
	r.serve("", "\n")
	r.want(false, "")
	r.serve("PASS b\n", "230\n")
	r.want(true, "")

	r.journal = append(r.journal[1:], session.Exchange{ID: 9, Request: []byte("CWD c\n"), Pattern: `250 .*\n`})
	r.pass(0)
	r.serve("CWD c\n", "250 any")
	r.want(false, "")
	r.serve("", "\n")
	r.want(true, "")

	r.serve("", "421 goodbye\n")
	r.want(false, "")
}

func TestReplayStopsAtRefusal(t *testing.T) {
	r := rehearse(t, exchange("AUTH a\n", "+OK\n"), exchange("SELECT 1\n", "+OK\n"))
	r.serve("AUTH a\n", "-ERR\n")
	r.pass(differenceTimeout)
	r.want(false, ResponseDiffers)
	r.serve("", "")
}

func TestReplayNeedsAllBytes(t *testing.T) {
	r := rehearse(t, exchange("", "hello\n"))
	r.receive(conn.Segment{Seq: 1, Data: []byte("ello\n")})
	r.pass(0)
	r.want(false, "")
	r.receive(conn.Segment{Seq: 0, Data: []byte("h")})
	r.pass(0)
	r.want(true, "")
}
