package controller

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/types/conn"
)

// Standbys is the part of cluster.Member that this package uses.
type Standbys interface {
	// AwaitStandbys waits, for a limited time, until the other gateways have applied all earlier changes and decisions. It
	// returns the names of those that have not confirmed this.
	AwaitStandbys(ctx context.Context) (late []string)
	// AwaitPledged waits until each gateway that relies on its records has applied all earlier changes, or no longer relies on them.
	AwaitPledged(ctx context.Context)
}

// confirmer tells joins, FTP and the gates of stateful connections when the standbys know what these depend on.
type confirmer struct {
	plane         kernel
	table         *datapath.Replication
	log           *slog.Logger
	confirmations *confirmations
	gates         *waitingGates
	standbys      Standbys // nil without a cluster
}

func newConfirmer(plane kernel, log *slog.Logger) *confirmer {
	return &confirmer{plane: plane, table: plane.Replication(), log: log, confirmations: newConfirmations(), gates: newWaitingGates()}
}

// isConfirmed reports whether the standbys know a connection as it is now. If not, it asks them.
func (c *confirmer) isConfirmed(id conn.ID) bool {
	return c.confirmations.isConfirmed(id, c.table.Version(id))
}

// hasShared reports whether the standbys know the decisions about servers that were made until a time. If not, it asks them.
func (c *confirmer) hasShared(decidedAt time.Time) bool {
	return c.standbys == nil || c.confirmations.covers(decidedAt)
}

// isDurable reports whether a decision would survive this gateway. storedAt is when the disk has got it, or zero. If the standbys
// have yet to confirm the decision, the FTP services are published again when they have.
func (c *confirmer) isDurable(storedAt time.Time) bool {
	return !storedAt.IsZero() && c.hasShared(storedAt)
}

// confirmChanges runs the rounds that joins and FTP wait for, until ctx ends. It calls afterRound after each round.
func (c *confirmer) confirmChanges(ctx context.Context, afterRound func()) {
	wasLate := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.confirmations.wanted:
		}
		c.confirmations.round(func() {
			late := c.standbys.AwaitStandbys(ctx)
			if len(late) > 0 && !wasLate && ctx.Err() == nil {
				c.log.Warn("joins go on without the confirmation of a standby", "nodes", late)
			}
			wasLate = len(late) > 0
		})
		afterRound()
	}
}

// confirmGates sends the waiting gates their confirmations, until ctx ends. One wait for the standbys covers all gates that have
// asked before it.
func (c *confirmer) confirmGates(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.gates.wanted:
		}
		commands := c.gates.take()
		for id := range commands {
			if !c.table.IsServed(id) { // the gateway that serves the connection ignores this gateway's records
				delete(commands, id)
			}
		}
		if c.standbys != nil && len(commands) > 0 {
			c.standbys.AwaitPledged(ctx)
		}
		if ctx.Err() != nil {
			return
		}
		for id, command := range commands {
			_ = c.plane.SendCommand(id, command) // the primary's retransmission repeats the request
		}
	}
}

// confirmations delays a join until the standby gateways know that the connection's old leg is gone. The new leg may reuse
// the same addresses and ports, so a standby with an outdated record would mistake it for the old leg.
//
// Confirmations are batched in rounds. One wait for the standbys covers all connections that asked before the round began.
type confirmations struct {
	wanted chan struct{} // signals confirmChanges that a connection waits for the next round

	mu           sync.Mutex        // guards the fields below
	begun, ended uint64            // numbers of rounds
	knownUntil   time.Time         // when the last round that has ended began
	tickets      map[uint32]ticket // by slot
}

// ticket names the round after which the standbys have a version of a connection's replicated state.
type ticket struct {
	id      conn.ID
	version uint32
	round   uint64
}

func newConfirmations() *confirmations {
	return &confirmations{wanted: make(chan struct{}, 1), tickets: map[uint32]ticket{}}
}

// isConfirmed reports whether a round has begun and ended since it was first asked about this version of a connection.
func (c *confirmations) isConfirmed(id conn.ID, version uint32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if t, has := c.tickets[id.Slot]; has && t.id == id && t.version == version {
		return t.round <= c.ended
	}
	c.tickets[id.Slot] = ticket{id: id, version: version, round: c.begun + 1}
	wake(c.wanted)
	return false
}

// covers reports whether a round has begun and ended since a time. If not, it requests a round.
func (c *confirmations) covers(at time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if at.Before(c.knownUntil) {
		return true
	}
	wake(c.wanted)
	return false
}

// round runs a round, in which await waits for the standbys.
func (c *confirmations) round(await func()) {
	c.mu.Lock()
	c.begun++
	c.mu.Unlock()
	began := time.Now()
	await()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = c.begun
	c.knownUntil = began
}

// waitingGates are the connections whose responses wait at the gate for the standbys (proxy/dataplane/bpf/core/gate.h). They have rounds of
// their own, because a client must not wait as long for a hung standby as a join does.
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
