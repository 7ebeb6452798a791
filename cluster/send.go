package cluster

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"sttcp/cluster/link"
	"sttcp/cluster/role"
	"sttcp/takeover/clock"
)

// How often a gateway polls for changed connections to replicate: changesEvery while it finds changes (see changesInterval),
// idleEvery while it finds none, and sleepEvery if it serves no virtual IP or the data plane will wake it.
const (
	changesEvery = 2 * time.Millisecond
	idleEvery    = 10 * time.Millisecond
	sleepEvery   = time.Second
)

// outgoingStream is the stream of updates from this node to another one.
type outgoingStream struct {
	*link.Sender[link.Update]
	isGateway     bool   // the node receives this gateway's connections
	needsSnapshot bool   // the node must be sent all states and, if it is a gateway, all connections
	barrier       uint64 // the last barrier sent to the node
	confirmed     uint64 // the last barrier that the node has confirmed
}

// recipients is a list of streams that receive the same updates.
type recipients []*outgoingStream

func (r recipients) send(update *link.Update) {
	for _, s := range r {
		s.Send(update)
	}
}

func (r recipients) sendConnections(batch []byte) {
	if len(r) > 0 {
		r.send(&link.Update{Kind: &link.Update_Connections{Connections: bytes.Clone(batch)}})
	}
}

// unicastUpdate is an update for one stream.
type unicastUpdate struct {
	to     *outgoingStream
	update *link.Update
}

// sendPlan lists which streams receive which updates in one iteration of sendUpdates.
type sendPlan struct {
	changesTo    recipients
	statesTo     recipients
	snapshotTo   recipients
	barrierTo    recipients
	syncPromises []unicastUpdate
	states       *link.Update
	barrier      uint64
	interval     time.Duration // until the next round, if this one finds changes
	isServing    bool          // this gateway serves a virtual IP
}

// sendUpdates sends changes to the other nodes until the node is closed. It sends changed connections before a changed state, so that when
// a successor reads that it must take over, it already knows all connections.
func (l *LocalNode) sendUpdates() {
	pause := time.NewTimer(0)
	defer pause.Stop()
	var woken <-chan struct{}
	underWay := tableSnapshots{}
	defer underWay.stop()
	for {
		select {
		case <-l.ctx.Done():
			return
		case <-pause.C:
		case <-woken:
		case <-l.unsent:
		}
		r := l.nextRound(underWay)
		interval := sleepEvery
		woken = l.replication.NextChange()
		if r.isServing && woken == nil {
			interval = idleEvery
		}
		l.replication.Changes(func(batch []byte) bool {
			interval = r.interval
			r.changesTo.sendConnections(batch)
			return true
		})
		r.statesTo.send(r.states)
		underWay.begin(r.snapshotTo, l.replication)
		if len(underWay) > 0 {
			interval = changesEvery // even after the last batch, because a barrier or a sync promise may be waiting for it
		}
		underWay.advance(l.replication)
		pause.Reset(interval)
		if len(r.barrierTo) > 0 {
			r.barrierTo.send(&link.Update{Kind: &link.Update_Barrier{Barrier: &link.Barrier{Number: r.barrier}}})
		}
		for _, p := range r.syncPromises {
			p.to.Send(p.update)
		}
	}
}

// nextRound returns what to send now, and marks it as sent. A stream receives a barrier or a sync promise only after its snapshot is
// complete, or the standby would confirm or trust connections that it does not have yet.
func (l *LocalNode) nextRound(underWay tableSnapshots) (r sendPlan) {
	l.mu.Lock()
	defer l.mu.Unlock()
	hasNewState := l.hasNewStates.Swap(false)
	r.isServing = slices.ContainsFunc(l.elections, func(e *ShardElection) bool { return query(e, (*role.StateMachine).IsServing) })
	for _, s := range l.senders {
		if hasNewState || s.needsSnapshot {
			r.statesTo = append(r.statesTo, s)
		}
		switch {
		case !s.isGateway:
		case s.needsSnapshot:
			r.snapshotTo = append(r.snapshotTo, s)
		default:
			r.changesTo = append(r.changesTo, s)
		}
		_, awaitsSnapshot := underWay[s]
		awaitsSnapshot = awaitsSnapshot || s.needsSnapshot
		s.needsSnapshot = false
		if !s.isGateway || awaitsSnapshot {
			continue
		}
		if s.barrier < l.barrier {
			r.barrierTo = append(r.barrierTo, s)
			s.barrier = l.barrier
		}
		if update := l.takeSyncPromise(s.Node); update != nil {
			r.syncPromises = append(r.syncPromises, unicastUpdate{s, update})
		}
	}
	r.barrier = l.barrier
	r.interval = l.changesInterval()
	if len(r.statesTo) > 0 {
		r.states = l.states(slices.DeleteFunc(slices.Clone(l.cfg.Cluster.Voters), l.canGetVote))
	}
	return r
}

// shardAdvertisement is what a gateway sends to other nodes about a shard.
type shardAdvertisement struct {
	role.ShardReport
	Unconnected []string // only with a lease: the voters that have no stream to the gateway, or are too far from it
	Marks       []byte   // see LocalShard.Marks
}

// states returns the update with this gateway's state for each shard.
func (l *LocalNode) states(unconnected []string) *link.Update {
	reading := clock.ReadingAt(time.Now())
	states := &link.States{Boot: reading.Boot, SinceBoot: int64(reading.SinceBoot)}
	for _, e := range l.elections {
		s := shardAdvertisement{ShardReport: query(e, func(machine *role.StateMachine) role.ShardReport { return machine.Report(now()) })}
		s.Marks = e.localShard.Marks()
		if e.needsLease() {
			s.Unconnected = unconnected
		}
		states.States = append(states.States, encodeState(e.cfg.Name, s))
	}
	return &link.Update{Kind: &link.Update_States{States: states}}
}

// sendStates makes sendUpdates send the states to all nodes.
func (l *LocalNode) sendStates() {
	l.hasNewStates.Store(true)
	signal(l.unsent)
}

// changesInterval returns how long changes are batched before they are replicated. A longer interval saves wake-ups, but a
// crash resets the connections that are not replicated yet. If n gateways share the traffic (`spread`), each gets 1/n of the
// new connections, so it can wait n times as long for the same loss.
func (l *LocalNode) changesInterval() time.Duration {
	holders := map[string]bool{l.cfg.Node.Name: true}
	for _, e := range l.elections {
		if e.cfg.Of.Spread {
			holders[cmp.Or(e.Active(), l.cfg.Node.Name)] = true
		}
	}
	return min(changesEvery*time.Duration(len(holders)), idleEvery)
}

// requestSnapshots makes sendUpdates send all states and connections to all nodes again.
func (l *LocalNode) requestSnapshots() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.senders {
		s.needsSnapshot = true
	}
	signal(l.unsent)
}

// sendTo sends an update to one node. The update is lost if no stream to this node is open.
func (l *LocalNode) sendTo(node string, update *link.Update) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.senders {
		if s.Node == node {
			s.Send(update)
		}
	}
}
