package cluster

import (
	"context"
	"sync"
	"time"

	"sttcp/cluster/link"
)

// This file is the active gateway's side of sync promises: it gives them and keeps them. A sync promise tells a standby:
// "you have all my records, and until time T no gate opens without your confirmation". Package insync explains why a takeover needs
// this guarantee, and trust.go is the standby's side.

const (
	syncPromiseHeartbeats = 2 // the length of a sync promise, in heartbeats
	// minSyncPromise leaves a busy standby the time to notice a dead gateway before the sync promise expires. Otherwise it would
	// distrust its backups, and the clients of a primary that has died with the gateway would have to wait for that server.
	minSyncPromise = 200 * time.Millisecond
	// propagationDelay is how long after ConnTableSync.SyncPromise a packet on another CPU may still act on the previous value.
	propagationDelay = 10 * time.Millisecond
)

func (l *LocalNode) syncPromiseLength() time.Duration {
	return max(minSyncPromise, syncPromiseHeartbeats*l.timing().Heartbeat)
}

// renewalInterval returns the time between a standby's requests for a sync promise. The standby knows only this precisely when an outage
// has begun, so each takeover is up to this much later than necessary.
func (l *LocalNode) renewalInterval() time.Duration { return l.syncPromiseLength() / 16 }

// endOfSyncPromise returns the time until which this gateway must keep a sync promise that it gives now. As with the lease, the margin for
// clock drift is 10%.
func (l *LocalNode) endOfSyncPromise() time.Time {
	return time.Now().Add(l.syncPromiseLength() * 11 / 10)
}

// sentSyncPromise is the last sync promise that this gateway has given to another gateway.
type sentSyncPromise struct {
	until       time.Time
	request     *link.SyncPromiseRequest // nil once it is answered
	effectiveAt time.Time                // the answer must wait until then
}

// inheritSyncPromises assumes that the previous daemon gave a sync promise to every other node just before it exited. Only gossip can tell
// which of these nodes are witnesses.
func (l *LocalNode) inheritSyncPromises() {
	for _, node := range l.cfg.Cluster.Voters {
		if node != l.cfg.Node.Name {
			l.syncPromises[node] = sentSyncPromise{until: l.endOfSyncPromise()}
		}
	}
}

// dataplanePromise is the data plane's view of the sync promises to all standbys. Its method may be called concurrently.
type dataplanePromise struct {
	mu          sync.Mutex
	until       time.Time
	effectiveAt time.Time
}

// extend makes the data plane keep a sync promise until the given time. It returns the time after which no packet can open a gate without a
// confirmation.
func (p *dataplanePromise) extend(plane ConnTableSync, until time.Time) (effectiveAt time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	prev := p.until
	if until.After(prev) {
		p.until = until
		plane.SyncPromise(until)
	}
	if effective := time.Now().Add(propagationDelay); prev.Before(effective) {
		p.effectiveAt = effective
	}
	return p.effectiveAt
}

// giveSyncPromise handles a standby's request. sendUpdates answers it after the changes that it collects from now on, which include
// every gate that has opened without this standby.
func (l *LocalNode) giveSyncPromise(node string, request *link.SyncPromiseRequest) {
	until := l.endOfSyncPromise()
	effectiveAt := l.dataplanePromise.extend(l.replication, until)
	l.mu.Lock()
	l.syncPromises[node] = sentSyncPromise{until: until, request: request, effectiveAt: effectiveAt}
	l.mu.Unlock()
	if wait := time.Until(effectiveAt); wait > 0 {
		time.AfterFunc(wait, func() { signal(l.unsent) })
	} else {
		signal(l.unsent)
	}
}

// takeSyncPromise returns the answer that is due to a node's request, or nil, and marks it as sent. The caller holds mu.
func (l *LocalNode) takeSyncPromise(node string) *link.Update {
	given := l.syncPromises[node]
	if given.request == nil || time.Now().Before(given.effectiveAt) {
		return nil
	}
	l.syncPromises[node] = sentSyncPromise{until: given.until}
	return &link.Update{Kind: &link.Update_SyncPromise{SyncPromise: &link.SyncPromise{AskedAt: given.request.AskedAt, Length: int64(l.syncPromiseLength())}}}
}

// AwaitPromised returns when each gateway that holds a sync promise has applied all changes of connections that happened before the call,
// or its sync promise has expired. A gate may then open. It also returns when ctx ends, in which case it guarantees nothing.
//
// Unlike AwaitStandbys, it also waits for a gateway that seems dead, because that gateway may be about to take over. It need not
// wait for a sync promise that is given after the call, because such a sync promise follows the changes in the stream.
func (l *LocalNode) AwaitPromised(ctx context.Context) {
	holders := l.inSyncStandbys()
	if len(holders) == 0 {
		return
	}
	barrier := l.requestBarrier()
	for _, h := range holders {
		inForce, cancel := context.WithDeadline(ctx, h.until)
		_ = l.mu.await(inForce, func() bool { return l.hasConfirmed(h.node, barrier) || l.isWitness(h.node) })
		cancel()
	}
}

// inSyncStandby is a gateway whose sync promise is still valid.
type inSyncStandby struct {
	node  string
	until time.Time
}

func (l *LocalNode) inSyncStandbys() (holders []inSyncStandby) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for node, given := range l.syncPromises {
		if time.Now().Before(given.until) && !l.isWitness(node) {
			holders = append(holders, inSyncStandby{node, given.until})
		}
	}
	return holders
}
