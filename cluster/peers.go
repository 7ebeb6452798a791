package cluster

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"sttcp/cluster/insync"
	"sttcp/cluster/link"
	"sttcp/cluster/membership"
	"sttcp/cluster/role"
	"sttcp/configs"
	"sttcp/takeover/clock"
	"sttcp/takeover/replica"
)

// Log messages about another node. The status page recognizes events by these texts.
const (
	LogNodeUp     = "node up"
	LogNodeSilent = "node silent or stopped"
)

// peer is another node that gossip has found. The link keeps streams to it open.
type peer struct {
	membership.Node
	silentSince      time.Time // when gossip declared the node dead; zero while it is alive
	unconnectedSince time.Time // when gossip found the node, or its last stream to this node ended
}

// incomingStream is the state of the current incoming stream of updates from one node.
type incomingStream struct {
	states      map[string]shardAdvertisement // the node's latest states, by the name of the virtual IP
	sentAll     bool                          // the node has sent all its connections
	lacksRoom   bool                          // this gateway's table is too small for the node's connections
	askedAt     time.Time                     // the time of the unanswered request for a sync promise, or zero
	nextRequest *time.Timer                   // see expectRequest; nil before the first request
	batches     replica.Reader                // only the stream's handler uses it, without a lock
}

// nodeUp connects to a node that gossip has found. If the same daemon was silent only for a short time, its streams
// are kept.
func (l *LocalNode) nodeUp(node membership.Node) {
	l.mu.change(func() { l.addPeer(node) }) // AwaitPromised may be waiting for a witness
}

// addPeer does the work of nodeUp. The caller holds mu.
func (l *LocalNode) addPeer(node membership.Node) {
	if known := l.peers[node.Name]; known != nil {
		wasSilentLong := !known.silentSince.IsZero() && time.Since(known.silentSince) >= l.timing().Lease
		if known.Node == node && !wasSilentLong {
			known.silentSince = time.Time{}
			l.applyReceived(node.Name)
			return
		}
		l.link.Disconnect(node.Name)
	}
	l.peers[node.Name] = &peer{Node: node, unconnectedSince: time.Now()}
	l.notifyAll(func(machine *role.StateMachine) { machine.SetWitness(node.Name, node.Role == configs.RoleWitness) })
	l.log.Info(LogNodeUp, "node", node.Name)
	l.link.Connect(node.Name, node.Link)
}

// isWitness reports whether gossip has found a node to be a witness. The caller holds mu.
func (l *LocalNode) isWitness(node string) bool {
	known := l.peers[node]
	return known != nil && known.Role == configs.RoleWitness
}

// nodeDown removes a node that gossip has declared dead or stopped from the elections. Its streams stay open.
func (l *LocalNode) nodeDown(node string) {
	l.mu.change(func() {
		if known := l.peers[node]; known != nil && known.silentSince.IsZero() {
			l.log.Warn(LogNodeSilent, "node", node)
			known.silentSince = time.Now()
		}
		l.removeFromElections(node)
	})
}

// removeFromElections removes a node from the elections of all shards.
func (l *LocalNode) removeFromElections(node string) {
	l.notifyAll(func(machine *role.StateMachine) { machine.RemovePeer(now(), node) })
}

// applyReceived passes a node's latest states to the elections. It is idempotent. The caller holds mu.
func (l *LocalNode) applyReceived(node string) {
	received := l.receivers[node]
	if received == nil {
		return
	}
	for _, e := range l.elections {
		if s, ok := received.states[e.cfg.Name]; ok {
			e.setPeerReport(node, s.ShardReport)
		}
		if received.lacksRoom {
			e.notify(func(machine *role.StateMachine) { machine.SetLacksConnections(now(), node) })
		} else if received.sentAll {
			e.notify(func(machine *role.StateMachine) { machine.SetPeerSentAll(now(), node) })
		}
	}
}

// linkHandler handles the link's events. See link.Handler for its methods.
type linkHandler struct{ *LocalNode }

func (h linkHandler) Admit(node string) error {
	if !slices.Contains(h.cfg.Cluster.Voters, node) {
		return fmt.Errorf("node %s is not in cluster.voters on %s", node, h.cfg.Node.Name)
	}
	return nil
}

func (h linkHandler) SenderOpened(stream *link.Sender[link.Update]) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.senders[stream] = &outgoingStream{Sender: stream, isGateway: h.peers[stream.Node].Role == configs.RoleGateway, needsSnapshot: true}
	if received := h.receivers[stream.Node]; received != nil {
		received.askedAt = time.Time{} // the request may have been lost with the previous stream
	}
	signal(h.unsent)
}

func (h linkHandler) SenderClosed(stream *link.Sender[link.Update]) {
	h.mu.change(func() { delete(h.senders, stream) })
}

func (h linkHandler) ReceiverOpened(node string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.receivers[node] = &incomingStream{}
	h.watchAll(func(w *insync.StandbySyncTracker) { w.RecordStreamOpened(node) })
	h.sendStates() // for shardAdvertisement.Unconnected
}

func (h linkHandler) ReceiverClosed(node string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.receivers, node)
	h.watchAll(func(w *insync.StandbySyncTracker) { w.RecordStreamClosed(now(), node) })
	if known := h.peers[node]; known != nil {
		known.unconnectedSince = time.Now()
	}
	h.sendStates()
	h.removeFromElections(node)
}

// HandleUpdate ignores an update of an unknown kind, because a newer version may have sent it.
func (h linkHandler) HandleUpdate(node string, update *link.Update) error {
	switch kind := update.Kind.(type) {
	case *link.Update_States:
		clock.Learn(clock.Reading{Boot: kind.States.GetBoot(), SinceBoot: time.Duration(kind.States.GetSinceBoot())})
		states, err := decodeStates(kind.States)
		if err != nil {
			return err
		}
		h.update(node, func(r *incomingStream) { r.states = states })
		h.askForSyncPromises() // immediately, because the node may have just taken over
	case *link.Update_Connections:
		if h.replication != nil {
			return h.applyConnections(node, kind.Connections)
		}
	case *link.Update_SnapshotEnd:
		h.update(node, func(r *incomingStream) { r.sentAll = true })
		h.askForSyncPromises() // immediately, because this gateway is now in sync
	case *link.Update_HandoverRequest:
		if e := h.Election(kind.HandoverRequest.VirtualIp); e != nil {
			e.replyToSuccessor(node, kind.HandoverRequest.Term)
		}
	case *link.Update_HandoverPart:
		if e := h.Election(kind.HandoverPart.VirtualIp); e != nil {
			e.addHandoverPart(node, kind.HandoverPart)
		}
	case *link.Update_Barrier:
		h.confirm(node, kind.Barrier)
	case *link.Update_Confirmation:
		h.recordConfirmation(node, kind.Confirmation)
	case *link.Update_SyncPromiseRequest:
		if h.replication != nil {
			h.giveSyncPromise(node, kind.SyncPromiseRequest)
			h.expectRequest(node)
		}
	case *link.Update_SyncPromise:
		h.acceptSyncPromise(node, kind.SyncPromise)
	}
	return nil
}

// applyConnections writes a batch of replicated connections into the table. If the table is full, the stream stays open, but this gateway
// is no longer in sync.
func (h linkHandler) applyConnections(node string, encoded []byte) error {
	h.mu.Lock()
	received := h.receivers[node]
	h.mu.Unlock()
	batch, err := received.batches.Decode(encoded)
	if err != nil {
		return err
	}
	err = h.replication.Apply(batch)
	if !errors.Is(err, replica.ErrNoRoom) {
		return err
	}
	h.update(node, func(r *incomingStream) {
		if !r.lacksRoom {
			h.log.Error("this gateway cannot keep all connections", "node", node, "error", err, "remedy", "raise node.max_connections")
		}
		r.lacksRoom = true
		h.watchAll(func(w *insync.StandbySyncTracker) { w.RecordNoRoom(node) })
	})
	return nil
}

// update applies change to a node's receiver and passes the result to the elections.
func (h linkHandler) update(node string, change func(*incomingStream)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change(h.receivers[node])
	h.applyReceived(node)
	if known := h.peers[node]; known != nil && !known.silentSince.IsZero() {
		h.removeUnlessAlive(known)
	}
}

// removeUnlessAlive handles a node that sends updates while gossip still considers it dead. The updates have put it back into the
// elections. If it failed again now, gossip would report nothing, and the node would stay there forever. So it is removed after one lease
// period, unless gossip has found it alive by then. The caller holds mu.
func (l *LocalNode) removeUnlessAlive(node *peer) {
	since := node.silentSince
	time.AfterFunc(l.timing().Lease, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.peers[node.Name] == node && node.silentSince.Equal(since) {
			l.removeFromElections(node.Name)
		}
	})
}
