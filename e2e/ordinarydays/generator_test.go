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

// randomSource makes the random choices.
type randomSource struct{ *rand.Rand }

func newRandomSource(seed uint64) randomSource { return randomSource{rand.New(rand.NewPCG(seed, 0))} }

func (r randomSource) oneIn(n int) bool { return r.IntN(n) == 0 }

func pick[T any](d randomSource, values ...T) T { return values[d.IntN(len(values))] }

// invent returns the trial of a seed. Consecutive seeds take the services in turn.
func invent(seed uint64) trial {
	d := newRandomSource(seed)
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

func (r randomSource) wire() (wire []impairment) {
	for _, name := range flawNames {
		for _, host := range flawedHosts {
			f := impairment{host, name}
			if isUsual := f == (impairment{"client", distant}); r.oneIn(6) || isUsual && r.oneIn(2) {
				wire = append(wire, f)
			}
		}
	}
	return wire
}

func (r randomSource) event(servers []string, isLong bool) event {
	e := event{pick(r, kill, cut, hang, hang, drain, reload, switchover, takeover), pick(r, servers...), 500 + r.IntN(5000)}
	if e.name == hang && r.oneIn(2) {
		e.victim = primaryHost
	}
	if len(servers) > 2 && r.oneIn(2) {
		// Two servers fail while new clients still arrive.
		victims := without(servers, r.IntN(len(servers)))
		return event{pick(r, kill, cut, hang), strings.Join(victims, "+"), 500 + r.IntN(2000)}
	}
	if isLong {
		// A new daemon knows the least about a connection that has been silent for long.
		e.name, e.at = pick(r, e.name, e.name, switchover), longPause/2+r.IntN(longPause/3)
	}
	if e.name == reload || e.movesAddress() {
		e.victim = "gateway"
	}
	return e
}

// withLongPause inserts a long pause before one of a script's actions, or before its ending.
func (r randomSource) withLongPause(s script) script {
	var places []int
	for i, each := range s {
		if each.verb.isAmong(send, read) || each.verb.isAmong(endings...) && !s.has(vanish) {
			places = append(places, i)
		}
	}
	if places == nil {
		return s
	}
	return slices.Insert(s, pick(r, places...), step{verb: pause, n: longPause - r.IntN(longPause/2)})
}

// size returns a number of bytes at or around one of the sizes that matter, up to about largest.
func (r randomSource) size(largest int) int {
	size := min(largest, pick(r, 2, 12, 100, 100, segment, segment, 2*segment, page, page, window, 2*window, 4*window, lead))
	if size == lead && r.oneIn(3) {
		size = largest
	}
	return size + pick(r, -1, 0, 1, r.IntN(size), -r.IntN(size/2))
}

// pause returns a pause that is short, longer than lag.hold, or longer than lag.limit.
func (r randomSource) pause() step {
	return step{verb: pause, n: pick(r, 1, 10, 200, 400, 3000, 6000, 8000, 11000) + r.IntN(40)}
}

// script returns a random script. A client that only sends, as to a printer, gets no response and awaits the server's FIN.
func (r randomSource) script(disguise verb, onlySends bool, largestForTinyBuffer int) script {
	s, largest := script{{verb: start, n: r.IntN(3000)}}, film
	sometimes := func(oneIn int, steps ...step) bool {
		happens := r.oneIn(oneIn) && s.pauses()+script(steps).pauses() <= longestPauses
		if happens {
			s = append(s, steps...)
		}
		return happens
	}

	sometimes(5, step{verb: disguise})
	sometimes(4, step{verb: serverGreets, n: r.size(segment)})
	sometimes(3, step{serverWaits, pick(r, 0, 5, 40, 250), pick(r, 0, 5, 40, 250)})
	sometimes(8, step{serverNaps, pick(r, 0, 40, 250), pick(r, 0, 40, 250)})
	sometimes(4, step{verb: serverCloses, n: pick(r, 0, 0, 300, 1500)})
	sometimes(3, step{verb: serverQuits})
	sometimes(4, step{verb: serverPaces, n: 1 + r.IntN(10)})
	if pieces := (step{serverWrites, r.size(window), r.size(window)}); sometimes(3, pieces) {
		largest = min(largest, 50*pieces.n, 50*pieces.m)
	}
	if sometimes(8, step{verb: buffer, n: pick(r, 1, segment, 2048, 4096, page)}) {
		largest = min(largest, largestForTinyBuffer)
	}
	isRefused := sometimes(6, step{verb: serverRefuses, n: r.size(page)})
	if isRefused {
		largest = min(largest, segment) // see planRefusal
	}

	for range 1 + r.IntN(4) {
		sometimes(5, r.pause())
		request := step{pick(r, ask, ask, ask, ask, askChunked, askHead), pick(r, 0, 0, r.size(lead)), r.size(largest)}
		if isRefused {
			request.n = pick(r, 0, 2*window) + r.size(lead)
		}
		if onlySends {
			request.n, request.m = r.size(page), 0
		}
		s = append(s, request)
		sometimes(8, step{verb: send, n: r.size(window)}, r.pause())
		s = append(s, step{verb: send})
		if isPipelined := r.oneIn(6); isPipelined {
			continue
		}
		sometimes(8, step{verb: sip, n: r.size(100)})
		sometimes(2, step{verb: read, n: r.size(window)})
		sometimes(3, r.pause())
		s = append(s, step{verb: read})
	}
	if leavesEarly := r.oneIn(2); leavesEarly {
		s = s[:len(s)-1-r.IntN(3)]
	}
	if sometimes(10, step{verb: vanish, n: pick(r, 500, 6000)}, step{verb: reset}) {
		return s
	}
	if onlySends {
		return append(s, step{verb: pick(r, halfClose, await)})
	}
	return append(s, step{verb: pick(r, endings...)})
}

// badScript returns the script of a client that asks for something, and does not take it.
func (r randomSource) badScript() script {
	const forGood = 10 * longPause
	request := step{verb: ask, m: pick(r, segment, page-segment, page, 2*page)}
	s := script{pick(r, step{serverWaits, 100, 0}, step{serverWaits, 0, 100}), request, {verb: send}, {verb: pause, n: r.IntN(40)}}
	if r.oneIn(4) {
		s = append(s, step{verb: buffer, n: 2048})
	}
	leave := hangUp
	if r.oneIn(2) {
		s = append(s, step{verb: choke})
		leave = reset // after a close, the kernel would keep the window shut for a minute
	}
	s = append(s, request, step{verb: send, n: pick(r, 0, 1, 9)})
	return append(s, pick(r, step{verb: pause, n: forGood}, step{verb: vanish, n: forGood}, step{verb: pick(r, leave, reset)}))
}
