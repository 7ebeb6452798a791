package ordinarydays

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"sttcp/configs"
	"sttcp/proxy/support/logsum"
)

// kind is a way to break a rule. It begins with the rule's number in the package's comment.
type kind string

const (
	brokenControl kind = "0 the direct connection has failed"
	wrongBytes    kind = "1 wrong bytes"
	repeatedWrite kind = "1 a write was repeated"
	clientDiffers kind = "1 the client saw another end"
	serverDiffers kind = "1 a server saw another end"
	late          kind = "2 late"
	hung          kind = "2 a hang"
	gateTimeout   kind = "2 reset as a last resort"
	slowIfUneven  kind = "2 slow on an uneven wire"
	stateChanged  kind = "3 a server changed its state"
	legDropped    kind = "3 a leg was dropped"
	warned        kind = "3 a warning"
	unverified    kind = "3 unverified without a cause"
	eventFailed   kind = "3 the event has failed"
	brokenPromise kind = "4 protected, but lost"
	unprotected   kind = "4 quiet, but unprotected"
	untrueEnd     kind = "5 untrue end"
	untrueStall   kind = "5 untrue stall"
	leftOver      kind = "6 not empty afterwards"
)

func (k kind) isWait() bool { return k == late || k == hung }

// fault is a broken rule.
type fault struct {
	kind kind
	text string
	pair *pair // nil if the fault concerns the whole trial
}

func faultf(k kind, format string, args ...any) *fault {
	return &fault{kind: k, text: fmt.Sprintf(format, args...)}
}

// faults returns the faults of a trial, including those that a limit excuses.
func (r *record) faults() (faults []*fault) {
	faults = append(r.checkGateTimeouts(), r.checkStates(), r.checkWarnings(), r.checkVerified(), r.checkEvent(), r.checkRate())
	for _, p := range r.pairs {
		// A connection's first fault causes others, so only that fault counts. But an error must not hide the wait before it.
		first := firstFault(p, r.checkControl, r.checkBytes, r.checkClient, r.checkLegs, r.checkPrimary, r.checkServers,
			r.checkProtection, r.checkLoggedEnd, r.checkLoggedStall)
		if p.gateway.end != hanging && r.checkControl(p) == nil {
			faults = append(faults, firstFault(p, r.checkTimes))
		}
		faults = append(faults, first)
	}
	return slices.DeleteFunc(append(faults, r.checkLeftovers()), func(f *fault) bool { return f == nil })
}

func firstFault(p *pair, checks ...func(*pair) *fault) *fault {
	for _, check := range checks {
		if f := check(p); f != nil {
			f.pair = p
			return f
		}
	}
	return nil
}

// endsByRefusal reports whether a client has learnt of the server's refusal, in one of the ways that TCP permits.
func (p *pair) endsByRefusal(v view) bool {
	return p.mayBeRefused(p.lastMove(v)) && (v.end == byFIN || v.end == byRST)
}

// checkControl finds a mistake of the test itself: each script must run to its end on a direct connection.
func (r *record) checkControl(p *pair) *fault {
	isComplete := len(p.direct.timings) == len(p.moves) && (p.direct.end == stillOpen || p.direct.end == byFIN)
	if !isComplete && !p.endsByRefusal(p.direct) {
		return faultf(brokenControl, "the client got %v", p.direct)
	}
	return nil
}

// Rule 1: the same bytes, and the same end.

func (r *record) checkBytes(p *pair) *fault {
	if p.gateway.end == wrongByte {
		return faultf(wrongBytes, "the client got %v", p.gateway)
	}
	for _, got := range p.gateway.serverEnds() {
		if got.End == wrongByte {
			return faultf(wrongBytes, "%s got a wrong byte among its first %d", got.Host, got.Bytes)
		}
	}
	for number, e := range p.exchanges {
		hosts := p.gateway.executions(number)
		isMirrored := r.service.hasTwoLegs() && len(hosts) == 2 && hosts[0] != hosts[1]
		if len(hosts) > 1 && !isMirrored && !e.isSafe {
			return faultf(repeatedWrite, "request %d was executed by %v", number, hosts)
		}
	}
	return nil
}

func (r *record) checkClient(p *pair) *fault {
	hasSameBytes := p.gateway.bytes == p.direct.bytes || p.isCutShort()
	if hasSameBytes && p.gateway.end == p.direct.end && len(p.gateway.timings) == len(p.moves) {
		return nil
	}
	if leavesBeforeRefusal := p.gateway.end == stillOpen && p.endsByRefusal(p.direct); leavesBeforeRefusal || p.endsByRefusal(p.gateway) {
		return nil
	}
	k := clientDiffers
	if p.gateway.end == hanging {
		k = hung
	}
	if r.wasPromised(p) {
		k = brokenPromise
	}
	opened, last := p.gateway.timings[0].to, p.lastMove(p.gateway)
	return faultf(k, "connected at %.2fs; in %q, the client got %v; directly %v", opened.Seconds(), last.step, p.gateway, p.direct)
}

func (r *record) checkServers(p *pair) *fault {
	for number := range p.exchanges {
		mustArrive := len(p.direct.executions(number)) > 0 && !p.isAborted()
		if hosts := p.gateway.executions(number); mustArrive && len(hosts) < max(1, r.serversLeft()) {
			return faultf(serverDiffers, "request %d has reached only %v", number, hosts)
		}
	}
	// A close sends a RST if unread bytes have arrived, and a FIN if they are still on their way.
	isRace := p.last().mayBeClosed || p.isAborted() && (p.last().verb == hangUp || r.hasTLS)
	if isRace || r.event.exists() || p.gateway.bytes == 0 && p.isAborted() {
		return nil
	}
	want, ends := p.direct.serverEnds(), p.gateway.serverEnds()
	if len(want) != 1 || len(ends) < r.serversLeft() {
		return faultf(serverDiffers, "the servers saw the ends %v; directly %v", ends, want)
	}
	addsHeaders := r.hasTLS && r.service.dialect == inHTTP
	for _, got := range ends {
		hasSameBytes := got.Bytes == want[0].Bytes || p.isAborted() || addsHeaders
		if !hasSameBytes || got.End != want[0].End {
			return faultf(serverDiffers, "%s got %d bytes and %s; directly %d and %s", got.Host, got.Bytes, got.End, want[0].Bytes, want[0].End)
		}
	}
	return nil
}

// serversLeft returns the number of servers that must see a whole connection.
func (r *record) serversLeft() int {
	if r.event.exists() {
		return 0
	}
	return r.service.legs()
}

// Rule 2: about the same time.

// slowdown is how many times as long as directly a transfer may take. Two servers and the gateway share the lab's processors.
const slowdown = 3

// slack is the delay that says nothing about the gateway: a lost SYN, a few retransmissions, and a busy machine.
func (r *record) slack() time.Duration {
	if !r.isStrict {
		return 8*time.Second + 4*r.hiccup
	}
	return 1500*time.Millisecond + 4*r.hiccup
}

// lagLimit returns the service's lag.limit.
func (r *record) lagLimit() time.Duration {
	switch {
	case r.service.mode == configs.ModeStateful:
		return 10 * time.Second
	case r.hasPatientTimers:
		return 5 * time.Second
	case r.service.mode == configs.ModeResume:
		return 30 * time.Second
	}
	return 2 * time.Second
}

// promisedPause returns for how long the event may keep a client waiting.
func (r *record) promisedPause() time.Duration {
	pause := promisedPauses[r.event.name]
	awaitsChecks := r.event.name == hang && r.service.mode == configs.ModeResume // lag.limit begins when the server is down
	awaitsTimeout := r.event.name == cut || r.event.name == takeover || awaitsChecks
	if awaitsTimeout && r.hasPatientTimers {
		pause *= 3
	}
	if r.event.stallsProgram() {
		pause += r.lagLimit()
	}
	return pause
}

// disturbance returns the time in which the event may keep clients waiting. A program that hangs can pass its health checks, so
// each connection may have to find the hang for itself, when it next needs the server.
func (r *record) disturbance() span {
	switch {
	case !r.event.exists():
		return span{math.MaxInt64, math.MaxInt64}
	case r.event.stallsProgram():
		return span{r.struck.from, math.MaxInt64}
	}
	return span{r.struck.from, r.struck.to + r.promisedPause()}
}

// life returns the time in which a connection can be open. The servers may still be at work when the client has left.
func (r *record) life(p *pair) span {
	return span{p.gateway.life().from, p.gateway.life().to + p.serverTime() + r.slack()}
}

// allowance returns by how much a connection may be later than its direct twin during a span.
func (r *record) allowance(p *pair, during span) time.Duration {
	allowed := r.slack() + r.backoff(p)
	if during.overlaps(r.disturbance()) {
		allowed += r.struck.length() + r.promisedPause()
	}
	return allowed
}

// patience returns the time without progress after which a client gives up.
func (r *record) patience(p *pair) time.Duration {
	const margin = 10 * time.Second // more than the slack
	return max(usualPatience, margin+r.backoff(p)+r.promisedPause())
}

// backoff returns how long the server's own timers can keep a client waiting, by chance and also on a direct connection.
func (r *record) backoff(p *pair) (allowed time.Duration) {
	// If a window update is lost, or a tiny buffer drops a segment, the server's timeout has doubled throughout the client's pause.
	if r.hasFlaw(lossy) || p.has(buffer) {
		allowed += p.pauses()
	}
	// Each window of a tiny buffer may wait for the sender's persist timer, and a client of TLS sees no progress within a record.
	if size := p.first(buffer).n; size > 0 && r.hasTLS {
		const recordSize, leastBuffer, persistTimer = 16 << 10, 1152, 200 * time.Millisecond
		allowed += time.Duration(2*recordSize/max(size, leastBuffer)) * persistTimer
	}
	return allowed
}

// checkTimes compares each move with all that the direct client has waited for so far, because buffers can shift a wait from
// one move to another.
func (r *record) checkTimes(p *pair) *fault {
	var direct time.Duration
	for i, got := range p.gateway.timings {
		m := p.moves[i]
		if m.verb.isAmong(pause, vanish) {
			continue
		}
		if i < len(p.direct.timings) { // a refusal can end the direct connection earlier
			direct += p.direct.timings[i].length()
		}
		took := got.length()
		if r.isUneven() {
			took = got.longestWait // one early loss changes a transfer's rate severalfold, so checkRate compares only the sum
		}
		if took > slowdown*direct+p.serverTime()+r.allowance(p, got.span) {
			return faultf(late, "%q at %.2fs took %.2fs; directly at most %.2fs", m.step, got.from.Seconds(), took.Seconds(), direct.Seconds())
		}
	}
	return nil
}

// checkGateTimeouts finds each use of the daemon's last resort, which ends a deadlock that the data plane should not have had.
func (r *record) checkGateTimeouts() (faults []*fault) {
	for _, line := range r.log {
		if line.field("end") == "gate_timeout" {
			faults = append(faults, &fault{gateTimeout, string(line), r.pairOf(line)})
		}
	}
	return faults
}

func (r *record) checkRate() *fault {
	if !r.isStrict || !r.isUneven() {
		return nil
	}
	var direct, gateway time.Duration
	for _, p := range r.pairs {
		if p.gateway.end == hanging {
			continue // checkClient judges that wait, which is no rate
		}
		for i := range min(len(p.direct.timings), len(p.gateway.timings)) {
			isLarge := p.moves[i].verb == read && p.moves[i].n > 2*window
			if isLarge && !p.has(serverPaces) && !p.gateway.timings[i].overlaps(r.disturbance()) {
				direct += p.direct.timings[i].length()
				gateway += p.gateway.timings[i].length()
			}
		}
	}
	if gateway > 2*direct+r.slack() {
		return faultf(slowIfUneven, "the large downloads took %.1fs together; directly %.1fs", gateway.Seconds(), direct.Seconds())
	}
	return nil
}

// Rule 3: no server is blamed for what a client did.

// isAffected reports whether the event is a reason to stop using a server.
func (r *record) isAffected(server string) bool {
	return r.event.strikes(server) || r.event.name == takeover
}

// firstWarnedOf returns the first connection that a warning names, or nil. That connection is the likely cause.
func (r *record) firstWarnedOf() *pair {
	for _, line := range r.log {
		if p := r.pairOf(line); p != nil && line.field("level") == "WARN" {
			return p
		}
	}
	return nil
}

func (r *record) checkStates() *fault {
	for _, line := range r.log {
		isChange := line.field("msg") == "server state changed" && line.field("to") != "up"
		if isChange && line.field("service") == ownService && !r.isAffected(line.field("server")) {
			return &fault{stateChanged, string(line), r.firstWarnedOf()}
		}
	}
	return nil
}

// checkEvent finds a command that the gateway has refused.
func (r *record) checkEvent() *fault {
	if r.refusal != nil {
		return faultf(eventFailed, "%q", r.refusal)
	}
	return nil
}

func (r *record) checkLegs(p *pair) *fault {
	if mustKeepLegs := !r.event.exists() || r.event.name == reload || r.event.name == switchover; !mustKeepLegs {
		return nil
	}
	for lost := range strings.SplitSeq(cmp.Or(p.endLine().field("lost"), "-"), ",") {
		_, reason, _ := strings.Cut(lost, ":")
		// Only a daemon can tell a server that stops at the client's FIN from a server that has crashed.
		hasQuit := reason == "ended" && p.stopsServers() && r.changesDaemonOf(p)
		hasRefused := reason == "reset" && r.losesLegByRefusal(p)
		if lost != "-" && !hasQuit && !hasRefused {
			return faultf(legDropped, "lost=%s", lost)
		}
	}
	return nil
}

// losesLegByRefusal reports whether one stateless server has reset its own leg, by closing with unread input before the other server.
// A crash sends the same RST, so the connection rightly goes on with the other server.
func (r *record) losesLegByRefusal(p *pair) bool {
	isStateless := r.service.does().WritesTo == configs.TwoServers
	return isStateless && p.mayBeRefused(p.lastMove(p.gateway)) && strings.Contains(p.endLine().field("lost"), ":reset")
}

// failoversByRefusal returns the number of connections whose primary has refused their input first.
func (r *record) failoversByRefusal() (count int) {
	for _, p := range r.pairs {
		if r.losesLegByRefusal(p) && p.endLine().field("changes") != "0" {
			count++
		}
	}
	return count
}

func (r *record) checkWarnings() *fault {
	failoversLeft := r.failoversByRefusal()
	for _, line := range r.log {
		if line.field("msg") == logsum.Failovers.Message && line.field("service") == ownService {
			count, _ := strconv.Atoi(line.field("connections"))
			if failoversLeft -= max(count, 1); failoversLeft >= 0 {
				continue
			}
		}
		isWarning := line.field("level") == "WARN" || line.field("level") == "ERROR"
		mayConcernStranger := r.neighbour != nil && line.field("service") != ownService
		if isWarning && !mayConcernStranger && !r.event.exists() {
			return &fault{warned, string(line), r.firstWarnedOf()}
		}
	}
	return nil
}

// leavesUnacknowledged reports whether a client's connection has ended with bytes that the client never saw acknowledged. Two
// servers can have got different parts of these bytes. With TLS, the servers' client is the worker, whose socket the test cannot ask.
func (r *record) leavesUnacknowledged(p *pair) bool {
	endsByReset := p.isAborted() || p.mayBeRefused(p.lastMove(p.gateway))
	return endsByReset && (p.gateway.hasUnacknowledged || r.hasTLS)
}

// mayEndDifferently reports whether the client has received a FIN for a refused request, which the other server may have ended with a RST.
func (p *pair) mayEndDifferently() bool { return p.endsByRefusal(p.gateway) && p.gateway.end == byFIN }

// isRightlyUnverified reports whether the status blames a partial write, and a client can have caused one until some time.
func (r *record) isRightlyUnverified(reason string, until time.Duration) bool {
	blamesPartialWrite := strings.Contains(reason, "only one server may have the last bytes of a connection")
	return r.service.mode == configs.ModeStateful && blamesPartialWrite && slices.ContainsFunc(r.pairs, func(p *pair) bool {
		return (r.leavesUnacknowledged(p) || p.mayEndDifferently()) && p.gateway.life().from <= until
	})
}

// checkVerified asks for the cause if a stateful service is unverified at the end.
func (r *record) checkVerified() *fault {
	if r.service.mode != configs.ModeStateful || r.unverified == "" || r.event.exists() {
		return nil
	}
	hasResponded := slices.ContainsFunc(r.pairs, func(p *pair) bool { return p.gateway.bytes > 0 })
	lacksResponses := r.unverified == "no response has been compared yet" && !hasResponded
	if lacksResponses || r.isRightlyUnverified(r.unverified, math.MaxInt64) {
		return nil
	}
	return faultf(unverified, "%s", r.unverified)
}

// Rule 4: protection.

// quietPart returns the part of a move in which nothing is in flight any more. The part may be empty.
func (r *record) quietPart(p *pair, i int) span {
	if p.moves[i].verb != pause || p.moves[i].mayBeClosed {
		return span{}
	}
	settling := p.serverTime() + r.slack()
	if r.isUneven() {
		settling += 3 * time.Second // behind an open gate, the backup may still be recovering from its own losses
	}
	return span{p.gateway.timings[i].from + settling, p.gateway.timings[i].to}
}

// wasPromised reports whether the status has called a connection protected just before it lost a server, and the client has
// done nothing since that could have changed the answer.
func (r *record) wasPromised(p *pair) bool {
	last, _ := p.lastSample(span{0, r.struck.from})
	for i := range p.gateway.timings {
		if r.quietPart(p, i).contains(span{last.from, r.struck.to + r.promisedPause()}) {
			return last.Protected && r.event.losesServer() && len(r.event.victims()) == 1
		}
	}
	return false
}

func (r *record) checkProtection(p *pair) *fault {
	for i, m := range p.moves {
		canResume := r.service.does().RetriesReads && !m.isWriting
		last, exists := p.lastSample(r.quietPart(p, i))
		isProtected := last.Protected || last.Unverified && r.isRightlyUnverified(last.Unprotected, last.to)
		if exists && !isProtected && (r.service.hasTwoLegs() || canResume) {
			return faultf(unprotected, "in %q at %.2fs: %s", m.step, last.from.Seconds(), last.Unprotected)
		}
	}
	return nil
}

// Rule 5: the log is true.

// trueEnds returns the values of the log's field `end` that describe a script.
func (r *record) trueEnds(p *pair) (ends []string) {
	last := p.last()
	if last.mayBeClosed {
		ends = append(ends, "server_closed")
	}
	if p.mayBeRefused(last) {
		ends = append(ends, "server_reset")
	}
	if last.verb.isAmong(hangUp, halfClose) {
		ends = append(ends, "client_closed")
	}
	// The response to a refused request can arrive at the closed socket, and with TLS a session ticket or a close_notify.
	mayGetMore := p.mayBeRefused(last) || r.hasTLS
	if p.isAborted() || mayGetMore && last.verb == hangUp {
		ends = append(ends, "client_reset")
	}
	return ends
}

func (r *record) checkLoggedEnd(p *pair) *fault {
	got, want := p.endLine().field("end"), r.trueEnds(p)
	// A client that resets before the first response may never have been accepted.
	mayBeUnknown := p.isAborted() && p.gateway.bytes == 0 && (got == "" || got == "handshake_failed")
	if slices.Contains(want, got) || mayBeUnknown {
		return nil
	}
	return faultf(untrueEnd, "the log has end=%q instead of %s", got, strings.Join(want, " or "))
}

func (r *record) checkLoggedStall(p *pair) *fault {
	logged, err := time.ParseDuration(p.endLine().field("stall"))
	if err != nil {
		return nil // checkLoggedEnd has accepted that the line is missing
	}
	waited := p.gateway.longestWait()
	// A pausing client does not notice a stall that an event causes.
	isTooLong := logged > waited+p.serverTime()+r.allowance(p, r.life(p))
	isTooShort := logged < p.waitForData()-p.direct.longestWait()-p.serverTime()-r.allowance(p, span{})
	isEstimate := r.event.name == takeover
	if isTooLong || isTooShort && !isEstimate {
		return faultf(untrueStall, "the log has stall=%v, but the client's longest wait was %.2fs", logged, waited.Seconds())
	}
	return nil
}

// Rule 6: nothing stays behind.

func (r *record) checkLeftovers() *fault {
	if r.leftovers == nil {
		return nil
	}
	f := faultf(leftOver, "%v", r.leftovers)
	for _, p := range r.pairs {
		if last, isListed := p.lastSample(span{p.gateway.life().to + usualPatience, math.MaxInt64}); isListed {
			f = faultf(leftOver, "%v; the status has %+v", r.leftovers, last)
			f.pair = p
		}
	}
	return f
}
