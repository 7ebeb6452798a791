package ordinarydays

import (
	"slices"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/rig"
)

// excuse is a limit by which a connection may differ from its direct twin.
type excuse struct {
	limit   string // its words in docs/FAILURES.md
	kinds   []kind
	applies func(*record, *pair) bool
}

// ofLoss are the faults that the loss of a connection causes. No limit excuses a wrong byte or a broken promise.
var ofLoss = []kind{clientDiffers, serverDiffers, late, untrueEnd, untrueStall}

// ofDivergence are the faults that follow when a stateful service has lost its backup.
var ofDivergence = append([]kind{stateChanged, warned, legDropped, unprotected, eventFailed}, ofLoss...)

var excuses = []excuse{
	{"a connection ends with its server", ofLoss, func(r *record, p *pair) bool {
		return r.losesOnlyLeg(p) && !r.service.does().MovesOnFailure
	}},
	{"With one leg, a write in flight fails with its server", ofLoss, func(r *record, p *pair) bool {
		return r.losesOnlyLeg(p) && r.isStruckWhile(p, func(m move) bool { return m.isWriting })
	}},
	{"A connection that either side is closing does not move", ofLoss, func(r *record, p *pair) bool {
		return r.losesOnlyLeg(p) && r.isStruckWhile(p, func(m move) bool { return m.mayBeClosed || m.verb.isAmong(endings...) })
	}},
	{"A lagging stateless backup does not protect its connection", ofLoss, func(r *record, p *pair) bool {
		hasGate := r.service.does().WritesTo == configs.TwoServers
		return hasGate && r.event.losesServer() && p.endLine().field("end") == "unproven"
	}},
	{"it has missed some of the failed server's last", ofLoss, func(r *record, p *pair) bool {
		return r.losesOnlyLeg(p) && r.hasGapsAt(r.event.victim) && p.endLine().field("end") == "request_lost"
	}},
	{"a terminated connection ends when the gateway's machine dies", ofLoss, func(r *record, p *pair) bool {
		return r.event.name == takeover && r.hasTLS && r.life(p).overlaps(r.struck)
	}},
	{"The standby does not know the connections whose handshake was incomplete", ofLoss, func(r *record, p *pair) bool {
		opened, isUnknown := p.gateway.timings[0].to, p.endLine() == ""
		return r.event.name == takeover && isUnknown && r.struck.overlaps(span{opened - r.slack(), opened + r.slack()})
	}},
	{"A connection that ends just as the gateway crashes may lack its line", []kind{untrueEnd}, func(r *record, p *pair) bool {
		lastMove := p.gateway.timings[len(p.gateway.timings)-1]
		return r.event.name == takeover && r.struck.overlaps(span{lastMove.from - r.slack(), r.life(p).to})
	}},
	{"it closes an idle connection", []kind{late, clientDiffers}, func(r *record, p *pair) bool {
		isKeptLonger := p.gateway.end == hanging && r.event.exists() && r.event.victim != "gateway"
		isPunctualBefore := p.waitForData() < p.serverTime()+r.allowance(p, r.life(p))
		endsLater := p.lacksOnlyIdleClose() && (p.gateway.end == byFIN || isKeptLonger)
		return r.service.mode == configs.ModeResume && isPunctualBefore && endsLater
	}},
	{"A server's idle timeout begins anew when a connection moves", []kind{clientDiffers}, func(r *record, p *pair) bool {
		hasMoved := r.event.exists() && r.service.does().MovesOnDrain && p.hasLogged("changes=1")
		return hasMoved && p.lacksOnlyIdleClose() && p.gateway.end == hanging
	}},
	{"A stateful backup diverges if a client leaves with a request", ofDivergence, func(r *record, _ *pair) bool {
		return slices.ContainsFunc(r.pairs, func(p *pair) bool {
			return (p.leavesInDoubt() || p.stopsServers() && r.changesDaemonOf(p)) && p.hasLogged("the client has left")
		})
	}},
	{"A single download that the backup gives up first ends with a reset", []kind{clientDiffers}, func(r *record, p *pair) bool {
		mayWrite := p.dialect != inHTTP || r.changesDaemonOf(p)
		return r.service.mode == configs.ModeStateful && mayWrite && p.isCutShort() && p.gateway.end == byRST
	}},
	{"stale if a client resets its connection while a packet to one server is lost or late", ofDivergence, func(r *record, _ *pair) bool {
		lacksData := func(line logLine) bool { return line.field("reason") == "it lacks data of a closed connection" }
		return (r.hasGapsAt("s1") || r.hasGapsAt("s2")) && slices.ContainsFunc(r.log, lacksData)
	}},
}

// excuseFor returns the limit that explains a fault, or "".
func (r *record) excuseFor(f *fault) string {
	for _, e := range excuses {
		if slices.Contains(e.kinds, f.kind) && e.applies(r, f.pair) {
			return e.limit
		}
	}
	return ""
}

// mayBeOverload reports whether the machine has stood still for so long that the gateway was right to give a server up. The
// cables lead through the test's process, so such a hiccup is an outage that the trial has not planned.
func (r *record) mayBeOverload(f *fault) bool {
	return r.hiccup > time.Second && f.kind != wrongBytes && f.kind != repeatedWrite
}

// hasGapsAt reports whether a host's cable loses or reorders packets.
func (r *record) hasGapsAt(host string) bool {
	return slices.Contains(r.wire, flaw{host, lossy}) || slices.Contains(r.wire, flaw{host, reordering})
}

// changesDaemonOf reports whether a connection ends under another daemon than it has begun.
func (r *record) changesDaemonOf(p *pair) bool {
	return r.event.victim == "gateway" && r.life(p).overlaps(r.struck)
}

// lacksOnlyIdleClose reports whether the client has got all bytes, and has then waited for the server's idle timeout.
func (p *pair) lacksOnlyIdleClose() bool {
	return p.last().verb == await && p.first(serverCloses).n > 0 && p.gateway.bytes == p.direct.bytes
}

// losesOnlyLeg reports whether the event may have hit the only server of a connection.
func (r *record) losesOnlyLeg(p *pair) bool {
	last, isKnown := p.lastSample(span{0, r.struck.from})
	isElsewhere := isKnown && last.Primary == rig.OtherServer(r.event.victim)
	isOpen := isKnown || r.life(p).overlaps(r.disturbance())
	return r.event.losesServer() && !r.service.hasTwoLegs() && isOpen && !isElsewhere
}

// isStruckWhile reports whether a connection was in some state during the event's disturbance. The state after a move can
// begin with that move, and last until the end of the next move.
func (r *record) isStruckWhile(p *pair, isInState func(move) bool) bool {
	for i, t := range p.gateway.timings {
		lasts := span{t.from, t.to + p.serverTime() + r.slack()}
		if i+1 < len(p.gateway.timings) {
			lasts.to = p.gateway.timings[i+1].to
		}
		if isInState(p.moves[i]) && lasts.overlaps(r.disturbance()) {
			return true
		}
	}
	return false
}
