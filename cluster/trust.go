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

// This file is the standby's side of sync promises: it requests them and passes events to each shard's insync.StandbySyncTracker.

// LogDistrust is logged when a takeover has less than replica.TrustAll.
const LogDistrust = "open connections may lose their backups in this takeover"

func (l *LocalNode) newWatch() *insync.StandbySyncTracker {
	return insync.New(insync.Config{
		Length: l.syncPromiseLength(), Renewal: l.renewalInterval(), MaxGap: l.maxGap(0),
	})
}

// watch calls f with the election's lock held.
func (e *ShardElection) watch(f func(*insync.StandbySyncTracker)) {
	e.mu.change(func() { f(e.syncPromise) })
}

// watchAll passes an event to the sync trackers of all shards.
func (l *LocalNode) watchAll(event func(*insync.StandbySyncTracker)) {
	for _, e := range l.elections {
		e.watch(event)
	}
}

// renewSyncPromises asks for sync promises until the node is closed. It is not part of checkLoop, where the check of one dead gateway would
// delay the requests to the others.
func (l *LocalNode) renewSyncPromises() { l.every(l.renewalInterval(), l.askForSyncPromises) }

// askForSyncPromises sends a request to each gateway whose sync promise this gateway needs, unless the last request is unanswered. So a
// standby that falls behind in the stream does not keep the active gateway waiting.
func (l *LocalNode) askForSyncPromises() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.senders {
		if received := l.receivers[s.Node]; l.needsSyncPromise(s.Node) && received.askedAt.IsZero() {
			received.askedAt = now()
			s.Send(&link.Update{Kind: &link.Update_SyncPromiseRequest{SyncPromiseRequest: &link.SyncPromiseRequest{AskedAt: received.askedAt.UnixNano()}}})
		}
	}
}

// needsSyncPromise reports whether this gateway has all connections of a node, and may have to take a shard over from it. The caller
// holds mu.
func (l *LocalNode) needsSyncPromise(node string) bool {
	received := l.receivers[node]
	if l.replication == nil || received == nil || !received.sentAll || received.lacksRoom {
		return false
	}
	return slices.ContainsFunc(l.elections, func(e *ShardElection) bool {
		return query(e, func(machine *role.StateMachine) bool {
			return !machine.IsServing() && (received.states[e.cfg.Name].Serving || e.syncPromise.IsRelinquishedBy(now(), node))
		})
	})
}

// acceptSyncPromise handles the answer to a request. The sync promise covers the shards that the node serves according to its last states,
// because the node replicates all connections of a shard before it answers again.
func (l *LocalNode) acceptSyncPromise(node string, answer *link.SyncPromise) {
	l.mu.Lock()
	defer l.mu.Unlock()
	received := l.receivers[node]
	askedAt := received.askedAt
	if askedAt.IsZero() || answer.AskedAt != askedAt.UnixNano() { // the request was repeated, or came from a previous daemon
		return
	}
	received.askedAt = time.Time{}
	if received.lacksRoom {
		return
	}
	for _, e := range l.elections {
		isOnlyServer := received.states[e.cfg.Name].Serving && !l.isServedBesides(node, e.cfg.Name)
		e.watch(func(w *insync.StandbySyncTracker) {
			if isOnlyServer && !e.machine.IsServing() {
				w.Accept(node, askedAt, time.Duration(answer.Length))
			} else {
				w.RecordAnswer(node, askedAt)
			}
		})
	}
}

// isServedBesides reports whether another live gateway reports that it serves a shard, as during a partition. The records of the two
// gateways then overwrite each other. The caller holds mu.
func (l *LocalNode) isServedBesides(node, shard string) bool {
	for name, other := range l.peers {
		if name == node || !other.silentSince.IsZero() {
			continue
		}
		if received := l.receivers[name]; received != nil && received.states[shard].Serving || l.claims(other, shard) {
			return true
		}
	}
	return false
}

// awaitSyncPromise waits, for at most a heartbeat, until this gateway has a fresh sync promise. A gateway can be named as a successor as
// soon as it has all connections, which is before its first sync promise.
func (e *ShardElection) awaitSyncPromise() {
	ctx, cancel := context.WithTimeout(e.node.ctx, e.node.timing().Heartbeat)
	defer cancel()
	e.node.askForSyncPromises()
	_ = e.mu.await(ctx, func() bool { return !e.syncPromise.IsOverdue(now()) }) // without a sync promise, the takeover distrusts the records
}

// lacksSyncPromiseOf reports whether this gateway is a standby that is waiting for a sync promise from the active gateway. It would then
// distrust its records in a takeover, so its status must not say that it is in sync.
func (e *ShardElection) lacksSyncPromiseOf(active string) bool {
	m := e.node
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.peers[active] == nil || !m.needsSyncPromise(active) {
		return false
	}
	return query(e, func(*role.StateMachine) bool { return !e.syncPromise.IsInForce(now()) })
}

// mustWatchAddress reports whether the shard's sync tracker needs a check of the virtual IP.
func (e *ShardElection) mustWatchAddress() bool {
	return query(e, func(machine *role.StateMachine) bool { return !machine.IsServing() && e.syncPromise.MustCheck(now()) })
}

// recordContact records in the sync tracker when the gateway that gave the sync promise last replied to gossip.
func (e *ShardElection) recordContact() {
	giver := query(e, func(*role.StateMachine) string { return e.syncPromise.Giver() })
	if giver == "" {
		return
	}
	lastSeenAt := e.node.gossip.LastSeenAt(giver)
	e.watch(func(w *insync.StandbySyncTracker) {
		if !lastSeenAt.IsZero() && w.Giver() == giver {
			w.RecordContact(now().Add(-time.Since(lastSeenAt)))
		}
	})
}

// takeTrust returns how far this gateway may trust its records in a takeover that begins now, and forgets the sync promise.
func (e *ShardElection) takeTrust(term uint64) (trust replica.TrustLevel) {
	e.recordContact()
	var reason insync.DistrustReason
	e.watch(func(w *insync.StandbySyncTracker) {
		trust, reason = w.Trust(now())
		w.Reset()
	})
	hasPredecessor := term > 1 && !e.localShard.HasAddress()
	if trust != replica.TrustAll && hasPredecessor {
		e.log.Warn(LogDistrust, "reason", reason, "trusted_records", trust)
	}
	return trust
}
