package hang

import (
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

const (
	primary, backup = 0, 1
	limit           = 2 * time.Second
	second          = time.Second
)

// rehearsal runs a Detector against two simulated programs.
type rehearsal struct {
	*Detector
	t         *testing.T
	now       time.Time
	isDeaf    [2]bool // the program reacts to no question
	refuses   [2]bool // its kernel accepts no question
	isAsked   [2]bool
	questions [2]int
	hangs     [2]bool
}

func newRehearsal(t *testing.T, change func(*catalog.Service)) *rehearsal {
	service := &catalog.Service{
		Config:  &configs.Service{Legs: 2, Lag: configs.LagLimits{Limit: limit}, Health: configs.Health{Watch: true}},
		Servers: []catalog.Server{{ID: primary}, {ID: backup}},
	}
	if change != nil {
		change(service)
	}
	return &rehearsal{Detector: New(service), t: t, now: time.Unix(1_000_000, 0)}
}

func stateful(s *catalog.Service)  { s.Config.Stateful = true }
func unwatched(s *catalog.Service) { s.Config.Stateful, s.Config.Health.Watch = true, false }
func single(s *catalog.Service)    { s.Servers[primary].MaxConn, s.Servers[backup].MaxConn = 1, 1 }

// pass lets time pass, in which no client waits.
func (r *rehearsal) pass(d time.Duration) {
	for end := r.now.Add(d); r.now.Before(end); r.now = r.now.Add(StepEvery) {
		for srv := range r.isAsked {
			r.deliver(srv)
		}
		if r.IsIdle() {
			continue
		}
		for _, e := range r.Step(r.now) {
			switch e.Kind {
			case Ask:
				r.isAsked[e.Server] = true
				r.questions[e.Server]++
			case Withdraw:
				r.isAsked[e.Server] = false
			case Hung, Recovered:
				r.hangs[e.Server] = e.Kind == Hung
			}
		}
	}
}

func (r *rehearsal) deliver(srv int) {
	if !r.isAsked[srv] || r.refuses[srv] {
		return
	}
	if r.RecordQuestion(srv); !r.isDeaf[srv] {
		r.isAsked[srv] = false
		r.RecordReaction(srv, r.now)
	}
}

var (
	behindResponse = conn.Wait{Server: primary, Other: backup, IsBehind: true, IsOvertaken: true}
	behindUpload   = conn.Wait{Server: primary, Other: backup, IsBehind: true}
	closedWindow   = conn.Wait{Server: primary, Other: backup}
	ambiguous      = conn.Wait{Server: primary, Other: backup, IsBehind: true, IsOvertaken: true, HasOtherCause: true}
)

// wait lets a client wait for up to its patience, which the data plane reports once a second from lag.limit on. It returns the time
// after which the server was found hung, rounded down to a second, or 0.
func (r *rehearsal) wait(w conn.Wait, patience time.Duration) time.Duration {
	r.pass(limit)
	for w.Waited = limit; w.Waited < patience; w.Waited += second {
		r.RecordWait(r.now, w)
		if r.pass(second); r.hangs[w.Server] {
			return w.Waited
		}
	}
	return 0
}

func (r *rehearsal) wantHung(srv int, want bool) {
	r.t.Helper()
	if r.hangs[srv] != want || r.Verdict(srv).At.IsZero() == want {
		r.t.Fatalf("server %d hangs: %t, verdict %v; want %t", srv, r.hangs[srv], r.Verdict(srv), want)
	}
}

func TestVerdicts(t *testing.T) {
	const never = 0
	fixed := func(s *catalog.Service) { s.Config.Lag.IsFixed = true }
	for name, tc := range map[string]struct {
		service         func(*catalog.Service)
		wait            conn.Wait
		isDeaf, refuses [2]bool
		silence, want   time.Duration
	}{
		"stopped program":                      {wait: behindResponse, isDeaf: [2]bool{true}, want: 3 * second},
		"stopped program, one worker each":     {wait: behindResponse, isDeaf: [2]bool{true, true}, want: 3 * second},
		"stopped program in an upload":         {wait: behindUpload, isDeaf: [2]bool{true}, want: 3 * second},
		"stopped program with a closed window": {wait: closedWindow, isDeaf: [2]bool{true}, want: 3 * second},
		"stuck handlers":                       {wait: behindResponse, want: 16 * limit},
		"both programs pause":                  {wait: closedWindow, isDeaf: [2]bool{true, true}, want: never},
		"an upload, one worker each":           {wait: behindUpload, isDeaf: [2]bool{true, true}, want: 16 * limit},
		"both handlers pause":                  {wait: closedWindow, want: never},
		"the question is not accepted":         {wait: closedWindow, refuses: [2]bool{true}, want: never},
		"a device is not asked":                {service: single, wait: behindResponse, want: 3 * second},
		"an unwatched server is not asked":     {service: unwatched, wait: behindResponse, want: 3 * second},
		"odd client, healthy server":           {wait: ambiguous, want: never},
		"odd client, healthy device":           {service: single, wait: ambiguous, want: never},
		"odd client, stopped program":          {wait: ambiguous, isDeaf: [2]bool{true}, want: 3 * second},
		"odd client, stuck stateful server":    {service: stateful, wait: ambiguous, want: 16 * limit},
		"after a slow response":                {wait: behindResponse, isDeaf: [2]bool{true}, silence: 5 * second, want: 15 * second},
		"after a very slow response":           {wait: behindResponse, isDeaf: [2]bool{true}, silence: time.Hour, want: 30 * second},
		"the operator's limit stays":           {service: fixed, wait: behindResponse, isDeaf: [2]bool{true}, silence: time.Hour, want: 3 * second},
	} {
		r := newRehearsal(t, tc.service)
		r.isDeaf, r.refuses = tc.isDeaf, tc.refuses
		r.RecordSilence(tc.silence)
		if got := r.wait(tc.wait, 5*time.Minute); got != tc.want || r.hangs[backup] {
			t.Errorf("%s: hung after %v, want %v; the backup hangs: %t", name, got, tc.want, r.hangs[backup])
		}
		if mayAsk := r.servers[primary].mayAsk; mayAsk != (r.questions[primary] > 0) || !mayAsk && r.questions[backup] > 0 {
			t.Errorf("%s: questions %v", name, r.questions)
		}
		if r.pass(hungFor + maxLimit + second); !r.IsIdle() || r.isAsked != [2]bool{} || r.hangs[primary] {
			t.Errorf("%s: long after the client has left, asked %v, hung %v", name, r.isAsked, r.hangs)
		}
	}
}

func TestResponsesToOthersSaveFullPool(t *testing.T) {
	r := newRehearsal(t, nil)
	r.isDeaf[primary] = true
	for w := behindResponse; w.Waited < 20*limit; w.Waited += second {
		r.RecordResponse(primary, r.now)
		r.pass(second)
		r.RecordWait(r.now, w)
		r.wantHung(primary, false)
	}
}

func TestProgramsThatResumeTogether(t *testing.T) {
	r := newRehearsal(t, nil)
	r.isDeaf = [2]bool{true, true}
	r.wait(behindUpload, 10*second)
	r.isDeaf[backup] = false
	r.pass(second / 2)
	r.isDeaf[primary] = false
	for range 40 {
		r.pass(StepEvery)
		r.wantHung(primary, false)
	}
}

func TestStarvedDaemonBlamesNobody(t *testing.T) {
	r := newRehearsal(t, nil)
	r.isDeaf[primary] = true
	w := behindResponse
	w.Waited = limit
	r.RecordWait(r.now, w)
	r.pass(2 * StepEvery)
	r.now = r.now.Add(5 * second)
	r.pass(2 * StepEvery)
	r.wantHung(primary, false)
}

func TestHangEnds(t *testing.T) {
	for name, tc := range map[string]struct {
		isStuck bool
		end     func(*rehearsal)
		isOver  bool
	}{
		"reaction":               {end: func(r *rehearsal) { r.isDeaf[primary] = false }, isOver: true},
		"response":               {end: func(r *rehearsal) { r.RecordResponse(primary, r.now) }, isOver: true},
		"restart":                {end: func(r *rehearsal) { r.Forget(primary) }, isOver: true},
		"time":                   {end: func(r *rehearsal) { r.pass(hungFor) }, isOver: true},
		"nothing":                {end: func(r *rehearsal) { r.pass(hungFor - 3*second) }},
		"stuck, and it reacts":   {isStuck: true, end: func(r *rehearsal) { r.RecordReaction(primary, r.now) }},
		"stuck, and it responds": {isStuck: true, end: func(r *rehearsal) { r.RecordResponse(primary, r.now) }, isOver: true},
	} {
		for _, reloads := range []bool{false, true} {
			r := newRehearsal(t, nil)
			r.isDeaf[primary] = !tc.isStuck
			r.wait(behindResponse, time.Minute)
			if r.wantHung(primary, true); reloads {
				verdict := r.Verdict(primary)
				r.Detector, r.isAsked = New(r.service), [2]bool{}
				r.Continue(primary, verdict)
			}
			tc.end(r)
			if r.pass(second); r.hangs[primary] == tc.isOver {
				t.Errorf("%s, reload %t: the server hangs: %t", name, reloads, r.hangs[primary])
			}
		}
	}
}

// A server that may not be asked is soon tried again, because it may only have been slow. If it really hangs, the retries become rare.
func TestRetriesWithoutQuestion(t *testing.T) {
	optedOut := func(s *catalog.Service) { s.Config.Health.Watch = false }
	for name, service := range map[string]func(*catalog.Service){"maxconn": single, "stateless": optedOut, "stateful": unwatched} {
		r := newRehearsal(t, service)
		wantDownFor := func(want time.Duration) {
			t.Helper()
			r.wait(behindResponse, time.Minute)
			r.wantHung(primary, true)
			since := r.Verdict(primary).At
			for r.hangs[primary] {
				r.pass(StepEvery)
			}
			if got := r.now.Sub(since).Truncate(second); got != want {
				t.Errorf("%s: down for %v, want %v", name, got, want)
			}
		}
		for _, want := range []time.Duration{3 * second, 6 * second, 12 * second, 24 * second, hungFor, hungFor} {
			wantDownFor(want)
		}
		r.RecordResponse(primary, r.now)
		r.pass(second)
		wantDownFor(3 * second)
		r.Forget(primary)
		wantDownFor(3 * second)
		if r.questions != [2]int{} {
			t.Errorf("%s: questions %v", name, r.questions)
		}
	}
}

// Only the time in which clients wait counts against the handlers, but they need not be the same clients.
func TestImpatientClients(t *testing.T) {
	r := newRehearsal(t, nil)
	for range 7 {
		r.wait(behindResponse, 5*second)
		r.pass(10 * time.Minute)
		r.wantHung(primary, false)
	}
	if r.wait(behindResponse, 5*second) == 0 {
		t.Fatal("the server is not hung, although clients have waited for 16 times lag.limit")
	}
	r.pass(hungFor)
	if got := r.wait(behindResponse, time.Minute); got != 3*second {
		t.Errorf("the stuck server is tried again, and hung after %v", got)
	}
}

func TestLateBackup(t *testing.T) {
	for isDialogue, want := range map[bool]bool{false: true, true: false} { // a dialogue has waited only for lag.hold
		r := newRehearsal(t, func(s *catalog.Service) {
			if isDialogue {
				s.Config.Profile, s.Config.Boundary, s.Config.Lag.Hold = "telnet", configs.BoundaryNone, limit/10
			}
		})
		r.isDeaf[backup] = true
		if !r.RecordLost(r.now, conn.LegLost{Why: conn.LostLags, Server: backup, Other: primary, IsOvertaken: true}) {
			t.Error("the loss does not count")
		}
		r.pass(5 * second)
		r.wantHung(backup, want)
	}
}

// The daemon may read a connection for a report only after the data plane has dropped the leg, which then no longer seems behind.
func TestOutdatedReportHidesNoWait(t *testing.T) {
	lost := conn.LegLost{Why: conn.LostLags, Wait: behindResponse}
	for isDeaf, waited := range map[bool]time.Duration{true: 0, false: 15 * limit} {
		r := newRehearsal(t, nil)
		r.isDeaf[primary] = isDeaf
		r.wait(behindResponse, waited)
		r.pass(second)
		r.RecordWait(r.now, closedWindow)
		r.RecordLost(r.now, lost)
		r.pass(2 * second)
		r.wantHung(primary, true)
	}
}

func TestLoneReset(t *testing.T) {
	reset := conn.LegLost{Why: conn.LostMissed, Server: backup, Other: primary}
	for name, tc := range map[string]struct {
		service    func(*catalog.Service)
		stoppedFor time.Duration
		counts     time.Duration // 0: the primary hangs instead
	}{
		"the primary awaits input":   {stateful, 0, second},
		"it is stopped for a moment": {stateful, 1700 * time.Millisecond, 3 * second},
		"it hangs":                   {stateful, time.Hour, 0},
		"it cannot be asked":         {unwatched, 0, 7 * second},
	} {
		r := newRehearsal(t, tc.service)
		began, got := r.now, time.Duration(0)
		for r.now.Sub(began) < 20*second && got == 0 {
			if r.RecordLost(r.now, reset) {
				got = r.now.Sub(began)
			}
			for range second / StepEvery {
				r.isDeaf[primary] = r.now.Sub(began) < tc.stoppedFor
				r.pass(StepEvery)
			}
		}
		if got != tc.counts || r.hangs[primary] != (tc.counts == 0) {
			t.Errorf("%s: the reset counts after %v, want %v; the primary hangs: %t", name, got, tc.counts, r.hangs[primary])
		}
	}
}
