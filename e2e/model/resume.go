//go:build cgo

package model

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"

	"sttcp/configs"
)

// Resume schedules test HTTP connections whose requests are retried on another server. They check the rules R1 to R5 of
// proxy/streams/join/resume. The simulated operator checks R6, by its deadline for a drain.

// crashingRequest is a request that crashes every server that executes it.
type crashingRequest struct {
	index   int   // of the request
	sends   int   // bytes of the response before the exit
	restart int64 // time until the program runs again, in ms
}

// newResumeSchedule returns a resume schedule. Its seeds have nothing to do with those of the other schedules.
func newResumeSchedule(seed uint64) schedule {
	r := rand.New(rand.NewPCG(seed, 4))
	hasOneLeg := r.IntN(5) != 0
	s := schedule{seed: seed, connections: 1, primary: uint8(r.IntN(2)), legs: 3}
	s.planEndpoints(r)
	s.planResume(hasOneLeg)
	p := s.plan
	if r.IntN(6) == 0 {
		s.header = headerV1
	}
	s.hold = defaultHold
	if !p.hasOneLeg && r.IntN(4) == 0 {
		s.hold = longHold
	}
	s.masked = r.IntN(2) == 0
	if s.masked && p.hasOneLeg {
		s.maskSpread = oneOf(r, 0, 3)
	}
	s.planOutages(r)
	for i := range p.outages {
		if p.outages[i].cause == byFreeze {
			p.outages[i].cause = byFailure
		}
	}
	s.planRequests(r)
	s.planDisturbances(r)
	if p.hasOneLeg && r.IntN(12) == 0 {
		s.planPoison(r)
	}
	if p.hasOneLeg {
		p.hungAfter = oneOf[int64](r, 2000, 30_000)
		p.balance = oneOf(r, configs.BalancePrimary, configs.BalanceRoundRobin)
		p.closesIdle = oneOf[int64](r, 0, 0, 500)
	}
	return s
}

// planResume gives the service `protocol: http`.
func (s *schedule) planResume(hasOneLeg bool) {
	session := configs.Session{Replay: configs.ReplayNothing, Framing: configs.FramingHTTP, Limit: 1 << 20, OnFailure: configs.FailureMove}
	s.plan = &plan{hasOneLeg: hasOneLeg, session: session, hungAfter: 30_000, balance: configs.BalancePrimary}
	s.boundary = configs.BoundaryHTTP
	s.mss[leg1] = s.mss[leg0]
	if hasOneLeg {
		s.legs = 1 << s.primary
	}
}

// planRequests chooses exchanges that are open for most of the time in which the outages last.
func (s *schedule) planRequests(r *rand.Rand) {
	const most = 40
	p := s.plan
	s.pipelined = r.IntN(5) == 0
	s.ending = oneOf(r, clientCloses, clientCloses, serverCloses)
	p.endsWithClose = s.ending == serverCloses && r.IntN(2) == 0
	writesOf100, differOf100 := oneOf(r, 0, 0, 10, 40), oneOf(r, 0, 0, 0, 30)
	duration := p.duration()
	if p.endsWithClose {
		duration = p.outages[0].after / 2
	}
	for spent := int64(0); len(s.exchanges) == 0 || spent < duration && len(s.exchanges) < most; {
		e := newExchange(r, reads, oneOf[int64](r, 0, 0, 0, 50, 1200))
		e.response = 1 + r.IntN(oneOf(r, 100, 5000, 5000, 100_000))
		e.parts, e.every = oneOf(r, 1, 2, 8), oneOf[int64](r, 1, 30, 200, 800)
		if r.IntN(100) < writesOf100 {
			e.verb = writes
		}
		if p.hasOneLeg && r.IntN(100) < differOf100 {
			e.differs = oneOf(r, otherBytes, otherBytes, otherLength)
		}
		s.exchanges = append(s.exchanges, e)
		spent += e.pause + e.split + int64(e.parts-1)*e.every
	}
	last := &s.exchanges[len(s.exchanges)-1]
	if p.endsWithClose {
		last.response, last.parts, last.every = 100+last.response, 8, 400
	}
}

// planPoison replaces the outages by a request that ends each server's program.
func (s *schedule) planPoison(r *rand.Rand) {
	p := s.plan
	p.crashingRequest = &crashingRequest{index: r.IntN(len(s.exchanges)), sends: oneOf(r, 0, 10), restart: oneOf[int64](r, 1, 100, 1000)}
	p.outages = nil
	s.daemonAway, s.takeover = span{}, takeover{}
}

// announcedClose stands for "Connection: close" in a head without a length. It is as long as the name that it replaces.
const announcedClose = "Closes-At-End-"

// newRequests returns the script of a resume schedule. Each request names its index.
func newRequests(s *schedule) *script {
	const padding = 30 // so that the first half of a request has its first line
	r := rand.New(rand.NewPCG(s.seed, 100))
	sc := &script{}
	sc.addMessage(s, r, nil, alike)
	for i, e := range s.exchanges {
		text := cut(i, padding+e.request)
		request := fmt.Appendf(nil, "GET /%d HTTP/1.1\r\nCookie: %s\r\n\r\n", i, text)
		if e.verb == writes {
			request = fmt.Appendf(nil, "POST /%d HTTP/1.1\r\nContent-Length: %d\r\n\r\n%s", i, len(text), text)
		}
		sc.requests = append(sc.requests, request)
		sc.addMessage(s, r, cut(51+i, e.response), e.differs)
	}
	if s.plan.hasChunks() {
		sc.declareChunks()
	}
	for l := 0; l < 2 && s.plan.endsWithClose; l++ {
		for _, text := range [][]byte{sc.messages[l][len(s.exchanges)], sc.pieces[len(sc.pieces)-1].of[l]} {
			copy(text[bytes.Index(text, []byte("Content-Length")):], [...]string{"Unknown-Header", announcedClose}[s.seed%2])
		}
	}
	return sc
}

// findRequest makes a server's program answer the request that it has received next, whichever that is.
func (s *handler) findRequest(have []byte) (isComplete bool) {
	i := slices.IndexFunc(s.script.requests, func(request []byte) bool { return bytes.HasPrefix(have, request) })
	if i >= 0 {
		s.answered = i
	}
	return i >= 0
}

// execute counts an execution of a request. It checks that with one leg no write runs twice (R2), and crashes the server's
// program at a poisonous request (R4).
func (s *handler) execute(index int) (hasExited bool) {
	w, v := s.server.world, s.server
	if w.facts.executions == nil {
		w.facts.executions = map[int]int{}
	}
	w.facts.executions[index]++
	count, crashingRequest := w.facts.executions[index], w.plan.crashingRequest
	if count > 1 && w.exchanges[index].verb == writes && w.plan.hasOneLeg {
		w.violated("R2: request %d is a write, and s%d executes it once more", index, v.node)
	}
	if crashingRequest == nil || crashingRequest.index != index {
		return false
	}
	delivered := dataDelivered(&w.serving().conn)
	w.facts.poisonedAt = append(w.facts.poisonedAt, delivered)
	mayHaveLostBytes := crashingRequest.sends > 0 && w.facts.lostPacket // which the second server has then given the client
	if count > 2 && int(delivered-w.facts.poisonedAt[count-3]) <= crashingRequest.sends && !mayHaveLostBytes {
		w.violated("R4: request %d ends a third program, although the client gets nothing new", index)
	}
	s.tcp.write(s.script.messages[v.node][index+1][:crashingRequest.sends])
	v.fault = fault{dies, w.now, crashingRequest.restart}
	w.faults[v.node] = v.fault
	v.fail()
	return true
}

// checkRepeated checks R1: a joining server gets no write.
func (p *plane) checkRepeated(got *packet) {
	if p.step.origin != originReplayed || p.step.effects.send == 0 {
		return
	}
	if bytes.Contains(got.data, []byte("GET /")) {
		p.checkRepeatIsNeeded()
		p.world.recordRepeated()
	}
	if bytes.Contains(got.data, []byte("POST /")) {
		p.world.violated("R1: the joining s%d gets a write", p.conn.join.leg)
	}
}

// checkProven checks R3 when a new server replaces the only server: the new server's response must match all bytes that the
// client may have received.
func (p *plane) checkProven(prev, successor *server) {
	w, c := p.world, &p.conn
	if c.join.first_response != c.sent.end {
		w.violated("R3: s%d replaces s%d, and %d bytes are not proven", successor.node, prev.node, c.sent.end-c.join.first_response)
	}
	got := w.client.messages()
	begun := got[bytes.LastIndexByte(got, terminator)+1:]
	if w.client.state != open || len(begun) == 0 {
		return
	}
	continued := w.script(1).messages[successor.node][w.client.message]
	if !bytes.HasPrefix(masks[0].ReplaceAll(continued, nil), masks[0].ReplaceAll(trimOpenMask(begun), nil)) {
		w.violated("R3: s%d replaces s%d within message %d, which it sends differently", successor.node, prev.node, w.client.message)
	}
}

// trimOpenMask returns a text without the masked text in which it ends.
func trimOpenMask(text []byte) []byte {
	if i := bytes.LastIndexByte(text, '<'); i > bytes.LastIndexByte(text, '>') {
		return text[:i]
	}
	return text
}

// resumeLimits are the limits of resume schedules. They are tried in this order.
var resumeLimits = slices.Concat([]limit{
	{"request under way", 12, func(w *world) bool { return w.facts.wasUnderWay || w.hadRequestUnderWay() }},
	{"responses differ", 8, (*world).hadDifferenceUnderWay},
	// Two servers have failed at a request while its client got no byte.
	{"poisonous request", 13, (*world).hasFailedTwice},
	// The only server has failed within such a response. The client gets the server's FIN or RST, as on a direct connection.
	{"response without a length", 12, (*world).hasFailedWithoutLength},
	// An HTTP connection without a leg has reached its idle timeout, no server is left for it, or its gateway has died. The client
	// gets a FIN between two requests.
	{"idle without a leg", 3, func(w *world) bool { return w.facts.closedDetached }},
	// Packets of the only server's last flight were lost before the gateway, and the client has later ones.
	{"bytes missed", 3, func(w *world) bool { return w.facts.crashed && w.facts.hadGap }},
	{restartUnnoticed, 2, (*world).wasRestartUnnoticed}, // a client that awaits a response sends nothing that would reveal a lost RST
}, commonJoinLimits)

// openRequests returns the range of requests that the data plane has forwarded, and whose responses the client lacks. Like
// the gateway, it includes a request whose response has arrived, if the client's ACK was lost.
func (w *world) openRequests(end uint32) (from, to int) {
	to, isAtBeginning := w.script(1).requestAt(int(end - w.client.iss - 1))
	if !isAtBeginning && to < len(w.exchanges) {
		to++
	}
	from = w.client.message - 1
	if w.facts.lostPacket && w.serving().conn.client.acked != u32(w.client.in.next) {
		from = max(from-1, 0)
	}
	return min(from, to), to
}

// hadWriteUnderWay is hadRequestUnderWay for HTTP.
func (w *world) hadWriteUnderWay(end uint32) bool {
	from, to := w.openRequests(end)
	return slices.ContainsFunc(w.exchanges[from:to], func(e exchange) bool { return e.verb == writes })
}

// hadDifferenceUnderWay reports whether the only server has failed during a response that the other server would send
// differently.
func (w *world) hadDifferenceUnderWay() bool {
	from, to := w.openRequests(uint32(w.serving().conn.client.snd_nxt))
	return w.facts.crashed && slices.Contains(w.script(1).differs[from+1:to+1], true)
}

// hasFailedTwice reports whether a poisonous request has run, or two servers have failed with the same request without any
// progress for the client.
func (w *world) hasFailedTwice() bool {
	isPoisoned := w.plan.crashingRequest != nil && w.facts.executions[w.plan.crashingRequest.index] > 0
	return isPoisoned || w.facts.crashed && w.facts.casualties > 1 && w.facts.repeatedAt == dataDelivered(&w.serving().conn)
}

// recordRepeated records that the requests in flight are retried on a server, and starts to count the servers that fail with
// them.
func (w *world) recordRepeated() {
	f, end := &w.facts, dataDelivered(&w.serving().conn)
	if f.repeatedAt != end {
		f.repeatedAt = end
		f.casualties = 0
	}
	if !w.isWorking(uint8(w.serving().conn.primary)) {
		f.casualties = max(f.casualties, 1)
	}
}
