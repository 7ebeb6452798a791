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
func (l *LocalNode) AwaitStandbys(ctx context.Context) (late []string) {
	for _, e := range l.elections {
		e.readDecisions()
	}
	barrier := l.requestBarrier()
	ctx, cancel := context.WithTimeout(ctx, l.timing().Lease)
	defer cancel()
	_ = l.mu.await(ctx, func() bool { // late tells the caller about a timeout
		late = l.gatewaysBefore(barrier)
		return len(late) == 0
	})
	return late
}

// requestBarrier makes sendUpdates send a new barrier to all gateways and returns its number.
func (l *LocalNode) requestBarrier() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.barrier++
	signal(l.unsent)
	return l.barrier
}

// hasConfirmed reports whether a node has confirmed a barrier. The caller holds mu.
func (l *LocalNode) hasConfirmed(node string, barrier uint64) bool {
	for _, s := range l.senders {
		if s.Node == node && s.confirmed >= barrier {
			return true
		}
	}
	return false
}

// gatewaysBefore returns the live gateways that have not confirmed a barrier, sorted. The caller holds mu.
func (l *LocalNode) gatewaysBefore(barrier uint64) (names []string) {
	for _, s := range l.senders {
		if s.isGateway && s.confirmed < barrier && l.peers[s.Node].silentSince.IsZero() {
			names = append(names, s.Node)
		}
	}
	slices.Sort(names)
	return names
}

// confirm answers another gateway's barrier.
func (l *LocalNode) confirm(node string, barrier *link.Barrier) {
	l.sendTo(node, &link.Update{Kind: &link.Update_Confirmation{Confirmation: barrier}})
}

// recordConfirmation records that a node has confirmed a barrier. Confirmations meant for an earlier daemon of this node are
// ignored.
func (l *LocalNode) recordConfirmation(node string, barrier *link.Barrier) {
	l.mu.change(func() {
		for _, s := range l.senders {
			if s.Node == node && barrier.Number <= s.barrier {
				s.confirmed = max(s.confirmed, barrier.Number)
			}
		}
	})
}
