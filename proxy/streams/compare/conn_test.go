package compare

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/types/conn"
)

const (
	// firstResponse makes the servers' numbers wrap around within each script.
	firstResponse uint32 = 1<<32 - 8
	firstRequest  uint32 = 1000
	fullBudget           = 1 << 20
)

// script passes a Conn the compare events that the data plane would send. Leg 0 is the primary. e2e/model tests Conn with the real
// core; a script shows what Conn concludes in one case.
type script struct {
	t            *testing.T
	conn         *Conn
	key          conn.DigestKey
	compareEvent conn.CompareEvent
	streams      [2][]byte // what each server has sent
	hasStore     bool      // the data plane's store keeps the bytes; otherwise only their digests are left
	request      uint32    // number of the client's next byte
	hasAsked     bool      // the client has sent data since the last response
	now          time.Time
}

// newScript begins a connection. At the end of the test, it checks that the Conn returns all its memory.
func newScript(t *testing.T, rules Config) *script {
	s := &script{t: t, request: firstRequest, now: time.Unix(1, 0)}
	for i := range s.key.Word {
		s.key.Word[i] = uint64(2*i+1) * 0x9e3779b97f4a7c15
	}
	s.compareEvent = conn.CompareEvent{
		ContiguousEnd: [2]uint32{firstResponse, firstResponse}, EqualTo: firstResponse, DigestedTo: firstResponse, Delivered: firstResponse, Contiguous: firstResponse,
		Releasable:    firstResponse,
		FirstResponse: firstResponse, FirstRequest: firstRequest, Proving: true,
	}
	budget := &MemoryBudget{Free: fullBudget}
	s.conn = NewConn(&rules, &s.key, s, budget, &s.compareEvent)
	t.Cleanup(func() {
		if s.conn.Close(); budget.Free != fullBudget {
			t.Errorf("the closed connection keeps %d bytes of the budget", fullBudget-budget.Free)
		}
	})
	return s
}

// ask sends a request of a client that has all delivered bytes.
func (s *script) ask(text string) {
	v := s.compareEvent
	v.From, v.Turn, v.Ack, v.Seq, v.Data = conn.Client, true, v.Delivered, s.request, []byte(text)
	v.BeginsExchange = !s.hasAsked
	s.request += uint32(len(text))
	s.hasAsked = true
	s.conn.Observe(&v)
}

// answer sends a segment of a server.
func (s *script) answer(leg int, text string) { s.answerInPart(leg, text, len(text)) }

// answerInPart sends a segment of which the daemon gets only the first bytes. Like the data plane, it compares the streams
// where the segment reaches the other leg's contiguous end.
func (s *script) answerInPart(leg int, text string, copied int) {
	v, other := &s.compareEvent, len(s.streams[1-leg])
	seq, wasBehind := v.ContiguousEnd[leg], len(s.streams[leg]) < other
	s.streams[leg] = append(s.streams[leg], text...)
	s.hasAsked = s.hasAsked && leg != v.VisibleLeg
	v.ContiguousEnd[leg] = seq + uint32(len(text))
	if leg == 0 && !v.GateClosed && !s.hasStore {
		v.DigestedTo = v.ContiguousEnd[0]
	}
	if v.State == conn.ProofEqual && wasBehind && len(s.streams[leg]) >= other {
		if bytes.HasPrefix(s.streams[leg], s.streams[1-leg]) {
			s.prove(other)
		} else {
			v.State = conn.ProofDisputed
		}
	}
	if !v.GateClosed {
		v.Delivered, v.Contiguous, v.Releasable = v.ContiguousEnd[0], v.ContiguousEnd[0], v.ContiguousEnd[0]
	}
	withData := *v
	withData.From, withData.Seq, withData.Data = leg, seq, []byte(text[:copied])
	s.conn.Observe(&withData)
}

// Stored implements Store.
func (s *script) Stored(_ *conn.CompareEvent, leg int, from, to uint32) []byte {
	if !s.hasStore {
		return nil
	}
	return s.streams[leg][from-firstResponse : to-firstResponse]
}

// prove records that the first bytes of both streams are equal.
func (s *script) prove(length int) {
	s.compareEvent.EqualTo = firstResponse + uint32(length)
	s.compareEvent.DigestedTo = conn.Later(s.compareEvent.DigestedTo, s.compareEvent.EqualTo)
	if s.compareEvent.GateClosed {
		s.compareEvent.Releasable = s.compareEvent.EqualTo
	}
}

// decide lets time pass, and returns the Conn's result.
func (s *script) decide(after time.Duration) Result {
	s.now = s.now.Add(after)
	return s.conn.Decide(s.now)
}

// wantEqualAt checks that a verdict joins the streams after these numbers of bytes. If it has a balance, that must be right.
func (s *script) wantEqualAt(have *conn.Command, lengths [2]int, barrier int) {
	s.t.Helper()
	want := conn.Command{Kind: conn.CommandSame, FailoverBarrier: firstResponse + uint32(barrier)}
	for l, n := range lengths {
		want.At[l] = firstResponse + uint32(n)
	}
	want.From = want.At[0]
	if same := s.compareEvent.EqualTo; have != nil && have.From == same || conn.Before(want.At[0], s.compareEvent.DigestedTo) {
		sum := func(l int) uint64 { return s.key.Sum(same, s.streams[l][same-firstResponse:lengths[l]]) }
		want.From, want.Balance = same, sum(0)-sum(1)
	}
	if have == nil || *have != want {
		s.t.Fatalf("the verdict is %+v, want %+v", have, want)
	}
}

// wantDifference checks that a result reports a difference, and passes its verdict to the data plane.
func (s *script) wantDifference(r Result, state conn.ProofState) {
	s.t.Helper()
	kind := conn.CommandDiffers
	if state == conn.ProofDiverged {
		kind = conn.CommandDiverged
	}
	if r.Difference == nil || r.Verdict == nil || r.Verdict.Kind != kind {
		s.t.Fatalf("the difference is %+v and the verdict %+v, want a difference and state %d", r.Difference, r.Verdict, state)
	}
	s.compareEvent.State = state
	s.conn.Observe(&s.compareEvent)
}

func (s *script) wantNoVerdict() {
	s.t.Helper()
	if v := s.decide(time.Hour).Verdict; v != nil {
		s.t.Fatalf("the verdict is %+v, want none", v)
	}
}

var idMask = NewMasks(regexp.MustCompile(`id=[0-9]+`))

func TestMaskCoversTextsOfDifferentLengths(t *testing.T) {
	for name, responses := range map[string][2]string{
		"longer shadow":  {"hello id=7 bye", "hello id=1234 bye"},
		"shorter shadow": {"hello id=1234 bye", "hello id=7 bye"}, // the data plane never compares these
	} {
		t.Run(name, func(t *testing.T) {
			s := newScript(t, Config{Masks: idMask, Boundary: configs.BoundaryNone})
			s.answer(0, responses[0])
			s.answer(1, responses[1])
			r := s.decide(0)
			s.wantEqualAt(r.Verdict, [2]int{len(responses[0]), len(responses[1])}, strings.Index(responses[0], " bye"))
			if r.Difference != nil {
				t.Errorf("masked text is reported: %+v", r.Difference)
			}
		})
	}
}

func TestShadowThatLagsCostsNoMemoryUntilItDiffers(t *testing.T) {
	s := newScript(t, Config{Masks: idMask, Boundary: configs.BoundaryNone})
	s.answer(0, "hello wor")
	s.answer(0, "ld id=1234 bye")
	s.answer(1, "hel")
	s.answer(1, "lo world ")
	s.wantNoVerdict()
	if n := testing.AllocsPerRun(10, func() { s.decide(0) }); n > 0 {
		t.Errorf("Decide allocates %v times while the copies are equal", n)
	}
	s.answer(1, "id=7 bye")
	s.wantEqualAt(s.decide(0).Verdict, [2]int{len(s.streams[0]), len(s.streams[1])}, len("hello world id=1234"))
}

func TestUnseenBytesAreNotEqual(t *testing.T) {
	const seen = "hello id=1 and "
	t.Run("no copy", func(t *testing.T) {
		s := newScript(t, Config{Masks: idMask, Boundary: configs.BoundaryNone})
		s.answer(0, "hello id=1 bye")
		s.answerInPart(1, "hello id=2 bye", 0)
		s.wantDifference(s.decide(0), conn.ProofDiverged)
	})
	t.Run("copy of the head", func(t *testing.T) {
		s := newScript(t, Config{Masks: idMask, Boundary: configs.BoundaryNone})
		s.answerInPart(0, "hello id=1 and yes", len(seen))
		s.answerInPart(1, "hello id=2 and no!", len(seen))
		s.wantEqualAt(s.decide(0).Verdict, [2]int{len(seen), len(seen)}, len("hello id=1"))
	})
}

const (
	get  = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
	post = "POST / HTTP/1.1\r\nHost: a\r\n\r\n"
	head = "HEAD / HTTP/1.1\r\nHost: a\r\n\r\n"
)

func TestEndOfResponseIsBoundary(t *testing.T) {
	const primary, shadow = "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\none", "HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\nanother"
	s := newScript(t, Config{Boundary: configs.BoundaryHTTP})
	s.ask(get)
	s.answer(0, primary)
	s.answer(1, shadow[:len(shadow)-1])
	s.wantDifference(s.decide(0), conn.ProofDiffers)
	s.wantNoVerdict()
	s.answer(1, shadow[len(shadow)-1:])
	s.wantEqualAt(s.decide(0).Verdict, [2]int{len(primary), len(shadow)}, len(primary))
}

func TestNoBoundarySkipsResponseToWrite(t *testing.T) {
	const one, two = "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n1", "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n2"
	exchange := func(s *script, requests, primary, shadow string) *script {
		s.ask(requests)
		s.answer(0, primary)
		s.answer(1, shadow)
		return s
	}
	rules := Config{Boundary: configs.BoundaryHTTP}

	s := exchange(newScript(t, rules), post+get, one+one, two+one)
	s.wantDifference(s.decide(0), conn.ProofDiverged)

	s = exchange(newScript(t, rules), get+post+get, one+one+one, two+two+two)
	s.wantEqualAt(s.decide(0).Verdict, [2]int{len(one), len(one)}, len(one))

	s = exchange(newScript(t, rules), post, one, one) // an equal write does not make later differences final
	exchange(s, get, one, two)
	s.wantEqualAt(s.decide(0).Verdict, [2]int{2 * len(one), 2 * len(one)}, 2*len(one))
}

func TestResponseToHeadEndsWithItsHeader(t *testing.T) {
	const primary, shadow = "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n", "HTTP/1.1 200 OK\r\nContent-Length: 70\r\n\r\n"
	play := func(request string) *script {
		s := newScript(t, Config{Boundary: configs.BoundaryHTTP})
		s.ask(request)
		s.answer(0, primary)
		s.answer(1, shadow)
		return s
	}
	s := play(head)
	s.wantEqualAt(s.decide(0).Verdict, [2]int{len(primary), len(shadow)}, len(primary))
	s = play(get) // the same bytes lack their bodies
	s.wantDifference(s.decide(0), conn.ProofDiffers)
}

// A body may contain what looks like the head of a response, as a web archive does.
func TestMaskForHeadsSparesBodies(t *testing.T) {
	date := regexp.MustCompile(`(?P<head>HTTP/1\.1 200) OK\r\nDate:(?P<masked>[^\r]*)`)
	response := func(date, body string) string {
		return fmt.Sprintf("HTTP/1.1 200 OK\r\nDate: %s\r\nContent-Length: %d\r\n\r\n%s", date, len(body), body)
	}
	play := func(hasFramer bool, primary, shadow string) Result {
		s := newScript(t, Config{Boundary: configs.BoundaryNone, Masks: NewMasks(date)})
		for i := range 2 {
			if i == 1 && !hasFramer {
				s.restart()
			}
			s.ask(get)
			s.answer(0, response("Wed", "equal"))
			s.answer(1, response("Wed", "equal"))
		}
		s.ask(get)
		s.answer(0, primary)
		s.answer(1, shadow)
		if r := s.decide(0); r.Verdict != nil {
			return r
		}
		return s.decide(maskTimeout)
	}
	for _, hasFramer := range []bool{true, false} {
		thu, fri := response("Thu", "text"), response("Fri", "text")
		if r := play(hasFramer, thu, fri); r.Difference != nil || r.Verdict.Kind != conn.CommandSame {
			t.Errorf("dates in the heads, framer %v: %+v, %+v, want no difference", hasFramer, r.Difference, r.Verdict)
		}
		if r := play(hasFramer, response("Sat", thu), response("Sat", fri)); r.Difference == nil {
			t.Errorf("dates in the bodies, framer %v: %+v, want a difference", hasFramer, r)
		}
	}
}

// restart replaces the Conn by that of a new daemon.
func (s *script) restart() {
	s.conn.Close()
	s.conn = NewConn(s.conn.rules, &s.key, s, s.conn.budget, &s.compareEvent)
	s.conn.Observe(&s.compareEvent)
}

func TestMissedResponseIsNoDifference(t *testing.T) {
	play := func(rules Config) Result {
		s := newScript(t, rules)
		s.answer(0, "hello id=1 bye")
		s.restart()
		s.answer(1, "hello id=2 bye")
		return s.decide(0)
	}
	r := play(Config{Masks: idMask, Boundary: configs.BoundaryNone})
	if r.Difference != nil || r.Verdict == nil || r.Verdict.Kind != conn.CommandDiverged || !r.Verdict.Uncompared {
		t.Errorf("the difference is %+v and the verdict %+v, want only the end of the proof", r.Difference, r.Verdict)
	}
	for name, rules := range map[string]Config{"no masks": {}, "a strict service": {Masks: idMask, Strict: true}} {
		if r := play(rules); r.Difference == nil || r.Verdict.Uncompared {
			t.Errorf("%s: the difference is %+v and the verdict %+v, want a difference", name, r.Difference, r.Verdict)
		}
	}
}

func TestWhoWaitsWhileAMaskMayStillMatch(t *testing.T) {
	for name, tc := range map[string]struct {
		rules Config
		waits bool
	}{
		"a stateless service": {rules: Config{Masks: idMask, Boundary: configs.BoundaryNone}},
		"a dialogue":          {rules: Config{Masks: idMask, Boundary: configs.BoundaryNone, Dialogue: true}, waits: true},
		"a strict service":    {rules: Config{Masks: idMask, Boundary: configs.BoundaryNone, Strict: true}, waits: true},
	} {
		s := newScript(t, tc.rules)
		s.compareEvent.GateClosed = true
		s.answer(0, "id=1")
		s.answer(1, "id=2")
		verdict := s.decide(0).Verdict
		if waits := verdict == nil; waits != tc.waits || !waits && verdict.Kind != conn.CommandUndecided {
			t.Errorf("%s: the verdict is %+v, but should the client wait: %v", name, verdict, tc.waits)
		}
	}
}

// Without a daemon, the data plane ends a dispute by itself. The next daemon finds the copies.
func TestDifferenceWithoutDaemonIsReported(t *testing.T) {
	s := newScript(t, Config{Masks: idMask, Boundary: configs.BoundaryNone})
	s.answer(0, "yes")
	s.compareEvent.State, s.compareEvent.Uncompared = conn.ProofDiffers, true
	s.answer(1, "no!")
	s.decide(0)
	if r := s.decide(maskTimeout); r.Difference == nil || r.Verdict.Uncompared {
		t.Errorf("the difference is %+v and the verdict %+v, want a difference", r.Difference, r.Verdict)
	}
}

// A daemon that is behind with its compare events must not take the time since a verdict for the data plane's refusal.
func TestOnlyAViewShowsARefusal(t *testing.T) {
	s := newScript(t, Config{Masks: idMask, Boundary: configs.BoundaryNone})
	const length, barrier = len("id=1 bye"), len("id=1")
	s.answer(0, "id=1 bye")
	s.answer(1, "id=2 bye")
	s.wantEqualAt(s.decide(0).Verdict, [2]int{length, length}, barrier)
	s.wantEqualAt(s.decide(time.Hour).Verdict, [2]int{length, length}, barrier)

	unchanged := s.compareEvent
	unchanged.AfterSame = true
	s.conn.Observe(&unchanged)
	if verdict := s.decide(verdictTimeout).Verdict; verdict == nil || verdict.Kind != conn.CommandDiffers {
		t.Errorf("after a refusal the verdict is %+v, want a difference", verdict)
	}
}

func TestTurnIsBoundary(t *testing.T) {
	play := func(t *testing.T, shadow string) *script {
		s := newScript(t, Config{Boundary: configs.BoundaryTurn})
		s.ask("time\n")
		s.answer(0, "12:00:00\n")
		s.answer(1, shadow)
		s.wantDifference(s.decide(0), conn.ProofDiffers)
		s.wantNoVerdict() // silence is no boundary
		s.ask("next\n")
		return s
	}
	t.Run("after responses of the same length", func(t *testing.T) {
		s := play(t, "12:00:01\n")
		s.wantEqualAt(s.decide(0).Verdict, [2]int{9, 9}, 9)
	})
	t.Run("but not after others", func(t *testing.T) { play(t, "12:00:01.5\n").wantNoVerdict() })
	t.Run("nor if the next response makes up for a shorter one", func(t *testing.T) {
		s := play(t, "12:00\n")
		s.answer(1, "ok\n")
		s.ask("more\n")
		s.wantNoVerdict()
	})
	t.Run("nor if the data plane lacks the rest of a response", func(t *testing.T) {
		s := newScript(t, Config{Boundary: configs.BoundaryTurn})
		s.ask("time\n")
		s.answer(0, "12:00:00\n")
		s.answer(1, "12:00:01.")
		s.wantDifference(s.decide(0), conn.ProofDiffers)
		s.compareEvent.LacksBytes = true
		s.ask("next\n")
		s.wantNoVerdict()
	})
}

func TestShortSegmentIsNotSplit(t *testing.T) {
	wantRelease := func(t *testing.T, r Result, want string) {
		t.Helper()
		if len(r.Releases) != 1 || r.Releases[0].Seq != firstResponse || string(r.Releases[0].Data) != want {
			t.Fatalf("the releases are %+v, want only %q", r.Releases, want)
		}
	}
	provenInPart := func(t *testing.T) *script {
		s := newScript(t, Config{Boundary: configs.BoundaryNone})
		s.compareEvent.GateClosed = true
		s.answer(1, "hello ")
		s.answer(0, "hello world")
		if r := s.decide(0); len(r.Releases) > 0 || !r.Again {
			t.Fatalf("the result is %+v, want it to wait for the rest of the segment", r)
		}
		return s
	}
	t.Run("when the shadow completes it", func(t *testing.T) {
		s := provenInPart(t)
		s.answer(1, "world")
		wantRelease(t, s.decide(0), "hello world")
	})
	t.Run("unless the shadow waits", func(t *testing.T) { wantRelease(t, provenInPart(t).decide(segmentTimeout), "hello ") })
	t.Run("unless it is part of a long response", func(t *testing.T) {
		s := provenInPart(t)
		s.answer(0, strings.Repeat("!", shortSegment))
		wantRelease(t, s.decide(0), "hello ")
	})
}

// FuzzCopies compares copies with an array. Three bytes of the input are an operation, a position and a length.
func FuzzCopies(f *testing.F) {
	f.Add(firstResponse, uint16(60000), []byte{0, 10, 5, 0, 20, 5, 0, 0, 40, 2, 12, 0, 3, 200, 0, 1, 5, 50})
	f.Add(uint32(0), uint16(2*costOf([]byte{0})+20), []byte{0, 10, 5, 0, 0, 40, 2, 10, 0, 0, 30, 9})
	f.Fuzz(func(t *testing.T, first uint32, limit uint16, operations []byte) {
		var s streamCopy
		var want [512]byte // 0: unseen
		budget := MemoryBudget{Free: int(limit)}
		for i := 0; i+2 < len(operations); i += 3 {
			at, length, was := int(operations[i+1]), int(operations[i+2]), want
			switch operations[i] % 4 {
			case 0, 1:
				mark, hasRoom := byte(1+i/3%255), budget.Free >= length*costOf([]byte{0})
				data := bytes.Repeat([]byte{mark}, length)
				s.add(&budget, chunk{seq: first + uint32(at), data: data})
				clear(data) // the caller reuses its buffer
				have := contentOf(t, &s, first)
				for n := at; n < at+length; n++ {
					if was[n] == 0 && (hasRoom || have[n] != 0) {
						want[n] = mark
					}
				}
			case 2:
				s.dropBefore(&budget, first+uint32(at))
				have := contentOf(t, &s, first)
				for n := range at { // only the chunk that reaches beyond `at` may stay
					if have[n] == 0 || bytes.IndexByte(have[n:at+1], 0) >= 0 {
						want[n] = 0
					}
				}
			case 3:
				s.shift(uint32(at - length))
				first += uint32(at - length)
			}
			if have := contentOf(t, &s, first); have != want {
				t.Fatalf("after operation %d the copies are\n%v, want\n%v", i/3, have, want)
			}
			if budget.Free < 0 || budget.Free+s.size != int(limit) {
				t.Fatalf("after operation %d, %d bytes are free and %d used of %d", i/3, budget.Free, s.size, limit)
			}
			untilGap, _, _ := bytes.Cut(want[at:], []byte{0})
			if have := s.appendTo(nil, first+uint32(at), first+uint32(len(want))); !bytes.Equal(have, untilGap) {
				t.Fatalf("after operation %d the bytes from %d are %v, want %v", i/3, at, have, untilGap)
			}
		}
		if s.dropAll(&budget); budget.Free != int(limit) {
			t.Fatalf("%d of %d bytes are free at the end", budget.Free, limit)
		}
	})
}

// contentOf returns the bytes of the copies from a number on, with zeros for unseen ones.
func contentOf(t *testing.T, s *streamCopy, first uint32) (content [512]byte) {
	for n := 0; n < len(content); {
		part, unseen := s.next(first+uint32(n), first+uint32(len(content)))
		if len(part.data)+unseen == 0 {
			t.Fatalf("next returns neither bytes nor a gap at %d", n)
		}
		n += copy(content[n:], part.data) + unseen
	}
	return content
}

func TestStoreCompletesCopies(t *testing.T) {
	const primary, shadow = "hello id=1 bye", "hello id=22 bye"
	s := newScript(t, Config{Masks: idMask})
	s.compareEvent.GateClosed, s.hasStore = true, true
	s.answerInPart(0, primary, 3)
	s.answerInPart(1, shadow, 0)
	s.wantEqualAt(s.decide(0).Verdict, [2]int{len(primary), len(shadow)}, len("hello id=1"))

	s.compareEvent.State = conn.ProofEqual
	s.prove(len(primary))
	s.restart()
	if r := s.decide(0); len(r.Releases) != 1 || string(r.Releases[0].Data) != primary {
		t.Errorf("the next daemon releases %+v, want the primary's bytes", r.Releases)
	}
}

// The data plane has only digests of the next response, so it can go on at the boundary only if it learns their balance.
func TestBoundaryBeforeMark(t *testing.T) {
	const response = "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n"
	play := func(copied int) *script {
		s := newScript(t, Config{Boundary: configs.BoundaryHTTP})
		s.ask(get)
		s.answer(0, response+"one")
		s.answerInPart(1, response+"two", copied)
		s.ask(get)
		s.answer(0, response)
		return s
	}
	s, length := play(len(response)+3), len(response)+3
	s.wantEqualAt(s.decide(0).Verdict, [2]int{length, length}, length)
	s = play(len(response) + 1)
	s.wantDifference(s.decide(0), conn.ProofDiffers)
}

func TestRecheckReleasesFIN(t *testing.T) {
	s := newScript(t, Config{Strict: true})
	s.compareEvent.From, s.compareEvent.RecheckAfter = conn.Client, 50*time.Millisecond
	s.conn.Observe(&s.compareEvent)
	for _, after := range []time.Duration{0, 40 * time.Millisecond} {
		if r := s.decide(after); r.Verdict != nil || !r.Again {
			t.Fatalf("the result before the recheck is due is %+v", r)
		}
	}
	if r := s.decide(20 * time.Millisecond); r.Verdict == nil || r.Verdict.Kind != conn.CommandRecheck {
		t.Fatalf("the result when the recheck is due is %+v", r)
	}
	if r := s.decide(time.Second); r.Verdict != nil || r.Again {
		t.Errorf("the result after the recheck is %+v", r)
	}
}
