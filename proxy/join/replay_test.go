package join

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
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

func rehearse(t *testing.T, replaysAll bool, journal ...session.Exchange) *rehearsal {
	for i := range journal {
		journal[i].ID = uint64(2*i + 1)
	}
	r := &rehearsal{T: t, journal: journal, now: time.Unix(1, 0)}
	r.replay = replay{replaysAll: replaysAll, masks: []*regexp.Regexp{regexp.MustCompile(`host=(?P<masked>\w+)\n`)}}
	r.pass(0)
	return r
}

func exchange(request, response string) session.Exchange {
	return session.Exchange{Request: []byte(request), Response: []byte(response), Length: len(response)}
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
	r := rehearse(t, false, exchange("", "host=one\n"), exchange("USER a\n", "331\n"), exchange("PASS b\n", "230\n"))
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
	r := rehearse(t, false, exchange("AUTH a\n", "+OK\n"), exchange("SELECT 1\n", "+OK\n"))
	r.serve("AUTH a\n", "-ERR\n")
	r.pass(differenceTimeout)
	r.want(false, ResponseDiffers)
	r.serve("", "")
}

func TestReplayNeedsAllBytes(t *testing.T) {
	r := rehearse(t, false, exchange("", "hello\n"))
	r.receive(conn.Segment{Seq: 1, Data: []byte("ello\n")})
	r.pass(0)
	r.want(false, "")
	r.receive(conn.Segment{Seq: 0, Data: []byte("h")})
	r.pass(0)
	r.want(true, "")
}

func TestReplayOfAllInputWaitsForPrompts(t *testing.T) {
	login := []session.Exchange{exchange("", "login: "), exchange("a\n", "Password: "), exchange("b\n", "$ ")}
	r := rehearse(t, true, login...)
	r.serve("", "login: ")
	r.serve("a\n", "unknown\nlogin: ")
	r.pass(promptPause)
	r.serve("", "")
	r.pass(responseTimeout)
	r.want(false, ResponseDiffers)

	r = rehearse(t, true, login...)
	r.serve("", "login: Pass") // a part of the next response comes early
	r.serve("a\n", "word: ")
	r.serve("b\n", "$ ")
	r.want(true, "")
}

func TestReplayOfAllInputEndsWithEqualResponse(t *testing.T) {
	r := rehearse(t, true, exchange("date\n", "Monday\n$ "))
	r.serve("date\n", "Tuesday\n$ ")
	r.pass(time.Hour)
	r.want(false, "")

	long := strings.Repeat("x", 2*maxUnmatched) + "\n$ "
	r.journal[0].Response = []byte("$ ")
	r.journal = append(r.journal, session.Exchange{ID: 2, Request: []byte("cat\n"), Response: []byte("xx\n$ "), Length: len(long)})
	r.pass(0)
	r.serve("cat\n", long)
	r.want(true, "")
}

// A command that fails at the new server ends with the same prompt.
func TestOtherOutputOfReplay(t *testing.T) {
	original := session.New(session.NewRules(&configs.Service{Session: configs.Session{Replay: configs.ReplayAll, Limit: 1 << 20}}))
	original.Read(session.Responses, []byte("$ "))
	original.Read(session.Requests, []byte("cd a\n"))
	original.Read(session.Responses, []byte("\n$ "))
	for output, isOther := range map[string]bool{"$ \n$ ": false, "$ no such directory\n$ ": true} {
		r := replay{replaysAll: true, logins: 1}
		r.receive(conn.Segment{Data: []byte(output[:3])})
		r.receive(conn.Segment{Seq: 1, Data: []byte(output[1:])})
		if r.hasOtherOutput(original) != isOther {
			t.Errorf("%q: want %t", output, isOther)
		}
	}
}
