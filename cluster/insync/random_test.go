package insync

import (
	"math/rand/v2"
	"testing"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/takeover/replica"
)

const (
	step         = 5
	tick         = length / 4
	checkTimeout = 100
	arpInterval  = 1100
)

// TestRandom disturbs a standby until the active gateway has crashed. Whenever the standby could then take over, it must not
// trust a record whose gate has opened without it. An undisturbed standby must trust everything.
func TestRandom(t *testing.T) {
	outcomes := map[replica.TrustLevel]int{}
	for _, seed := range labtest.Seeds(t, 20000) {
		w := &world{Rand: rand.New(rand.NewPCG(seed, 0)), isCalm: seed%10 == 0, promiseTracker: New(lan), hasDaemon: true, hasStream: true}
		crashAt := 500 + w.IntN(4000)
		w.hangsAt = crashAt - w.IntN(600)
		trust := replica.TrustNone
		for ; w.now < crashAt+3000; w.now += step {
			w.hasCrashed = w.now >= crashAt
			w.disturb()
			w.runActive()
			w.runStandby()
			if w.unanswered < 2 || w.now < w.hungUntil {
				continue
			}
			trust, _ = w.promiseTracker.Trust(at(w.now))
			missesVerdict, missesOpening := w.applied < w.passedVerdict, w.applied < w.passedOpening
			if trust >= replica.TrustVerdicts && missesVerdict || trust == replica.TrustAll && missesOpening {
				t.Fatalf("seed %d: at %d ms the standby trusts %v, but has only change %d; verdict %d and opening %d have passed",
					seed, w.now, trust, w.applied, w.passedVerdict, w.passedOpening)
			}
		}
		if w.isCalm && trust != replica.TrustAll {
			t.Fatalf("seed %d: an undisturbed standby trusts %v", seed, trust)
		}
		outcomes[trust]++
	}
	if t.Log(outcomes); len(outcomes) < 3 {
		t.Error("the schedules do not reach each result")
	}
}

// message is an update in the active gateway's stream.
type message struct {
	arrivesAt int
	changes   int // the number of the last change that it carries
	askedAt   int // not 0 in a sync promise
	isEnd     bool
	isStart   bool
}

// change is a gate that waits to open, or a verdict that waits to pass.
type change struct {
	number    int
	isVerdict bool
	deadline  int // the end of the sync promise at the time of the change
}

// check is a check of the virtual IP that is under way.
type check struct {
	began                     int
	isSent, isCutOff, replies bool
}

// world is an active gateway, a standby and the network between them.
type world struct {
	*rand.Rand
	now     int
	isCalm  bool
	hangsAt int // steers some schedules, in which the standby's sync promise expires at about the time of the crash

	hasCrashed, hasDaemon             bool
	daemonHungUntil, syncPromiseUntil int
	changes                           int
	waiting                           []change
	passedOpening, passedVerdict      int // the last changes whose bytes have reached a client

	stream                []message
	request               int // the time of the request that is on its way, or 0
	slowUntil, cutUntil   int
	promiseTracker        *StandbySyncTracker
	hasStream             bool
	hungUntil, isolatedAt int
	applied, confirmed    int
	askedAt, unanswered   int
	check                 *check
}

func (w *world) disturb() {
	if w.isCalm {
		return
	}
	if w.now/step == w.hangsAt/step && w.IntN(3) == 0 {
		w.hungUntil = max(w.hungUntil, w.now+w.IntN(700))
	}
	until := w.now + w.IntN(1500)
	switch w.IntN(1500) {
	case 0:
		w.slowUntil = until
	case 1:
		w.hungUntil = max(w.hungUntil, until)
	case 2:
		w.cutUntil = max(w.cutUntil, until)
	case 3:
		w.daemonHungUntil = until
	case 4: // the standby restarts
		w.promiseTracker, w.askedAt, w.request, w.check, w.unanswered, w.stream = New(lan), 0, 0, nil, 0, nil
		w.hasStream = w.hasDaemon && !w.hasCrashed
	case 5:
		if w.hasDaemon && !w.hasCrashed {
			w.hasDaemon = false
			w.stream = w.stream[:w.IntN(len(w.stream)+1)] // the rest was still in the daemon's queue
			w.send(message{isEnd: true})
		}
	case 6, 7, 8:
		w.restartDaemon()
	}
}

// restartDaemon leaves out a known limit: a daemon that comes and goes within Config.MaxGap, while the standby cannot notice it.
func (w *world) restartDaemon() {
	absence := max(w.hungUntil, w.cutUntil, w.slowUntil) - w.now
	isLong := max(w.hungUntil, w.cutUntil)-w.now > 700
	if w.hasDaemon || w.hasCrashed || absence > 0 && !isLong {
		return
	}
	w.hasDaemon, w.request, w.syncPromiseUntil = true, 0, w.now+length
	w.send(message{isStart: true})
}

func (w *world) send(m message) {
	m.arrivesAt = w.now + step
	if w.now < w.slowUntil {
		m.arrivesAt += w.IntN(600)
	}
	w.stream = append(w.stream, m)
}

func (w *world) runActive() {
	if w.hasCrashed {
		return
	}
	daemonRuns := w.hasDaemon && w.now >= w.daemonHungUntil
	if w.IntN(10) == 0 {
		w.changes++
		w.waiting = append(w.waiting, change{number: w.changes, isVerdict: daemonRuns && w.IntN(2) == 0, deadline: w.syncPromiseUntil})
	}
	if daemonRuns && len(w.waiting) > 0 {
		w.send(message{changes: w.changes})
	}
	if daemonRuns && w.request != 0 && w.now >= w.cutUntil {
		w.syncPromiseUntil = w.now + length
		w.send(message{changes: w.changes, askedAt: w.request})
		w.request = 0
	}
	var still []change
	for _, c := range w.waiting {
		isAwaited := daemonRuns && (c.number <= w.confirmed || w.now >= c.deadline)
		switch {
		case c.isVerdict && isAwaited:
			w.passedVerdict = max(w.passedVerdict, c.number)
		case !c.isVerdict && (isAwaited || w.now >= w.syncPromiseUntil):
			w.passedOpening = max(w.passedOpening, c.number)
		default:
			still = append(still, c)
		}
	}
	w.waiting = still
}

func (w *world) runStandby() {
	if w.now < w.hungUntil {
		return
	}
	isCutOff := w.now < w.cutUntil
	if w.hasCrashed && (isCutOff || w.IntN(2) == 0) {
		w.stream = nil // the host had not sent the rest yet
	}
	for !isCutOff && len(w.stream) > 0 && w.stream[0].arrivesAt <= w.now {
		w.receive(w.stream[0])
		w.stream = w.stream[1:]
	}
	w.continueCheck(isCutOff)
	if w.now%tick != 0 {
		return
	}
	if w.hasStream && w.askedAt == 0 {
		w.askedAt, w.request = w.now, w.now
	}
	electionAsks := w.hasCrashed && w.now%(3*tick) == 0
	if w.check == nil && (electionAsks || w.promiseTracker.MustCheck(at(w.now))) {
		w.check = &check{began: w.now}
	}
}

func (w *world) receive(m message) {
	w.applied = max(w.applied, m.changes)
	w.confirmed = w.applied
	switch {
	case m.isEnd:
		w.hasStream = false
		w.promiseTracker.RecordStreamClosed(at(w.now), "g1")
	case m.isStart:
		w.hasStream, w.askedAt = true, 0
		w.promiseTracker.RecordStreamOpened("g1")
	case m.askedAt != 0 && m.askedAt == w.askedAt:
		w.promiseTracker.Accept("g1", at(m.askedAt), lan.Length)
		w.askedAt = 0
	}
}

// continueCheck sends the SYN one step after the check has begun, so that the standby can hang in between.
func (w *world) continueCheck(isCutOff bool) {
	c := w.check
	if c == nil {
		return
	}
	if !c.isSent {
		*c = check{began: w.now - step, isSent: true, isCutOff: isCutOff, replies: !w.hasCrashed && !isCutOff}
	}
	if !c.replies && w.now < c.began+checkTimeout {
		return
	}
	w.check = nil
	switch {
	case c.replies:
		w.unanswered = 0
		w.promiseTracker.RecordReply(at(c.began))
	case c.isCutOff:
		w.isolatedAt = w.now
	case w.isolatedAt == 0 || w.now-w.isolatedAt >= arpInterval:
		w.unanswered++
		w.promiseTracker.RecordSilence(at(w.now - checkTimeout + step))
	}
}
