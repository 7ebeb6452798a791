package servers

import (
	"slices"
	"time"

	"sttcp/takeover/clock"
)

// noRestartConfidence is how far the group believes that a stateful program has not restarted. More is better.
//
//	trusted ----out of sight-------> suspected --no answer-> unproven
//	any state --sign of a restart--> suspended --no answer-> discredited
//
// A program is trusted again when it gives evidence, or when the group has decided about its data (restart.go). A new demand for
// evidence undoes the step "no answer".
type noRestartConfidence uint8

const (
	discredited noRestartConfidence = iota // like suspended, but the probe has found no evidence
	suspended                              // there is a sign of a restart, so clients get no responses of the server
	suspected                              // the program serves clients, but the group gives up no other server in its favour
	unproven                               // the probe has found no evidence, but unlike a suspected program, this program is known to run
	trusted                                // the program has nothing to prove
)

func (t noRestartConfidence) owesRestartCheck() bool      { return t == suspected || t == suspended }
func (t noRestartConfidence) hasFailedRestartCheck() bool { return t == unproven || t == discredited }

// restartChecks keeps the trust in each stateful program, and requests the probes that can restore that trust.
type restartChecks struct {
	step      *currentEvent
	hardState *hardState
	checks    *checkScheduler

	began    time.Time // when the group was made
	programs [][]restartCheck
}

// restartCheck is the state of one program.
type restartCheck struct {
	trust      noRestartConfidence // only setTrust writes it
	demandedAt time.Time           // evidence must be newer than this time
	isProbing  bool                // the program has passed a check since then, and a ProbeLegs is in progress
	gapSince   time.Time           // when the watch last heard the program, if evidence must cover the time since then
}

// LongAgo is an AwaySince that no connection is older than, even on a host whose wall clock has begun again at 1970.
var LongAgo = time.Time{}.Add(time.Second)

// storedRestartChecks returns the evidence that the programs owed to a former daemon.
func storedRestartChecks(l *hardState) [][]restartCheck {
	all := perProgram(l, restartCheck{trust: trusted})
	for svc, srv := range l.statefulPrograms() {
		switch p := l.program(svc, srv); {
		case p.AwaySince.IsZero():
		case p.IsPrecaution:
			all[svc][srv] = restartCheck{trust: suspected}
		default:
			all[svc][srv] = restartCheck{trust: suspended}
		}
	}
	return all
}

func (ps *restartChecks) trust(svc, srv int) noRestartConfidence { return ps.programs[svc][srv].trust }

// leastTrust returns the trust in the most doubtful program of server srv.
func (ps *restartChecks) leastTrust(srv int) noRestartConfidence {
	least := trusted
	for _, svc := range ps.hardState.stateful {
		least = min(least, ps.trust(svc, srv))
	}
	return least
}

// isInDoubt reports whether any program of server srv may have restarted.
func (ps *restartChecks) isInDoubt(srv int) bool { return ps.leastTrust(srv) < trusted }

// setTrust changes the trust in a program. The decisions get a copy, so that a new daemon demands the evidence again.
func (ps *restartChecks) setTrust(svc, srv int, to noRestartConfidence, awaySince time.Time) {
	ps.programs[svc][srv].trust = to
	ps.programs[svc][srv].isProbing = false
	ps.hardState.updateServiceServer(svc, srv, func(p *ServiceServerDecisions) {
		p.AwaySince = clock.Of(awaySince)
		p.IsPrecaution = to == suspected || to == unproven
	})
}

// require demands evidence that a program has not restarted since seenAt. level is suspected or suspended. A new demand forgets
// neither an earlier sign of a restart, nor an earlier seenAt.
func (ps *restartChecks) require(svc, srv int, level noRestartConfidence, seenAt time.Time) {
	if !ps.isUsableReplica(svc, srv) {
		return
	}
	if ps.trust(svc, srv) <= suspended {
		level = suspended
	}
	awaySince := ps.hardState.program(svc, srv).AwaySince.Time
	seenAt = later(seenAt, LongAgo)
	if awaySince.IsZero() || seenAt.Before(awaySince) {
		awaySince = seenAt
	}
	ps.programs[svc][srv].demandedAt = ps.step.now
	ps.setTrust(svc, srv, level, awaySince)
}

// accept records that a program has given its evidence, or needs none.
func (ps *restartChecks) accept(svc, srv int) { ps.setTrust(svc, srv, trusted, time.Time{}) }

// fail records that a program's probe has found no evidence.
func (ps *restartChecks) fail(svc, srv int) {
	to := unproven
	if ps.trust(svc, srv) == suspended {
		to = discredited
	}
	ps.setTrust(svc, srv, to, ps.hardState.program(svc, srv).AwaySince.Time)
}

// skip ends all doubts about a program, because its data up to now are decided: they are lost, copied or accepted.
func (ps *restartChecks) skip(svc, srv int) {
	ps.accept(svc, srv)
	ps.programs[svc][srv].gapSince = time.Time{}
}

func (ps *restartChecks) waiveAll(srv int) {
	for _, svc := range ps.hardState.stateful {
		ps.skip(svc, srv)
	}
}

func (ps *restartChecks) beginGap(svc, srv int, lastSeenAt time.Time) {
	ps.programs[svc][srv].gapSince = lastSeenAt
}

// endGap repeats the evidence when the watch is open again, because the program may have restarted since its last evidence.
func (ps *restartChecks) endGap(svc, srv int) {
	if p := &ps.programs[svc][srv]; !p.gapSince.IsZero() {
		ps.require(svc, srv, suspected, p.gapSince)
		ps.checks.request(srv)
		p.gapSince = time.Time{}
	}
}

// suspectOthers demands evidence of the other servers before server srv is taken out. One of them may have lost power since its
// last check, and the drain would then remove the only server with the data.
func (ps *restartChecks) suspectOthers(srv int) {
	for svc, o := range ps.hardState.statefulPrograms() {
		if o != srv {
			ps.require(svc, o, suspected, ps.checks.of(svc, o).answered)
			ps.checks.request(o)
		}
	}
}

// isUsableReplica reports whether a program has run before, and is believed to have all data.
func (ps *restartChecks) isUsableReplica(svc, srv int) bool {
	return !ps.hardState.lacksData(srv) && ps.checks.of(svc, srv).hasRun
}

// hasIdentity reports whether health.expect has captured a text that identifies the program's process. A text that another
// server may share, such as a version number, does not.
func (ps *restartChecks) hasIdentity(svc, srv int) bool {
	identity := ps.hardState.program(svc, srv).Identity
	mayShareIt := func(o int) bool {
		other := ps.hardState.program(svc, o).Identity
		return o != srv && (other == "" || other == identity)
	}
	return identity != "" && !slices.ContainsFunc(ps.hardState.servers, mayShareIt)
}

// hasSameIdentity reports whether a check since the demand for evidence has shown the same process as before.
func (ps *restartChecks) hasSameIdentity(svc, srv int) bool {
	p := ps.checks.of(svc, srv)
	return ps.hasIdentity(svc, srv) && p.identity == ps.hardState.program(svc, srv).Identity && !p.replied.Before(ps.programs[svc][srv].demandedAt)
}

// advance ends each precaution that an unchanged identity makes needless, and begins the probes that are due. After a sign of
// a restart, lost connections outweigh the identity, because health.expect may capture a text that never changes.
func (ps *restartChecks) advance() {
	for svc, srv := range ps.hardState.statefulPrograms() {
		switch p := &ps.programs[svc][srv]; {
		case p.trust == trusted:
		case !ps.isUsableReplica(svc, srv), p.trust > suspended && ps.hasSameIdentity(svc, srv):
			ps.accept(svc, srv)
		case p.trust.owesRestartCheck() && !p.isProbing && !ps.checks.of(svc, srv).answered.Before(p.demandedAt):
			p.isProbing = true
			if p.demandedAt.After(ps.began) { // a new daemon and a takeover probe all legs anyway
				ps.step.emit(SuspectRestart{svc, srv})
			}
			ps.step.emit(ProbeLegs{Service: svc, Server: srv, Since: p.demandedAt, OpenedBy: ps.hardState.program(svc, srv).AwaySince.Time})
		}
	}
}

// awaits reports whether a probe belongs to the latest demand, and has had no result yet.
func (ps *restartChecks) awaits(probe ProbeLegs) bool {
	p := ps.programs[probe.Service][probe.Server]
	return p.isProbing && p.demandedAt.Equal(probe.Since)
}

// awaitsOtherServer reports whether a program of server srv has given no evidence, and the decision about it is still open.
func (ps *restartChecks) awaitsOtherServer(srv int) bool {
	return slices.ContainsFunc(ps.hardState.stateful, func(svc int) bool { return ps.trust(svc, srv).hasFailedRestartCheck() })
}
