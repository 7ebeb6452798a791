package cluster

import (
	"bytes"
	"maps"

	"sttcp/configs"
)

// Decisions flow only from the active gateway to the standbys. But a standby may have been active earlier, and know of a stale
// server that the active gateway does not know of. So all gateways also send each other their stale marks.

// exchangeMarks publishes this gateway's marks and passes the other nodes' marks to the LocalShard, if they have changed. Only run calls
// it.
func (e *ShardElection) exchangeMarks() {
	if own := e.localShard.Marks(); !bytes.Equal(own, e.ownMarks) {
		e.ownMarks = own
		e.node.sendStates()
	}
	heard, isServed := e.node.marksOfPeers(e.cfg.Name)
	if isServed != e.isServedElsewhere || !maps.EqualFunc(heard, e.receivedStaleMarks, bytes.Equal) {
		e.receivedStaleMarks = heard
		e.isServedElsewhere = isServed
		e.localShard.Meet(heard, isServed)
	}
}

// marksOfPeers returns a shard's marks at each live gateway that has sent its state. It also lists each known witness, without marks.
// isServed is true if one of these gateways serves the shard.
func (l *LocalNode) marksOfPeers(shard string) (heard map[string][]byte, isServed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	heard = map[string][]byte{}
	for name, node := range l.peers {
		received := l.receivers[name]
		switch {
		case node.Role == configs.RoleWitness:
			heard[name] = nil
		case received != nil && received.states != nil && node.silentSince.IsZero():
			heard[name] = received.states[shard].Marks
			isServed = isServed || received.states[shard].Serving
		}
	}
	return heard, isServed
}
