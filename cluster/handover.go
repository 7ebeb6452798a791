package cluster

import (
	"bytes"

	"sttcp/cluster/link"
	"sttcp/cluster/role"
)

func (e *ShardElection) requestHandover(r role.RequestHandover) {
	e.awaitSyncPromise()
	request := &link.HandoverRequest{VirtualIp: e.cfg.Name, Term: r.Term}
	e.node.sendTo(r.From, &link.Update{Kind: &link.Update_HandoverRequest{HandoverRequest: request}})
}

// addHandoverPart handles a part of the predecessor's reply. A part with connections shows that the predecessor has paused them.
func (e *ShardElection) addHandoverPart(node string, part *link.HandoverPart) {
	e.notify(func(machine *role.StateMachine) {
		machine.AddHandoverPart(part.Term, part.Batch)
		if len(part.Batch) > 0 {
			e.syncPromise.RecordPause(now(), node, machine.PausedUntil(part.Term))
		}
	})
}

// replyToSuccessor answers a handover request. If this gateway still serves the shard, it pauses the connections and sends
// their state. An empty batch ends the reply.
func (e *ShardElection) replyToSuccessor(node string, term uint64) {
	send := func(batch []byte) bool {
		part := &link.HandoverPart{VirtualIp: e.cfg.Name, Term: term, Batch: bytes.Clone(batch)}
		e.node.sendTo(node, &link.Update{Kind: &link.Update_HandoverPart{HandoverPart: part}})
		return true
	}
	if query(e, (*role.StateMachine).IsServing) {
		e.localShard.HandOver(e.beginHandoverPause(), send)
	}
	send(nil)
}

// followRoute handles the period after a takeover during which the network may still route packets to the previous gateway. The new gateway
// reports that it is awaiting the route, and standbys keep their data planes paused until it has the route. If a standby forwarded packets,
// the new gateway's state would become outdated, and the standby would consider a server dead whose route has already moved.
func (e *ShardElection) followRoute() {
	awaits := e.localShard.AwaitsRoute()
	var mustPause bool
	e.update(func(machine *role.StateMachine) {
		machine.SetAwaitsRoute(awaits)
		mustPause = !machine.IsServing() && machine.PeerAwaitsRoute(now())
	})
	if mustPause {
		e.localShard.Pause(e.endOfPause())
	}
}

// Wake makes the election read LocalShard.AwaitsRoute now, instead of at its next tick.
func (e *ShardElection) Wake() { signal(e.news) }

// endOfPause returns the end of a pause that begins now, in nanoseconds of CLOCK_BOOTTIME.
func (e *ShardElection) endOfPause() uint64 {
	return uint64(now().Add(e.node.timing().Lease).UnixNano())
}
