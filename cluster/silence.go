package cluster

import (
	"context"
	"time"

	"sttcp/cluster/insync"
	"sttcp/cluster/role"
	"sttcp/configs"
)

// This file decides how long the active gateway may be unreachable. Gossip gives a node up after 0.4 to 0.8 leases, depending on when it
// happens to probe. A standby in sync notices the silence earlier, so it tolerates a fixed time instead. Gossip must still agree.

// minSilentChecks keeps a short cluster.timing from letting a few lost packets cause a takeover.
const minSilentChecks = 3

// toleratedOutage returns the time for which the active gateway may be unreachable. It is also the length of a lease, so a stateful
// service need not wait longer. With `timing: lan`, the takeover then comes just before a Linux endpoint's third retransmission, at
// 0.85 s. The fourth would follow only after 1.7 s, and the gateway has no safe way to hasten it (docs/design/cluster.md).
func toleratedOutage(timing configs.Timing) time.Duration { return timing.Lease * 72 / 100 }

// RestartGrace returns how long a host keeps a virtual IP with a limited lifetime after its daemon has crashed.
func RestartGrace(timing configs.Timing) time.Duration { return role.Lifetime(toleratedOutage(timing)) }

// judgeSilence counts a check without a reply, in a series that began while gossip still had the active gateway. It reports
// the series to the election when the outage is known to be longer than toleratedOutage.
func (e *ShardElection) judgeSilence() {
	timeout := e.addressTimeout()
	if e.silentChecks++; e.silentChecks == 1 {
		e.watch(func(w *insync.StandbySyncTracker) { e.silentSince = w.RenewalDueAt() })
		if e.repliedAt.After(e.silentSince) {
			e.silentSince = e.repliedAt
		}
	}
	left := e.silentSince.Add(toleratedOutage(e.node.timing())).Sub(now())
	if left >= timeout || e.silentChecks < minSilentChecks {
		return
	}
	time.Sleep(left)
	gossip, cancel := context.WithTimeout(e.node.ctx, timeout) // its verdict is often moments away, and would wait for the next check
	defer cancel()
	if e.await(gossip, (*role.StateMachine).MustCheckAddress) != nil {
		return
	}
	// The outage may have ended since the last check sent its ARP request. A whole further check would lengthen every pause.
	e.isInLastCheck.Store(true)
	defer e.isInLastCheck.Store(false)
	e.localShard.RemoveNeighbours()
	isTaken := e.hasAddressReply(e.node.newRound(max(timeout/5, e.toAddress.Load().timeout())))
	e.silentChecks = 0
	if e.node.ctx.Err() != nil { // the attempts were cancelled
		return
	}
	e.notify(func(machine *role.StateMachine) {
		machine.SetAddressReply(now(), false)
		machine.SetAddressReply(now(), isTaken)
	})
}
