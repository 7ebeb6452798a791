package servers

import (
	"slices"
	"time"

	"sttcp/takeover/clock"
)

// noRestartConfidence is the group's confidence that a stateful program has not restarted. Higher values mean more confidence.
//
//	trusted ----out of sight-------> suspected --no answer-> unproven
//	any state --sign of a restart--> suspended --no answer-> discredited
//
// A program is trusted again when it provides evidence, or when the group has decided about its data (restart.go). A new demand for
// evidence undoes the "no answer" transition.
type noRestartConfidence uint8

const (
	discredited noRestartConfidence = iota // like suspended, but the probe found no evidence
	suspended                              // there are signs of a restart, so the server's responses are withheld
	suspected                              // the program serves clients, but no other server is dropped in its favour
	unproven                               // the probe found no evidence, but unlike a suspected program, this program is known to run
	trusted                                // the program has nothing to prove
)

func (c noRestartConfidence) owesRestartCheck() bool      { return c == suspected || c == suspended }
func (c noRestartConfidence) hasFailedRestartCheck() bool { return c == unproven || c == discredited }

// restartChecks tracks how far each stateful program is trusted, and requests the probes that can restore that trust.
type restartChecks struct {
	step      *currentEvent
	hardState *hardState
	checks    *checkScheduler

	began    time.Time // when the group was created
	programs [][]restartCheck
}

// restartCheck is the state of one program.
type restartCheck struct {
	trust      noRestartConfidence // only setTrust writes it
	demandedAt time.Time           // evidence must be newer than this time
	isProbing  bool                // the program has passed a check since then, and a ProbeLegs is in progress
	gapSince   time.Time           // when the watch last heard the program, if evidence must cover the time since then
}

// LongAgo is an AwaySince that no connection is older than, even on a host whose wall clock was reset to 1970.
var LongAgo = time.Time{}.Add(time.Second)

// storedRestartChecks restores the restart checks that a previous daemon left pending.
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

// setTrust changes the trust in a program. The change is also recorded in the decisions, so that a new daemon demands the
// evidence again.
func (ps *restartChecks) setTrust(svc, srv int, to noRestartConfidence, awaySince time.Time) {
	ps.programs[svc][srv].trust = to
	ps.programs[svc][srv].isProbing = false
	ps.hardState.updateServiceServer(svc, srv, func(p *ServiceServerDecisions) {
		p.AwaySince = clock.Of(awaySince)
		p.IsPrecaution = to == suspected || to == unproven
	})
}

// require demands evidence that a program has not restarted since seenAt. level is suspected or suspended. A new demand
// preserves any earlier sign of a restart, and any earlier seenAt.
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

// accept records that a program has provided its evidence, or needs none.
func (ps *restartChecks) accept(svc, srv int) { ps.setTrust(svc, srv, trusted, time.Time{}) }

// fail records that a program's probe found no evidence.
func (ps *restartChecks) fail(svc, srv int) {
	to := unproven
	if ps.trust(svc, srv) == suspended {
		to = discredited
	}
	ps.setTrust(svc, srv, to, ps.hardState.program(svc, srv).AwaySince.Time)
}

// skip clears all doubts about a program, because the fate of its data so far is decided: it was lost, copied or accepted.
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

// endGap demands new evidence when the watch is open again, because the program may have restarted since its last evidence.
func (ps *restartChecks) endGap(svc, srv int) {
	if p := &ps.programs[svc][srv]; !p.gapSince.IsZero() {
		ps.require(svc, srv, suspected, p.gapSince)
		ps.checks.request(srv)
		p.gapSince = time.Time{}
	}
}

// suspectOthers demands evidence from the other servers before server srv is taken out. One of them may have lost power since
// its last check, and the drain would then remove the only server with the data.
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

// hasIdentity reports whether health.expect has captured a text that identifies the program's process. Text that another server
// may share, such as a version number, does not qualify.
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

// advance ends each precautionary check that an unchanged identity makes unnecessary, and starts the probes that are due. After
// a sign of a restart, lost connections outweigh the identity, because health.expect may capture text that never changes.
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

// awaits reports whether a probe belongs to the latest demand, and is still awaiting its result.
func (ps *restartChecks) awaits(probe ProbeLegs) bool {
	p := ps.programs[probe.Service][probe.Server]
	return p.isProbing && p.demandedAt.Equal(probe.Since)
}

// awaitsOtherServer reports whether a program of server srv has provided no evidence, and the decision about it is still open.
func (ps *restartChecks) awaitsOtherServer(srv int) bool {
	return slices.ContainsFunc(ps.hardState.stateful, func(svc int) bool { return ps.trust(svc, srv).hasFailedRestartCheck() })
}
