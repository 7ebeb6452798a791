package servers

import (
	"slices"
	"time"

	"sttcp/takeover/clock"
)

// trust is how far the group believes that a stateful program has not restarted. More is better.
//
//	trusted ----out of sight-------> suspected --no proof--> unproven
//	any state --sign of a restart--> suspended --no proof--> discredited
//
// A program is trusted again when it gives a proof, or when the group has decided about its data (restart.go). A new demand for
// a proof undoes the step "no proof".
type trust uint8

const (
	discredited trust = iota // like suspended, but the probe has found no proof
	suspended                // there is a sign of a restart, so clients get no responses of the server
	suspected                // the program serves clients, but the group gives up no other server in its favour
	unproven                 // the probe has found no proof, but unlike a suspected program, this program is known to run
	trusted                  // the program has nothing to prove
)

func (t trust) owesProof() bool      { return t == suspected || t == suspended }
func (t trust) hasFailedProof() bool { return t == unproven || t == discredited }

// proofs keeps the trust in each stateful program, and requests the probes that can restore that trust.
type proofs struct {
	step   *step
	ledger *ledger
	checks *checks

	began    time.Time // when the group was made
	programs [][]proof
}

// proof is the state of one program.
type proof struct {
	trust      trust     // only setTrust writes it
	demandedAt time.Time // a proof must be newer than this time
	isProbing  bool      // the program has passed a check since then, and a Probe is in progress
	gapSince   time.Time // when the watch last heard the program, if a proof must cover the time since then
}

// LongAgo is an AwaySince that no connection is older than, even on a host whose wall clock has begun again at 1970.
var LongAgo = time.Time{}.Add(time.Second)

// storedProofs returns the proofs that the programs owed to a former daemon.
func storedProofs(l *ledger) [][]proof {
	all := perProgram(l, proof{trust: trusted})
	for v, i := range l.statefulPrograms() {
		switch p := l.program(v, i); {
		case p.AwaySince.IsZero():
		case p.IsPrecaution:
			all[v][i] = proof{trust: suspected}
		default:
			all[v][i] = proof{trust: suspended}
		}
	}
	return all
}

func (ps *proofs) trust(v, i int) trust { return ps.programs[v][i].trust }

// leastTrust returns the trust in the most doubtful program of server i.
func (ps *proofs) leastTrust(i int) trust {
	least := trusted
	for _, v := range ps.ledger.stateful {
		least = min(least, ps.trust(v, i))
	}
	return least
}

// isInDoubt reports whether any program of server i may have restarted.
func (ps *proofs) isInDoubt(i int) bool { return ps.leastTrust(i) < trusted }

// setTrust changes the trust in a program. The decisions get a copy, so that a new daemon demands the proof again.
func (ps *proofs) setTrust(v, i int, to trust, awaySince time.Time) {
	ps.programs[v][i].trust = to
	ps.programs[v][i].isProbing = false
	ps.ledger.changeProgram(v, i, func(p *ProgramDecisions) {
		p.AwaySince = clock.Of(awaySince)
		p.IsPrecaution = to == suspected || to == unproven
	})
}

// demand demands a proof that a program has not restarted since seenAt. level is suspected or suspended. A new demand forgets
// neither an earlier sign of a restart, nor an earlier seenAt.
func (ps *proofs) demand(v, i int, level trust, seenAt time.Time) {
	if !ps.countsOn(v, i) {
		return
	}
	if ps.trust(v, i) <= suspended {
		level = suspended
	}
	awaySince := ps.ledger.program(v, i).AwaySince.Time
	seenAt = later(seenAt, LongAgo)
	if awaySince.IsZero() || seenAt.Before(awaySince) {
		awaySince = seenAt
	}
	ps.programs[v][i].demandedAt = ps.step.now
	ps.setTrust(v, i, level, awaySince)
}

// accept records that a program has given its proof, or needs none.
func (ps *proofs) accept(v, i int) { ps.setTrust(v, i, trusted, time.Time{}) }

// fail records that a program's probe has found no proof.
func (ps *proofs) fail(v, i int) {
	to := unproven
	if ps.trust(v, i) == suspended {
		to = discredited
	}
	ps.setTrust(v, i, to, ps.ledger.program(v, i).AwaySince.Time)
}

// waive ends all doubts about a program, because its data up to now are decided: they are lost, copied or accepted.
func (ps *proofs) waive(v, i int) {
	ps.accept(v, i)
	ps.programs[v][i].gapSince = time.Time{}
}

func (ps *proofs) waiveAll(i int) {
	for _, v := range ps.ledger.stateful {
		ps.waive(v, i)
	}
}

func (ps *proofs) beginGap(v, i int, heardAt time.Time) { ps.programs[v][i].gapSince = heardAt }

// endGap repeats the proof when the watch is open again, because the program may have restarted since its last proof.
func (ps *proofs) endGap(v, i int) {
	if p := &ps.programs[v][i]; !p.gapSince.IsZero() {
		ps.demand(v, i, suspected, p.gapSince)
		ps.checks.request(i)
		p.gapSince = time.Time{}
	}
}

// suspectOthers demands a proof of the other servers before server i is taken out. One of them may have lost power since its
// last check, and the drain would then remove the only server with the data.
func (ps *proofs) suspectOthers(i int) {
	for v, o := range ps.ledger.statefulPrograms() {
		if o != i {
			ps.demand(v, o, suspected, ps.checks.of(v, o).answered)
			ps.checks.request(o)
		}
	}
}

// countsOn reports whether a program has run before, and is believed to have all data.
func (ps *proofs) countsOn(v, i int) bool {
	return !ps.ledger.lacksData(i) && ps.checks.of(v, i).hasRun
}

// hasIdentity reports whether health.expect has captured a text that identifies the program's process. A text that another
// server may share, such as a version number, does not.
func (ps *proofs) hasIdentity(v, i int) bool {
	identity := ps.ledger.program(v, i).Identity
	mayShareIt := func(o int) bool {
		other := ps.ledger.program(v, o).Identity
		return o != i && (other == "" || other == identity)
	}
	return identity != "" && !slices.ContainsFunc(ps.ledger.servers, mayShareIt)
}

// hasSameIdentity reports whether a check since the demand for a proof has shown the same process as before.
func (ps *proofs) hasSameIdentity(v, i int) bool {
	p := ps.checks.of(v, i)
	return ps.hasIdentity(v, i) && p.identity == ps.ledger.program(v, i).Identity && !p.replied.Before(ps.programs[v][i].demandedAt)
}

// advance ends each precaution that an unchanged identity makes needless, and begins the probes that are due. After a sign of
// a restart, lost connections outweigh the identity, because health.expect may capture a text that never changes.
func (ps *proofs) advance() {
	for v, i := range ps.ledger.statefulPrograms() {
		switch p := &ps.programs[v][i]; {
		case p.trust == trusted:
		case !ps.countsOn(v, i), p.trust > suspended && ps.hasSameIdentity(v, i):
			ps.accept(v, i)
		case p.trust.owesProof() && !p.isProbing && !ps.checks.of(v, i).answered.Before(p.demandedAt):
			p.isProbing = true
			if p.demandedAt.After(ps.began) { // a new daemon and a takeover probe all legs anyway
				ps.step.emit(Doubt{v, i})
			}
			ps.step.emit(Probe{Service: v, Server: i, Since: p.demandedAt, OpenedBy: ps.ledger.program(v, i).AwaySince.Time})
		}
	}
}

// awaits reports whether a probe belongs to the latest demand, and has had no result yet.
func (ps *proofs) awaits(probe Probe) bool {
	p := ps.programs[probe.Service][probe.Server]
	return p.isProbing && p.demandedAt.Equal(probe.Since)
}

// awaitsOtherServer reports whether a program of server i has given no proof, and the decision about it is still open.
func (ps *proofs) awaitsOtherServer(i int) bool {
	return slices.ContainsFunc(ps.ledger.stateful, func(v int) bool { return ps.trust(v, i).hasFailedProof() })
}
