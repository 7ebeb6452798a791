package ordinarydays

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"sttcp/configs"
)

const (
	scriptsPerTrial = 120
	longestPauses   = 12 * time.Second // of one script together, apart from a long pause

	// Each trial whose seed is a multiple of this number has pauses of up to a minute, in which TCP's timers back off far. The
	// number shares no factor with the number of services, and the few seeds of the short form are lower.
	longTrialInterval = 8
	longPause         = 60_000 // ms

	// Sizes at which TCP or the gateway change their behaviour.
	segment = 1448
	page    = 16 << 10  // four pages of the store, and the payload of one event
	window  = 64 << 10  // a client's first
	lead    = 512 << 10 // by which a server may be ahead of the other server
	film    = 3 << 20   // more than all buffers on the way
)

// dice makes the random choices.
type dice struct{ *rand.Rand }

func newDice(seed uint64) dice { return dice{rand.New(rand.NewPCG(seed, 0))} }

func (d dice) oneIn(n int) bool { return d.IntN(n) == 0 }

func pick[T any](d dice, values ...T) T { return values[d.IntN(len(values))] }

// invent returns the trial of a seed. Consecutive seeds take the services in turn.
func invent(seed uint64) trial {
	d := newDice(seed)
	t := trial{service: services[seed%uint64(len(services))], hasTLS: d.oneIn(5)}
	if !d.oneIn(3) {
		t.wire = d.wire()
	}
	if sharesStore := t.service.hasTwoLegs(); d.oneIn(6) || sharesStore && d.oneIn(4) {
		t.neighbour = d.badScript()
	}
	t.hasThirdServer = t.service.mode != configs.ModeStateful && d.oneIn(3)
	isLong := seed%longTrialInterval == 0
	if isLong || t.hasThirdServer || d.oneIn(2) {
		t.event = d.event(t.servers(), isLong)
	}
	// A trial has only one disguise, and lacks some traits altogether, so that a frequent fault does not hide the others.
	disguise := pick(d, slices.Sorted(maps.Keys(disguises))...)
	optional := []verb{disguise, serverQuits, serverCloses, serverRefuses, serverWaits, serverPaces}
	omitted := slices.DeleteFunc(optional, func(verb) bool { return !d.oneIn(3) })
	// A few clients that await a response reveal a hang, to the benefit of all others. So some trials have no such client.
	allOnlySend := t.service.dialect == inBytes && (d.oneIn(10) || t.event.name == hang && t.service.hasTwoLegs() && !d.oneIn(3))
	if allOnlySend {
		omitted = append(omitted, serverGreets)
	}
	isOmitted := func(s step) bool { return s.verb.isAmong(omitted...) }
	for range scriptsPerTrial {
		s := slices.DeleteFunc(d.script(disguise, allOnlySend || d.oneIn(8), t.largestForTinyBuffer()), isOmitted)
		if isLong {
			s = d.withLongPause(s)
		}
		t.scripts = append(t.scripts, s)
	}
	if t.service.mode == configs.ModeStateful && !d.oneIn(8) {
		t.removeDoubts()
	}
	return t
}

// largestForTinyBuffer returns the size of responses to a client with a tiny buffer. Only a long response shows a crawl. But on an
// uneven wire, such a window can collapse between any two Linux sockets, and with TLS the sender is the worker's socket.
func (t trial) largestForTinyBuffer() int {
	if t.isUneven() || t.hasTLS {
		return page
	}
	return window
}

// removeDoubts lets the servers finish those requests that could rightly cost a stateful service its backup, and so hide all faults.
func (t trial) removeDoubts() {
	for i, s := range t.scripts {
		if quits := slices.Index(s, step{verb: serverQuits}); quits >= 0 && newDialogue(s, t.service.dialect).leavesInDoubt() {
			t.scripts[i] = without(s, quits)
		}
	}
}

func (d dice) wire() (wire []flaw) {
	for _, name := range flawNames {
		for _, host := range flawedHosts {
			f := flaw{host, name}
			if isUsual := f == (flaw{"client", distant}); d.oneIn(6) || isUsual && d.oneIn(2) {
				wire = append(wire, f)
			}
		}
	}
	return wire
}

func (d dice) event(servers []string, isLong bool) event {
	const usualPrimary = "s1"
	e := event{pick(d, kill, cut, hang, hang, drain, reload, switchover, takeover), pick(d, servers...), 500 + d.IntN(5000)}
	if e.name == hang && d.oneIn(2) {
		e.victim = usualPrimary
	}
	if len(servers) > 2 && d.oneIn(2) {
		// Two servers fail while new clients still arrive.
		victims := without(servers, d.IntN(len(servers)))
		return event{pick(d, kill, cut, hang), strings.Join(victims, "+"), 500 + d.IntN(2000)}
	}
	if isLong {
		// A new daemon knows the least about a connection that has been silent for long.
		e.name, e.at = pick(d, e.name, e.name, switchover), longPause/2+d.IntN(longPause/3)
	}
	if e.name == reload || e.movesAddress() {
		e.victim = "gateway"
	}
	return e
}

// withLongPause inserts a long pause before one of a script's actions, or before its ending.
func (d dice) withLongPause(s script) script {
	var places []int
	for i, each := range s {
		if each.verb.isAmong(send, read) || each.verb.isAmong(endings...) && !s.has(vanish) {
			places = append(places, i)
		}
	}
	if places == nil {
		return s
	}
	return slices.Insert(s, pick(d, places...), step{verb: pause, n: longPause - d.IntN(longPause/2)})
}

// size returns a number of bytes at or around one of the sizes that matter, up to about largest.
func (d dice) size(largest int) int {
	size := min(largest, pick(d, 2, 12, 100, 100, segment, segment, 2*segment, page, page, window, 2*window, 4*window, lead))
	if size == lead && d.oneIn(3) {
		size = largest
	}
	return size + pick(d, -1, 0, 1, d.IntN(size), -d.IntN(size/2))
}

// pause returns a pause that is short, longer than lag.hold, or longer than lag.limit.
func (d dice) pause() step {
	return step{verb: pause, n: pick(d, 1, 10, 200, 400, 3000, 6000, 8000, 11000) + d.IntN(40)}
}

// script returns a random script. A client that only sends, as to a printer, gets no response and awaits the server's FIN.
func (d dice) script(disguise verb, onlySends bool, largestForTinyBuffer int) script {
	s, largest := script{{verb: start, n: d.IntN(3000)}}, film
	sometimes := func(oneIn int, steps ...step) bool {
		happens := d.oneIn(oneIn) && s.pauses()+script(steps).pauses() <= longestPauses
		if happens {
			s = append(s, steps...)
		}
		return happens
	}

	sometimes(5, step{verb: disguise})
	sometimes(4, step{verb: serverGreets, n: d.size(segment)})
	sometimes(3, step{serverWaits, pick(d, 0, 5, 40, 250), pick(d, 0, 5, 40, 250)})
	sometimes(8, step{serverNaps, pick(d, 0, 40, 250), pick(d, 0, 40, 250)})
	sometimes(4, step{verb: serverCloses, n: pick(d, 0, 0, 300, 1500)})
	sometimes(3, step{verb: serverQuits})
	sometimes(4, step{verb: serverPaces, n: 1 + d.IntN(10)})
	if pieces := (step{serverWrites, d.size(window), d.size(window)}); sometimes(3, pieces) {
		largest = min(largest, 50*pieces.n, 50*pieces.m)
	}
	if sometimes(8, step{verb: buffer, n: pick(d, 1, segment, 2048, 4096, page)}) {
		largest = min(largest, largestForTinyBuffer)
	}
	isRefused := sometimes(6, step{verb: serverRefuses, n: d.size(page)})
	if isRefused {
		largest = min(largest, segment) // see planRefusal
	}

	for range 1 + d.IntN(4) {
		sometimes(5, d.pause())
		request := step{pick(d, ask, ask, ask, ask, askChunked, askHead), pick(d, 0, 0, d.size(lead)), d.size(largest)}
		if isRefused {
			request.n = pick(d, 0, 2*window) + d.size(lead)
		}
		if onlySends {
			request.n, request.m = d.size(page), 0
		}
		s = append(s, request)
		sometimes(8, step{verb: send, n: d.size(window)}, d.pause())
		s = append(s, step{verb: send})
		if isPipelined := d.oneIn(6); isPipelined {
			continue
		}
		sometimes(8, step{verb: sip, n: d.size(100)})
		sometimes(2, step{verb: read, n: d.size(window)})
		sometimes(3, d.pause())
		s = append(s, step{verb: read})
	}
	if leavesEarly := d.oneIn(2); leavesEarly {
		s = s[:len(s)-1-d.IntN(3)]
	}
	if sometimes(10, step{verb: vanish, n: pick(d, 500, 6000)}, step{verb: reset}) {
		return s
	}
	if onlySends {
		return append(s, step{verb: pick(d, halfClose, await)})
	}
	return append(s, step{verb: pick(d, endings...)})
}

// badScript returns the script of a client that asks for something, and does not take it.
func (d dice) badScript() script {
	const forGood = 10 * longPause
	request := step{verb: ask, m: pick(d, segment, page-segment, page, 2*page)}
	s := script{pick(d, step{serverWaits, 100, 0}, step{serverWaits, 0, 100}), request, {verb: send}, {verb: pause, n: d.IntN(40)}}
	if d.oneIn(4) {
		s = append(s, step{verb: buffer, n: 2048})
	}
	leave := hangUp
	if d.oneIn(2) {
		s = append(s, step{verb: choke})
		leave = reset // after a close, the kernel would keep the window shut for a minute
	}
	s = append(s, request, step{verb: send, n: pick(d, 0, 1, 9)})
	return append(s, pick(d, step{verb: pause, n: forGood}, step{verb: vanish, n: forGood}, step{verb: pick(d, leave, reset)}))
}
