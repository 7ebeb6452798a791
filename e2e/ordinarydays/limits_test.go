package ordinarydays

import (
	"slices"
	"strings"
	"time"

	"sttcp/configs"
	"sttcp/proxy/operator/status"
)

// knownLimit is a limit by which a connection may differ from its direct twin.
type knownLimit struct {
	limit string // its words in one of filesWithLimits
	// kinds are the faults that the limit can cause. A wait is never among them.
	kinds []kind
	// hasCause reports whether the trial has what the limit needs. The pair is nil for a fault of the whole trial.
	hasCause condition
	// mayWait says when the limit also excuses a wait. It is one of the functions under "Reasons to wait", or never.
	mayWait condition
}

// filesWithLimits are the pages of limits, and the source files that have a limit as a comment at its rule.
var filesWithLimits = []string{
	"docs/GUARANTEES.md", "docs/HTTP.md", "docs/TWO-LEGS.md", "docs/DATA.md", "docs/TLS.md", "docs/BALANCING.md", "docs/CLUSTER.md",
	"docs/design/dataplane.md", "proxy/streams/join/doc.go",
	"proxy/dataplane/bpf/core/close.h", "proxy/dataplane/bpf/core/progress.h", "proxy/dataplane/bpf/tc/ends.h",
}

type condition = func(*record, *pair) bool

// ofLoss are the faults that the loss of a connection causes. No limit excuses a wrong byte, a broken promise or a gate's timeout.
var ofLoss = []kind{clientDiffers, serverDiffers, untrueEnd, untrueStall}

// ofDivergence are the faults that follow when a stateful service has lost its backup.
var ofDivergence = []kind{stateChanged, warned, legDropped, unprotected, eventFailed, serverDiffers}

var excuses = []knownLimit{
	{"a connection ends with its server", ofLoss, func(r *record, p *pair) bool {
		return r.losesOnlyLeg(p) && !r.service.does().MovesOnFailure
	}, waitsDirectlyToo},
	{"a connection ends with its two servers", ofLoss, func(r *record, p *pair) bool {
		return r.service.hasTwoLegs() && r.losesAllLegs(p)
	}, waitsDirectlyToo},
	{"If one server resets a connection while the other server hangs or is cut off", ofLoss, func(r *record, p *pair) bool {
		return r.losesLegByRefusal(p) && r.event.silencesServer() && r.event.strikes(p.endLine().field("server"))
	}, waitsDirectlyToo},
	{"the client waits for the FIN, as on a direct connection", nil, func(r *record, p *pair) bool {
		return r.event.name == hang && r.event.strikes(p.endLine().field("server")) && p.lacksOnlyFIN()
	}, waitsDirectlyToo},
	{"the connection stays with the backup", nil, func(r *record, p *pair) bool {
		return r.service.does().WritesTo == configs.TwoServers && r.hasBackupStalled(p) && p.lacksOnlyFIN()
	}, awaitsOnlyClose},
	{"If a stateful backup's handler ends before it has all of the client's bytes", ofLoss, func(r *record, p *pair) bool {
		return r.hasBackupEnded(p) && p.gateway.end == byRST && p.gateway.bytes == p.direct.bytes && p.direct.end == byFIN
	}, never},
	{"With one leg, a write in flight fails with its server", ofLoss, func(r *record, p *pair) bool {
		return r.losesOnlyLeg(p) && r.isStruckWhile(p, func(m move) bool { return m.isWriting })
	}, waitsDirectlyToo},
	{"A connection that either side is closing does not move", ofLoss, func(r *record, p *pair) bool {
		return r.losesOnlyLeg(p) && r.isStruckWhile(p, func(m move) bool { return m.mayBeClosed || m.verb.isAmong(endings...) })
	}, waitsDirectlyToo},
	{"A lagging stateless backup does not protect its connection", ofLoss, func(r *record, p *pair) bool {
		canOpenGate := r.service.does().WritesTo == configs.TwoServers
		return canOpenGate && r.losesLeg(p) && p.endLine().field("end") == "unproven" && r.hasRespondedBeforeEvent(p)
	}, waitsDirectlyToo},
	{"it has missed some of the failed server's last", ofLoss, func(r *record, p *pair) bool {
		hasGaps := slices.ContainsFunc(r.event.victims(), r.hasGapsAt)
		return r.losesOnlyLeg(p) && hasGaps && p.endLine().field("end") == "request_lost"
	}, waitsDirectlyToo},
	{"a terminated connection ends when the gateway's machine dies, and when the virtual IP moves", ofLoss, func(r *record, p *pair) bool {
		return r.event.movesAddress() && r.hasTLS && r.life(p).overlaps(r.struck)
	}, never},
	{"The standby does not know the connections whose handshake was incomplete", ofLoss, func(r *record, p *pair) bool {
		opened := p.gateway.timings[0].to
		return hasNoDaemon(r, p) && r.struck.overlaps(span{opened - r.slack(), opened + r.slack()})
	}, hasNoDaemon},
	{"A connection that ends just as the gateway crashes may lack its line", []kind{untrueEnd}, func(r *record, p *pair) bool {
		lastMove := p.gateway.timings[len(p.gateway.timings)-1]
		return r.event.name == takeover && r.struck.overlaps(span{lastMove.from - r.slack(), r.life(p).to})
	}, never},
	{"it closes an idle connection", nil, func(r *record, p *pair) bool {
		isKeptLonger := p.gateway.end == hanging && r.hadVictim(p)
		return r.service.mode == configs.ModeResume && (p.gateway.end == byFIN || isKeptLonger)
	}, awaitsOnlyIdleTimeout},
	{"A server's idle timeout restarts when a connection moves", nil, func(r *record, p *pair) bool {
		return r.service.does().MovesOnDrain && r.hadVictim(p) && p.hasLogged("changes=1")
	}, awaitsOnlyIdleTimeout},
	{"A stateful backup diverges if a client leaves with a request", ofDivergence, func(r *record, _ *pair) bool {
		return slices.ContainsFunc(r.pairs, r.hasLeftInDoubt)
	}, never},
	{"A stateful backup diverges if a client leaves with a request", ofLoss, func(r *record, p *pair) bool {
		losesLastServer := r.event.losesServer() && r.life(p).to >= r.struck.from
		return r.hasLeftInDoubt(p) || losesLastServer && slices.ContainsFunc(r.pairs, r.hasLeftInDoubt)
	}, waitsDirectlyToo},
	{"A single download that the backup gives up first ends with a reset", []kind{clientDiffers}, func(r *record, p *pair) bool {
		mayWrite := p.dialect != inHTTP || r.changesDaemonOf(p)
		return r.service.mode == configs.ModeStateful && mayWrite && p.isCutShort() && p.gateway.end == byRST
	}, never},
	{"A single download that the backup gives up first ends with a reset", ofLoss, func(r *record, p *pair) bool {
		seemsLeft := p.last().verb == halfClose || p.pauses() > 0 || p.has(buffer)
		return r.hasBackupEnded(p) && p.dialect != inHTTP && seemsLeft && p.gateway.end == byRST && p.first(backupFaults...).m != noByte
	}, never},
}

// excuseFor returns the limit that explains a fault, or "".
func (r *record) excuseFor(f *fault) string {
	for _, e := range excuses {
		canExplain := slices.Contains(e.kinds, f.kind) || f.kind.isWait() && e.mayWait(r, f.pair)
		if canExplain && e.hasCause(r, f.pair) {
			return e.limit
		}
	}
	return ""
}

// mayBeOverload reports whether the machine has stood still for so long that the gateway was right to give a server up. The
// cables lead through the test's process, so such a hiccup is an outage that the trial has not planned.
func (r *record) mayBeOverload(f *fault) bool {
	return r.hiccup > time.Second && !slices.Contains([]kind{wrongBytes, repeatedWrite, gateTimeout}, f.kind)
}

// Reasons to wait.

func never(*record, *pair) bool { return false }

// waitsDirectlyToo reports whether a direct connection to the failed server would wait too. A server that hangs or is cut off tells
// its clients nothing. The kernel of a killed program does, so after a kill the gateway owes a prompt error.
func waitsDirectlyToo(r *record, p *pair) bool {
	return r.event.silencesServer() && p.gateway.life().to >= r.struck.from
}

// hasNoDaemon reports whether the only daemon that has known a connection is dead, so that nobody can tell the client.
func hasNoDaemon(r *record, p *pair) bool { return r.event.name == takeover && p.endLine() == "" }

// awaitsOnlyIdleTimeout reports whether the client has got all bytes in time, and has then stayed until the idle connection is
// closed. Such a client lacks nothing, and would wait directly too, at a server with a longer timeout.
func awaitsOnlyIdleTimeout(r *record, p *pair) bool {
	isPunctualBefore := p.waitForData() < p.serverTime()+r.allowance(p, r.life(p))
	hasAllBytes := p.gateway.bytes == p.responseBytes()
	return p.lastMove(p.gateway).verb == await && p.first(serverCloses).n > 0 && hasAllBytes && isPunctualBefore
}

// awaitsOnlyClose reports whether the client has left the close to the server, and so may wait directly too, at a server that closes later.
func awaitsOnlyClose(_ *record, p *pair) bool { return p.lastMove(p.gateway).verb == await }

// Causes.

// lacksOnlyFIN reports whether the client has all bytes of the responses, and reads until the end.
func (p *pair) lacksOnlyFIN() bool {
	return p.lastMove(p.gateway).verb.isAmong(await, halfClose) && p.gateway.bytes == p.direct.bytes
}

// hasGapsAt reports whether a server's cable loses or reorders packets.
func (r *record) hasGapsAt(server string) bool {
	if server == "s3" {
		server = "s2"
	}
	return slices.Contains(r.wire, impairment{server, lossy}) || slices.Contains(r.wire, impairment{server, reordering})
}

// changesDaemonOf reports whether a connection ends under another daemon than it has begun.
func (r *record) changesDaemonOf(p *pair) bool {
	return r.event.victim == "gateway" && r.life(p).overlaps(r.struck)
}

// hasLeftInDoubt reports whether a client has left with a request that only one server may have executed, and the gateway says so.
func (r *record) hasLeftInDoubt(p *pair) bool {
	return (p.leavesInDoubt() || p.stopsServers() && r.changesDaemonOf(p)) && p.hasLogged("the client has left")
}

// hasRespondedBeforeEvent reports whether a server can have sent anything before the event, so that the other server can lag.
func (r *record) hasRespondedBeforeEvent(p *pair) bool {
	for i, t := range p.gateway.timings {
		if p.moves[i].unread > 0 && t.from <= r.struck.to {
			return true
		}
	}
	return false
}

// struckLegs returns how many of a connection's servers the event has hit. A client that connects later must get the remaining
// servers, unless a program hangs, because its kernel still accepts connections.
func (r *record) struckLegs(p *pair) (count int) {
	_, wasListed := p.lastSample(span{r.struck.from - time.Second, r.struck.from})
	hasEnded := r.life(p).to < r.struck.from && !wasListed
	connectsLater := p.gateway.life().from > r.struck.to && r.event.name != hang
	if hasEnded || connectsLater {
		return 0
	}
	for _, victim := range r.event.victims() {
		if r.hadServer(p, victim) {
			count++
		}
	}
	return count
}

// hadServer reports whether a connection had a leg at a server when the event began. For a connection that was younger than the
// last status, or had no server then, the log names each server that it has ever had.
func (r *record) hadServer(p *pair, server string) bool {
	if last, _ := p.lastSample(span{0, r.struck.from}); last.Primary != "" {
		return slices.Contains(last.Legs, status.Leg{Server: server, Up: true})
	}
	return strings.Contains(p.endLine().field("sources"), server+"/")
}

func (r *record) hadVictim(p *pair) bool { return r.struckLegs(p) > 0 }
func (r *record) losesLeg(p *pair) bool  { return r.event.losesServer() && r.hadVictim(p) }
func (r *record) losesAllLegs(p *pair) bool {
	return r.event.losesServer() && r.struckLegs(p) >= r.service.legs()
}
func (r *record) losesOnlyLeg(p *pair) bool { return !r.service.hasTwoLegs() && r.losesAllLegs(p) }

// impact returns the time in which the event can meet a connection. A hang has met it when the client has first waited for long.
func (r *record) impact(p *pair) span {
	during := r.disturbance()
	for _, t := range p.gateway.timings {
		if r.event.name == hang && t.to > during.from && t.longestWait > r.lagLimit() {
			return span{during.from, t.to - r.lagLimit()}
		}
	}
	return during
}

// isStruckWhile reports whether a connection was in some state during the event's impact. The state after a move can
// begin with that move, and last until the end of the next move.
func (r *record) isStruckWhile(p *pair, isInState func(move) bool) bool {
	for i, t := range p.gateway.timings {
		lasts := span{t.from, t.to + p.serverTime() + r.slack()}
		if i+1 < len(p.gateway.timings) {
			lasts.to = p.gateway.timings[i+1].to
		}
		if isInState(p.moves[i]) && lasts.overlaps(r.impact(p)) {
			return true
		}
	}
	return false
}
