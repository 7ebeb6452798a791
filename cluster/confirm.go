package cluster

import (
	"context"
	"slices"

	"sttcp/cluster/link"
)

// Replication is normally asynchronous. When the gateway must know that the standbys are up to date, it sends a numbered
// marker, the barrier, after its changes. Streams are ordered, so a standby that confirms the barrier has applied all earlier
// changes.

// AwaitStandbys returns when the other gateways have applied all changes of connections that happened before the call, and have received
// the decisions about servers. It does not wait for gateways without a stream or that gossip has declared dead. After one lease period, or
// when ctx ends, it gives up and returns the names of the gateways that have not confirmed.
func (m *LocalNode) AwaitStandbys(ctx context.Context) (late []string) {
	for _, e := range m.elections {
		e.readDecisions()
	}
	barrier := m.requestBarrier()
	ctx, cancel := context.WithTimeout(ctx, m.timing().Lease)
	defer cancel()
	_ = m.mu.await(ctx, func() bool { // late tells the caller about a timeout
		late = m.gatewaysBefore(barrier)
		return len(late) == 0
	})
	return late
}

// requestBarrier makes sendUpdates send a new barrier to all gateways and returns its number.
func (m *LocalNode) requestBarrier() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.barrier++
	signal(m.unsent)
	return m.barrier
}

// hasConfirmed reports whether a node has confirmed a barrier. The caller holds mu.
func (m *LocalNode) hasConfirmed(node string, barrier uint64) bool {
	for _, s := range m.senders {
		if s.Node == node && s.confirmed >= barrier {
			return true
		}
	}
	return false
}

// gatewaysBefore returns the live gateways that have not confirmed a barrier, sorted. The caller holds mu.
func (m *LocalNode) gatewaysBefore(barrier uint64) (names []string) {
	for _, s := range m.senders {
		if s.isGateway && s.confirmed < barrier && m.peers[s.Node].silentSince.IsZero() {
			names = append(names, s.Node)
		}
	}
	slices.Sort(names)
	return names
}

// confirm answers another gateway's barrier.
func (m *LocalNode) confirm(node string, barrier *link.Barrier) {
	m.sendTo(node, &link.Update{Kind: &link.Update_Confirmation{Confirmation: barrier}})
}

// recordConfirmation records that a node has confirmed a barrier. Confirmations meant for an earlier daemon of this node are
// ignored.
func (m *LocalNode) recordConfirmation(node string, barrier *link.Barrier) {
	m.mu.change(func() {
		for _, s := range m.senders {
			if s.Node == node && barrier.Number <= s.barrier {
				s.confirmed = max(s.confirmed, barrier.Number)
			}
		}
	})
}
