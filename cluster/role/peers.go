package role

import (
	"bytes"
	"time"

	"sttcp/cluster/election"
)

// Report is what a gateway tells the other nodes about a shard.
type Report struct {
	election.State
	Serving   bool   // the gateway's host has the address
	Decisions []byte // only if Serving
	// HasJustServed is true for relinquishLeases after the gateway has relinquished the address. At the end of a split it may do
	// that before its own stream has opened, and the other gateway then gets no report with Serving.
	HasJustServed bool
}

// relinquishLeases is the number of leases in which the streams between two gateways open after they have found each other.
const relinquishLeases = 5

// Report returns this gateway's report. Without a lease, the gateway reports itself as active only when it serves. With a lease
// it must report this earlier, because its predecessor relinquishes the lease only then.
func (m *Machine) Report(now time.Time) Report {
	r := Report{State: m.State(), Serving: m.isServing}
	if m.isServing {
		r.Decisions = m.decisions
		return r
	}
	r.Active = r.Active && m.wantsLease()
	r.HasJustServed = now.Sub(m.relinquishedAt) < relinquishLeases*m.c.Timeout
	return r
}

// SetDecisions sets the decisions about servers that this gateway reports. Call it only while the gateway serves.
func (m *Machine) SetDecisions(decisions []byte) { m.decisions = decisions }

// SetPeerReport applies another gateway's report, and keeps that gateway's decisions if it is active.
func (m *Machine) SetPeerReport(now time.Time, node string, r Report) {
	m.SetPeerState(now, node, r.State)
	former := m.peers[node]
	m.peers[node] = former.next(r, m.c.Self)
	if m.isServing {
		if former.relinquishesIn(m.peers[node]) {
			m.noteOverlap(former == peerHandsOver && m.Predecessor() == node)
		}
		return
	}
	followsNode := m.Active() == node || r.Successor == m.c.Self
	if followsNode && len(r.Decisions) > 0 && !bytes.Equal(r.Decisions, m.decisions) {
		m.decisions = r.Decisions
		m.hasNewDecisions = true
	}
}

// IsServedElsewhere reports whether another gateway is active, and has the address.
func (m *Machine) IsServedElsewhere() bool { return m.peers[m.Active()].hasAddress() }

// noteOverlap records that another gateway has served too. An unplanned overlap outweighs a planned overlap.
func (m *Machine) noteOverlap(wasPlanned bool) {
	if m.announcement == nil || !wasPlanned {
		m.announcement = &Announce{WasPlanned: wasPlanned}
	}
}

func (m *Machine) announce(time.Time) Effect {
	due := m.announcement
	m.announcement = nil
	if due == nil || !m.isServing {
		return nil
	}
	return *due
}

func (m *Machine) applyDecisions(time.Time) Effect {
	isDue := m.hasNewDecisions && !m.isServing
	m.hasNewDecisions = false
	if !isDue {
		return nil
	}
	return ApplyDecisions{Decisions: m.decisions}
}

// peerPhase is what another gateway does with the address, according to its reports so far.
type peerPhase uint8

const (
	peerStandsBy        peerPhase = iota
	peerServes                    // its host has the address
	peerHandsOver                 // the same, and it has named this gateway as its successor since it began to serve
	peerHasRelinquished           // see Report.HasJustServed
)

func (p peerPhase) hasAddress() bool { return p == peerServes || p == peerHandsOver }

// next returns the phase after a further report. self is the name of this gateway.
func (p peerPhase) next(r Report, self string) peerPhase {
	switch {
	case r.Serving && (r.Successor == self || p == peerHandsOver):
		return peerHandsOver
	case r.Serving:
		return peerServes
	case r.HasJustServed:
		return peerHasRelinquished
	}
	return peerStandsBy
}

// relinquishesIn reports whether the step to the next phase is the first news that the gateway has relinquished the address.
func (p peerPhase) relinquishesIn(next peerPhase) bool {
	return p.hasAddress() && !next.hasAddress() || p == peerStandsBy && next == peerHasRelinquished
}
