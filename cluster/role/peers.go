package role

import (
	"bytes"
	"time"

	"sttcp/cluster/election"
)

// ShardReport is what a gateway tells the other nodes about a shard.
type ShardReport struct {
	election.Advertisement
	Serving   bool   // the gateway's host has the address
	Decisions []byte // only if Serving
	// HasJustServed is true for relinquishLeases after the gateway has given up the address. When a partition heals, the
	// losing gateway may stand by before it could send any report with Serving. Without this flag, the winner would not learn
	// of the overlap, and would not announce the address again.
	HasJustServed bool
}

// relinquishLeases is how many lease periods ShardReport.HasJustServed stays set. That is long enough for two gateways to open
// their streams after a partition.
const relinquishLeases = 5

// Report returns what this gateway tells the other nodes. If the shard needs no lease, the gateway claims to be active only
// once it has the address. With a lease it must claim that earlier, or a handover would deadlock: the predecessor
// relinquishes the lease only when it sees an active successor.
func (m *StateMachine) Report(now time.Time) ShardReport {
	r := ShardReport{Advertisement: m.State(), Serving: m.isServing}
	if m.isServing {
		r.Decisions = m.decisions
		return r
	}
	r.Active = r.Active && m.wantsLease()
	r.HasJustServed = now.Sub(m.relinquishedAt) < relinquishLeases*m.c.Timeout
	return r
}

// SetDecisions sets the decisions about servers that this gateway reports. Call it only while the gateway serves.
func (m *StateMachine) SetDecisions(decisions []byte) { m.decisions = decisions }

// SetPeerReport applies another gateway's report and keeps that gateway's decisions if it is active.
func (m *StateMachine) SetPeerReport(now time.Time, node string, r ShardReport) {
	m.SetPeerState(now, node, r.Advertisement)
	prev := m.peers[node]
	m.peers[node] = prev.next(r, m.c.Self)
	if m.isServing {
		if prev.relinquishesIn(m.peers[node]) {
			m.recordOverlap(prev == peerHandsOver && m.Predecessor() == node)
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
func (m *StateMachine) IsServedElsewhere() bool { return m.peers[m.Active()].hasAddress() }

// recordOverlap schedules an Announce, because another gateway held the address at the same time. If several overlaps are pending, the
// Announce is treated as planned only if all were.
func (m *StateMachine) recordOverlap(wasPlanned bool) {
	if m.announcement == nil || !wasPlanned {
		m.announcement = &Announce{WasPlanned: wasPlanned}
	}
}

func (m *StateMachine) announce(time.Time) Effect {
	due := m.announcement
	m.announcement = nil
	if due == nil || !m.isServing {
		return nil
	}
	return *due
}

func (m *StateMachine) applyDecisions(time.Time) Effect {
	isDue := m.hasNewDecisions && !m.isServing
	m.hasNewDecisions = false
	if !isDue {
		return nil
	}
	return ApplyDecisions{Decisions: m.decisions}
}

// peerAddressState is what another gateway does with the address, according to its reports so far.
type peerAddressState uint8

const (
	peerStandsBy        peerAddressState = iota
	peerServes                           // its host has the address
	peerHandsOver                        // its host has the address, and it has named this gateway as its successor
	peerHasRelinquished                  // see ShardReport.HasJustServed
)

func (p peerAddressState) hasAddress() bool { return p == peerServes || p == peerHandsOver }

// next returns the state after another report. self is the name of this gateway.
func (p peerAddressState) next(r ShardReport, self string) peerAddressState {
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

// relinquishesIn reports whether the change from p to next is the first sign that the peer has given up the address.
func (p peerAddressState) relinquishesIn(next peerAddressState) bool {
	return p.hasAddress() && !next.hasAddress() || p == peerStandsBy && next == peerHasRelinquished
}
