package controller

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/types/conn"
)

// Standbys is the part of cluster.LocalNode that this package uses.
type Standbys interface {
	// AwaitStandbys waits, for a limited time, until the other gateways have applied all earlier changes and decisions. It returns the
	// names of the gateways that have not confirmed this.
	AwaitStandbys(ctx context.Context) (late []string)
	// AwaitPromised waits until each standby that trusts its copy of the connections has applied all earlier changes, or has lost
	// that trust.
	AwaitPromised(ctx context.Context)
}

// batchSender sends several commands at a time.
type batchSender interface {
	commandSender
	eventReader
}

// replicationBarrier makes joins, FTP and the gates of stateful connections wait until the standbys have the state that they depend on.
type replicationBarrier struct {
	plane       batchSender
	table       *datapath.ConnTableSync
	log         *slog.Logger
	joinBarrier *pendingBarriers
	gates       *waitingGates
	standbys    Standbys // nil without a cluster
}

func newReplicationBarrier(plane batchSender, table *datapath.ConnTableSync, log *slog.Logger) *replicationBarrier {
	return &replicationBarrier{plane: plane, table: table, log: log, joinBarrier: newJoinBarrier(), gates: newWaitingGates()}
}

// isConfirmed reports whether the standbys have a connection's current state. If not, it requests a confirmation.
func (b *replicationBarrier) isConfirmed(id conn.ID) bool {
	return b.joinBarrier.isConfirmed(id, b.table.Version(id))
}

// hasShared reports whether the standbys have the decisions about servers that were made up to decidedAt. If not, it requests a
// confirmation.
func (b *replicationBarrier) hasShared(decidedAt time.Time) bool {
	return b.standbys == nil || b.joinBarrier.covers(decidedAt)
}

// isDurable reports whether a decision would survive the loss of this gateway. storedAt is when it reached the disk, or zero. If the
// standbys have yet to confirm the decision, the FTP services are published again once they do.
func (b *replicationBarrier) isDurable(storedAt time.Time) bool {
	return !storedAt.IsZero() && b.hasShared(storedAt)
}

// confirmChanges runs the rounds that joins and FTP wait for, until ctx ends. It calls afterRound after each round.
func (b *replicationBarrier) confirmChanges(ctx context.Context, afterRound func()) {
	wasLate := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-b.joinBarrier.wanted:
		}
		b.joinBarrier.round(func() {
			late := b.standbys.AwaitStandbys(ctx)
			if len(late) > 0 && !wasLate && ctx.Err() == nil {
				b.log.Warn("joins continue without a standby's confirmation", "nodes", late)
			}
			wasLate = len(late) > 0
		})
		afterRound()
	}
}

// confirmGates sends the waiting gates their confirmations, until ctx ends. One wait for the standbys covers all gates that asked before it
// began.
func (b *replicationBarrier) confirmGates(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-b.gates.wanted:
		}
		commands := b.gates.take()
		for id := range commands {
			if !b.table.IsServed(id) { // the gateway that serves the connection ignores this gateway's records
				delete(commands, id)
			}
		}
		if b.standbys != nil && len(commands) > 0 {
			b.standbys.AwaitPromised(ctx)
		}
		if ctx.Err() != nil {
			return
		}
		b.plane.InBatch(func() {
			for id, command := range commands {
				_ = b.plane.SendCommand(id, command) // the primary's retransmission repeats the request
			}
		})
	}
}

// pendingBarriers delays a join until the standby gateways know that the connection's old leg is gone. The new leg may reuse
// the same addresses and ports, so a standby with an outdated record would mistake it for the old leg.
//
// Confirmations are batched in rounds. One wait for the standbys covers all connections that asked before the round began.
type pendingBarriers struct {
	wanted chan struct{} // signals confirmChanges that a connection waits for the next round

	mu           sync.Mutex                  // guards the fields below
	begun, ended uint64                      // the number of rounds started and finished
	knownUntil   time.Time                   // when the last completed round began
	pending      map[uint32]replicationRound // by slot
}

// replicationRound names the round after which the standbys have a version of a connection's replicated state.
type replicationRound struct {
	id      conn.ID
	version uint32
	round   uint64
}

func newJoinBarrier() *pendingBarriers {
	return &pendingBarriers{wanted: make(chan struct{}, 1), pending: map[uint32]replicationRound{}}
}

// isConfirmed reports whether a round has begun and ended since it was first asked about this version of a connection.
func (b *pendingBarriers) isConfirmed(id conn.ID, version uint32) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if t, has := b.pending[id.Slot]; has && t.id == id && t.version == version {
		return t.round <= b.ended
	}
	b.pending[id.Slot] = replicationRound{id: id, version: version, round: b.begun + 1}
	wake(b.wanted)
	return false
}

// covers reports whether a round has begun and ended since the given time. If not, it requests a round.
func (b *pendingBarriers) covers(at time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if at.Before(b.knownUntil) {
		return true
	}
	wake(b.wanted)
	return false
}

// round runs a round, in which await waits for the standbys.
func (b *pendingBarriers) round(await func()) {
	b.mu.Lock()
	b.begun++
	b.mu.Unlock()
	began := time.Now()
	await()
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ended = b.begun
	b.knownUntil = began
}

// waitingGates are the connections whose responses wait at the gate for the standbys (proxy/dataplane/bpf/core/gate.h). They have separate
// rounds, because a client must not wait as long for a hung standby as a join does.
type waitingGates struct {
	wanted chan struct{} // signals confirmGates that commands is not empty

	mu       sync.Mutex
	commands map[conn.ID]conn.Command // the confirmation that each gate waits for
}

func newWaitingGates() *waitingGates {
	return &waitingGates{wanted: make(chan struct{}, 1), commands: map[conn.ID]conn.Command{}}
}

func (g *waitingGates) add(id conn.ID, command conn.Command) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.commands[id] = command
	wake(g.wanted)
}

func (g *waitingGates) take() map[conn.ID]conn.Command {
	g.mu.Lock()
	defer g.mu.Unlock()
	taken := g.commands
	g.commands = map[conn.ID]conn.Command{}
	return taken
}
