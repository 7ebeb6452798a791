package cluster

import (
	"context"
	"slices"
	"time"

	"sttcp/cluster/insync"
	"sttcp/cluster/link"
	"sttcp/cluster/role"
	"sttcp/takeover/replica"
)

// This file is the standby's side of pledges: it asks for them, and tells each shard's insync.Watch what happens.

// LogDistrust is logged when a takeover has less than replica.TrustAll.
const LogDistrust = "open connections may lose their backups in this takeover"

func (m *Member) newWatch() *insync.Watch {
	// The result of a check arrives one timeout after its SYN, and the next result one timeout later.
	return insync.New(insync.Config{Length: m.pledgeLength(), MaxGap: m.pledgeLength() + 2*m.checkTimeout()})
}

// watch calls f with the election's lock held.
func (e *Election) watch(f func(*insync.Watch)) { e.mu.change(func() { f(e.pledge) }) }

// watchAll passes an event to the watches of all shards.
func (m *Member) watchAll(event func(*insync.Watch)) {
	for _, e := range m.elections {
		e.watch(event)
	}
}

// renewPledges asks for pledges until the member is closed. It is not part of checkLoop, where the check of one dead gateway
// would delay the requests to the others.
func (m *Member) renewPledges() { m.onEachTick(m.askForPledges) }

// askForPledges sends a request to each gateway whose pledge this gateway needs, unless the last request is unanswered. So a
// standby that falls behind in the stream does not keep the active gateway waiting.
func (m *Member) askForPledges() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range m.senders {
		if received := m.receivers[s.Node]; m.needsPledge(s.Node) && received.askedAt.IsZero() {
			received.askedAt = now()
			s.Send(&link.Update{Kind: &link.Update_PledgeRequest{PledgeRequest: &link.PledgeRequest{AskedAt: received.askedAt.UnixNano()}}})
		}
	}
}

// needsPledge reports whether this gateway has all connections of a node, and may have to take a shard over from it. The caller
// holds mu.
func (m *Member) needsPledge(node string) bool {
	received := m.receivers[node]
	if m.replication == nil || received == nil || !received.sentAll || received.lacksRoom {
		return false
	}
	return slices.ContainsFunc(m.elections, func(e *Election) bool {
		return query(e, func(machine *role.Machine) bool {
			return !machine.IsServing() && (received.states[e.cfg.Name].Serving || e.pledge.IsRelinquishedBy(now(), node))
		})
	})
}

// acceptPledge handles the answer to a request. The pledge covers the shards that the node serves according to its last states,
// because the node replicates all connections of a shard before it answers again.
func (m *Member) acceptPledge(node string, answer *link.Pledge) {
	m.mu.Lock()
	defer m.mu.Unlock()
	received := m.receivers[node]
	askedAt := received.askedAt
	if askedAt.IsZero() || answer.AskedAt != askedAt.UnixNano() { // the request was repeated, or is that of a former daemon
		return
	}
	received.askedAt = time.Time{}
	if received.lacksRoom {
		return
	}
	for _, e := range m.elections {
		isOnlyServer := received.states[e.cfg.Name].Serving && !m.isServedBesides(node, e.cfg.Name)
		e.watch(func(w *insync.Watch) {
			if isOnlyServer && !e.machine.IsServing() {
				w.Accept(node, askedAt, time.Duration(answer.Length))
			} else {
				w.NoteAnswer(node, askedAt)
			}
		})
	}
}

// isServedBesides reports whether a further live gateway says that it serves a shard, as during a partition. The records of
// the two gateways then overwrite each other. The caller holds mu.
func (m *Member) isServedBesides(node, shard string) bool {
	for name, other := range m.peers {
		if name == node || !other.silentSince.IsZero() {
			continue
		}
		if received := m.receivers[name]; received != nil && received.states[shard].Serving || m.claims(other, shard) {
			return true
		}
	}
	return false
}

// awaitPledge waits, for at most a heartbeat, until this gateway has a fresh pledge. A gateway can be named as a successor as
// soon as it has all connections, which is before its first pledge.
func (e *Election) awaitPledge() {
	ctx, cancel := context.WithTimeout(e.m.ctx, e.m.timing().Heartbeat)
	defer cancel()
	e.m.askForPledges()
	_ = e.mu.await(ctx, func() bool { return !e.pledge.IsOverdue(now()) }) // without a pledge, the takeover distrusts the records
}

// lacksPledgeOf reports whether this gateway is a standby that waits for a pledge of the active gateway. It would then distrust
// its records in a takeover, so its status must not say that it is in sync.
func (e *Election) lacksPledgeOf(active string) bool {
	m := e.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.peers[active] == nil || !m.needsPledge(active) {
		return false
	}
	return query(e, func(*role.Machine) bool { return !e.pledge.IsInForce(now()) })
}

// mustWatchAddress reports whether the shard's watch needs a check of the virtual IP.
func (e *Election) mustWatchAddress() bool {
	return query(e, func(machine *role.Machine) bool { return !machine.IsServing() && e.pledge.MustCheck(now()) })
}

// noteHeard tells the watch when the gateway that has given the pledge last replied to gossip.
func (e *Election) noteHeard() {
	giver := query(e, func(*role.Machine) string { return e.pledge.Giver() })
	if giver == "" {
		return
	}
	heardAt := e.m.gossip.HeardAt(giver)
	e.watch(func(w *insync.Watch) {
		if !heardAt.IsZero() && w.Giver() == giver {
			w.NoteHeard(now().Add(-time.Since(heardAt)))
		}
	})
}

// takeTrust returns how far this gateway may trust its records in a takeover that begins now, and forgets the pledge.
func (e *Election) takeTrust(term uint64) (trust replica.Trust) {
	e.noteHeard()
	var reason insync.Reason
	e.watch(func(w *insync.Watch) {
		trust, reason = w.Trust(now())
		w.Reset()
	})
	hasPredecessor := term > 1 && !e.gateway.HasAddress()
	if trust != replica.TrustAll && hasPredecessor {
		e.log.Warn(LogDistrust, "reason", reason, "trusted_records", trust)
	}
	return trust
}
