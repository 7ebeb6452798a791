package hang

import (
	"time"

	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// StepEvery is the interval at which the caller must call Step, unless the Detector is idle.
const StepEvery = 50 * time.Millisecond

const (
	// A program has answerTime to react to a question. That time is counted in steps, so that a daemon which is starved of processor
	// time blames no server.
	answerTime  = time.Second
	answerSteps = int(answerTime / StepEvery)
	// askOtherSteps is how long the suspect may be silent before the other server is asked too.
	askOtherSteps = answerSteps / 5

	stuckFactor = 16 // as in lag_allowance() of the data plane

	// A program with one worker is silent while it works, so the limit grows to silenceFactor times the longest silence that has ended
	// with a response, up to maxLimit.
	silenceFactor, maxLimit = 3, 30 * time.Second
	// hungFor is how long a server stays hung without a sign of life. Some programs never react to an empty connection.
	hungFor = 30 * time.Second
	// firstRetry replaces hungFor for a server that may not be asked; see verdictLength. The waiting clients leave the server in this time.
	firstRetry = repeatedWithin
	// repeatedWithin is the longest gap between two of the data plane's reports about one wait.
	repeatedWithin = 3 * time.Second
)

// Effect is something that the caller of Step must do for a server.
type Effect struct {
	Kind   EffectKind
	Server int
}

// EffectKind is the kind of an Effect.
type EffectKind uint8

// The values of EffectKind.
const (
	Ask       EffectKind = iota // ask the question, and call RecordQuestion and RecordReaction
	Withdraw                    // stop waiting for the reaction
	Hung                        // the server is now down
	Recovered                   // the health checks decide again
)

// Verdict says that a server hangs. The zero value means that it does not.
type Verdict struct {
	At      time.Time
	IsStuck bool // only a response ends the hang, because the program's handlers are stuck
}

type questionState uint8

const (
	unasked   questionState = iota
	requested               // the caller has been told to ask
	pending                 // the server's kernel has the question
)

// suspicion lasts from a client's wait until the server shows life. The zero value means that the server is not suspected.
type suspicion struct {
	since       time.Time // a sign of life counts from this time
	other       int       // the server that is asked if nothing else shows another program's life, or -1
	isOvertaken bool      // another server has responded to a waiting client
	silentSteps int       // steps in which the question was pending
	blamedSteps int       // those of them in which another program had shown life
}

type server struct {
	mayAsk                 bool
	question               questionState
	respondedAt, reactedAt time.Time
	awaitedAt              time.Time     // the last report that a client is waiting for the server
	unanswered             time.Duration // how long clients have waited for it, behind another server, since its last response
	unansweredAt           time.Time     // the last report that has added to unanswered
	suspicion              suspicion
	verdict                Verdict
	retries                int // verdicts that have expired since the server's last response
	reset                  loneReset
}

// Detector finds the hung servers of one service. It identifies a server by its index in the service.
type Detector struct {
	service *catalog.Service
	servers []server
	silence time.Duration // see RecordSilence
}

// New returns a detector that suspects no server.
func New(service *catalog.Service) *Detector {
	d := &Detector{service: service, servers: make([]server, len(service.Servers))}
	for i := range d.servers { // a device that takes one connection may drop its client for the question
		d.servers[i].mayAsk = service.Config.Health.Watch && service.Servers[i].MaxConn != 1
	}
	return d
}

// Limit returns how long a client waits for a silent program.
func (d *Detector) Limit() time.Duration {
	lag := d.service.Config.Lag
	if lag.IsFixed {
		return lag.Limit
	}
	return max(lag.Limit, min(silenceFactor*d.silence, maxLimit))
}

// RecordSilence records the longest silence after which one of the service's servers has responded.
func (d *Detector) RecordSilence(longest time.Duration) { d.silence = longest }

// RecordResponse records when a server last began a response, to a client or to a health check. Call it before RecordWait, RecordLost
// and Step.
func (d *Detector) RecordResponse(srv int, at time.Time) {
	s := &d.servers[srv]
	if at.After(s.respondedAt) {
		s.respondedAt, s.retries = at, 0
		s.unanswered = min(s.unanswered, max(0, s.unansweredAt.Sub(at)))
	}
}

// RecordQuestion records that a server's kernel has received the question. Until then the program's silence proves nothing.
func (d *Detector) RecordQuestion(srv int) {
	if s := &d.servers[srv]; s.question == requested {
		s.question = pending
	}
}

// RecordReaction records that a server's program has reacted to the question.
func (d *Detector) RecordReaction(srv int, at time.Time) {
	d.servers[srv].reactedAt, d.servers[srv].question = at, unasked
}

// RecordWait records that a client is waiting for a server.
func (d *Detector) RecordWait(now time.Time, w conn.Wait) {
	service := d.service.Latest()
	srv := service.Find(w.Server)
	if srv < 0 {
		return
	}
	s := &d.servers[srv]
	// A client may have caused the wait, so only a question can show a hang (P10). With a stateful service the client would wait forever.
	isInconclusive := w.HasOtherCause && !service.Config.Stateful
	if isInconclusive && !s.mayAsk {
		return
	}
	if w.IsBehind && !isInconclusive {
		s.unanswered += min(s.newWait(now, w.Waited), now.Sub(s.respondedAt))
		s.unansweredAt = now
	}
	s.awaitedAt = now
	since := now.Add(-min(w.Waited, d.Limit()))
	if s.suspicion.since.IsZero() || since.Before(s.suspicion.since) && !d.livedAt(s).After(since) {
		s.suspicion.since = since
	}
	s.suspicion.other = service.Find(w.Other)
	s.suspicion.isOvertaken = s.suspicion.isOvertaken || w.IsOvertaken
	d.endSuspicion(s, now)
}

// newWait returns the part of a client's wait that no earlier report has covered.
func (s *server) newWait(now time.Time, waited time.Duration) time.Duration {
	gap := now.Sub(s.unansweredAt)
	if gap <= repeatedWithin {
		return gap
	}
	return min(gap, max(0, waited))
}

// RecordLost records that the data plane has given up a leg, or would like to. It returns false if the loss does not count yet.
func (d *Detector) RecordLost(now time.Time, lost conn.LegLost) (counts bool) {
	config := d.service.Config
	if lost.Why == conn.LostMissed {
		return d.countsReset(now, lost.Wait)
	}
	if lost.Why == conn.LostLags {
		lost.IsBehind, lost.Waited = true, config.Lag.Limit
		if config.IsDialogue() { // its backup leaves when the gate opens
			lost.Waited = config.Lag.Hold
		}
		d.RecordWait(now, lost.Wait)
	}
	return true
}

// Step advances the examination of all servers.
func (d *Detector) Step(now time.Time) (effects []Effect) {
	isWanted := make([]bool, len(d.servers))
	for srv := range d.servers {
		s := &d.servers[srv]
		d.endSuspicion(s, now)
		s.reset.recordLife(now, d.livedAt(s))
		switch isSuspect := !s.suspicion.since.IsZero(); {
		case s.isHung() && (!isSuspect || now.Sub(s.verdict.At) >= s.verdictLength()):
			if isSuspect {
				s.retries++
			}
			s.verdict, s.suspicion = Verdict{}, suspicion{}
			effects = append(effects, Effect{Recovered, srv})
			continue
		case !isSuspect:
			continue
		case !s.isHung() && d.examine(srv):
			d.convict(s, now)
			effects = append(effects, Effect{Hung, srv})
		}
		isWanted[srv] = isWanted[srv] || !d.isStuck(s)
		if other := s.suspicion.other; other >= 0 && s.suspicion.silentSteps > askOtherSteps && !s.isHung() && !d.hasOtherLived(srv) {
			isWanted[other] = true
		}
	}
	for srv := range d.servers {
		if kind, hasChanged := d.servers[srv].updateQuestion(isWanted[srv]); hasChanged {
			effects = append(effects, Effect{kind, srv})
		}
	}
	return effects
}

// examine counts one step of a suspect's silence, and reports whether the server hangs. Two programs that have paused together also
// resume together, so the suspect's second to react begins only when the other program has shown life.
func (d *Detector) examine(srv int) (hangs bool) {
	s := &d.servers[srv]
	if s.mayAsk && !d.isStuck(s) && s.question != pending {
		return false // the health checks judge a server that accepts no connections
	}
	s.suspicion.silentSteps++
	if d.hasOtherLived(srv) || d.isStuck(s) { // a stuck server has been behind another one all that time
		s.suspicion.blamedSteps++
	}
	return s.awaitedAt.Sub(s.suspicion.since) >= d.Limit() && s.suspicion.blamedSteps > answerSteps
}

// convict declares a server hung. If its whole program has stopped, that explains the clients' waits, so they do not count against its
// handlers.
func (d *Detector) convict(s *server, now time.Time) {
	s.verdict = Verdict{now, d.isStuck(s)}
	if !s.verdict.IsStuck {
		s.unanswered = 0
	}
}

// endSuspicion clears a server that has shown life, or for which no client has waited for a long time.
func (d *Detector) endSuspicion(s *server, now time.Time) {
	if d.livedAt(s).After(s.suspicion.since) || !s.isHung() && now.Sub(s.awaitedAt) > maxLimit {
		s.suspicion = suspicion{}
	}
}

// hasOtherLived reports whether another server's program has shown life while a server was suspected.
func (d *Detector) hasOtherLived(srv int) bool {
	suspicion := d.servers[srv].suspicion
	for other := range d.servers {
		if other != srv && d.livedAt(&d.servers[other]).After(suspicion.since) {
			return true
		}
	}
	return suspicion.isOvertaken
}

// livedAt returns the time of a program's last sign of life.
func (d *Detector) livedAt(s *server) time.Time {
	if s.reactedAt.After(s.respondedAt) && !d.isStuck(s) {
		return s.reactedAt
	}
	return s.respondedAt
}

// isStuck reports whether clients have waited so long for a response that reactions no longer count. The verdict takes answerTime more.
func (d *Detector) isStuck(s *server) bool {
	return s.unanswered > 0 && s.unanswered+answerTime >= stuckFactor*d.service.Config.Lag.Limit
}

// verdictLength returns how long a server stays hung without a sign of life. A server that is down has no clients, so if it may not be
// asked, only the next client can show that it was merely slow. That client waits if the server really hangs, so each retry doubles the time.
func (s *server) verdictLength() time.Duration {
	if s.mayAsk {
		return hungFor
	}
	const mostDoublings = 10 // the shift must not overflow
	return min(firstRetry<<min(s.retries, mostDoublings), hungFor)
}

func (s *server) isHung() bool { return !s.verdict.At.IsZero() }

func (s *server) updateQuestion(isWanted bool) (kind EffectKind, hasChanged bool) {
	switch {
	case isWanted && s.mayAsk && s.question == unasked:
		s.question = requested
		return Ask, true
	case !isWanted && s.question != unasked:
		s.question = unasked
		return Withdraw, true
	}
	return 0, false
}

// IsIdle reports whether Step has nothing to do until the next RecordWait or RecordLost.
func (d *Detector) IsIdle() bool {
	for srv := range d.servers {
		if s := &d.servers[srv]; !s.suspicion.since.IsZero() || s.isHung() || s.question != unasked {
			return false
		}
	}
	return true
}

// Verdict returns the current verdict on a server.
func (d *Detector) Verdict(srv int) Verdict { return d.servers[srv].verdict }

// Continue adopts the verdict of a previous daemon, so that a reload does not send clients to a hung server.
func (d *Detector) Continue(srv int, verdict Verdict) {
	if verdict.At.IsZero() {
		return
	}
	s := &d.servers[srv]
	s.verdict, s.suspicion = verdict, suspicion{since: verdict.At, other: -1}
	if verdict.IsStuck {
		s.unanswered, s.unansweredAt = stuckFactor*d.service.Config.Lag.Limit, verdict.At
	}
}

// Forget discards the evidence against a server, whose program has been replaced. The next Step ends its hang.
func (d *Detector) Forget(srv int) {
	s := &d.servers[srv]
	s.suspicion, s.unanswered, s.retries = suspicion{}, 0, 0
}
