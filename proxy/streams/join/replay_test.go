package join

import (
	"regexp"
	"testing"
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/conn"
)

// rehearsal plays a server against a replay.
type rehearsal struct {
	*testing.T
	replay
	journal []session.Exchange
	now     time.Time

	isComplete bool
	failure    Reason
}

func rehearse(t *testing.T, journal ...session.Exchange) *rehearsal {
	for i := range journal {
		journal[i].ID = uint64(2*i + 1)
	}
	r := &rehearsal{T: t, journal: journal, now: time.Unix(1, 0)}
	r.replay = replay{masks: []*regexp.Regexp{regexp.MustCompile(`host=(?P<masked>\w+)\n`)}}
	r.pass(0)
	return r
}

func exchange(request, response string) session.Exchange {
	return session.Exchange{Request: []byte(request), Response: []byte(response)}
}

func (r *rehearsal) pass(d time.Duration) {
	r.now = r.now.Add(d)
	r.isComplete, _, r.failure = r.advance(r.now, r.journal)
}

// serve checks what the server has got since its last response, and answers.
func (r *rehearsal) serve(want, response string) {
	r.Helper()
	if got := string(r.unacked); got != want {
		r.Fatalf("the server gets %q, want %q", got, want)
	}
	r.noteAcked(r.written)
	r.receive(conn.Segment{Seq: r.received, Data: []byte(response)})
	r.pass(0)
}

func (r *rehearsal) want(isComplete bool, failure Reason) {
	r.Helper()
	if r.isComplete != isComplete || r.failure != failure {
		r.Fatalf("complete: %v, failure %q; want %v, %q", r.isComplete, r.failure, isComplete, failure)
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
