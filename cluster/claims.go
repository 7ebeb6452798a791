package cluster

import (
	"time"

	"sttcp/cluster/election"
	"sttcp/cluster/membership"
	"sttcp/cluster/role"
)

// A firewall can block the link between two gateways while gossip still works. Each gateway therefore also publishes by gossip
// which shards it serves, and in which term: its claims. Otherwise both gateways could stay active forever.

// publishClaims passes this gateway's claims to gossip.
func (l *LocalNode) publishClaims() {
	var claims []membership.ActiveClaim
	for _, e := range l.elections {
		r := query(e, func(machine *role.StateMachine) role.ShardReport { return machine.Report(now()) })
		if r.Serving && r.Active || r.HasJustServed {
			claims = append(claims, membership.ActiveClaim{Shard: e.cfg.Name, Term: r.Term, IsActive: r.Serving})
		}
	}
	l.gossip.SetClaims(claims)
}

// applyClaims passes the claims of live nodes without a stream to the elections, in place of their reports. Such a node counts as
// ineligible and has sent no connections, so neither gateway is in sync with the other, and neither hands over.
//
// It waits for one lease period after a stream ends. If the node's daemon died, gossip will have noticed by then, and this standby
// correctly remains in sync.
func (l *LocalNode) applyClaims() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for name, node := range l.peers {
		if !l.isKnownOnlyByGossip(node) || time.Since(node.unconnectedSince) < l.timing().Lease {
			continue
		}
		for _, e := range l.elections {
			if c, exists := l.gossip.ClaimOf(name, e.cfg.Name); exists {
				state := election.Advertisement{Term: c.Term, Active: c.IsActive, Eligibility: election.Ineligible}
				e.setPeerReport(name, role.ShardReport{Advertisement: state, Serving: c.IsActive, HasJustServed: !c.IsActive})
			} else {
				e.notify(func(machine *role.StateMachine) { machine.RemovePeer(now(), name) })
			}
		}
	}
}

// isClaimed reports whether a live node without a stream claims to be active for a shard.
func (l *LocalNode) isClaimed(shard string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, node := range l.peers {
		if l.claims(node, shard) {
			return true
		}
	}
	return false
}

// claims reports whether a node is alive, has no stream, and claims to be active for a shard. The caller holds mu.
func (l *LocalNode) claims(node *peer, shard string) bool {
	if !l.isKnownOnlyByGossip(node) {
		return false
	}
	c, _ := l.gossip.ClaimOf(node.Name, shard)
	return c.IsActive
}

// isKnownOnlyByGossip reports whether a node is alive, but has no stream to this node. The caller holds mu.
func (l *LocalNode) isKnownOnlyByGossip(node *peer) bool {
	return node.silentSince.IsZero() && !l.isConnected(node.Name)
}
