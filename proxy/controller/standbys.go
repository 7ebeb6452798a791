package controller

import (
	"cmp"
	"context"
	"crypto/hkdf"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"sttcp/configs"
	"sttcp/proxy/plane/datapath"
	"sttcp/proxy/streams/checkpoint"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// Replication carries the connections of all shards, and their sessions, between this gateway and the others. It
// implements cluster.Replication, and never waits for the loop.
type Replication struct {
	kernel        kernel
	table         *datapath.Replication
	checkpoints   *checkpoint.Keeper
	log           *slog.Logger
	confirmations *confirmations
	gates         *waitingGates
	standbys      Standbys // nil without a cluster
}

// Standbys is the part of cluster.Member that the Replication uses.
type Standbys interface {
	// AwaitStandbys waits, for a limited time, until the other gateways have applied all earlier changes and decisions. It
	// returns the names of those that have not confirmed this.
	AwaitStandbys(ctx context.Context) (late []string)
	// AwaitPledged waits until each gateway that relies on its records has applied all earlier changes, or no longer relies on them.
	AwaitPledged(ctx context.Context)
}

// Replication returns what a cluster needs to replicate the connections.
func (c *Controller) Replication() *Replication { return c.replication }

// SetStandbys connects the Replication to a cluster. Call it before Controller.Start.
func (r *Replication) SetStandbys(standbys Standbys) { r.standbys = standbys }

// Changes yields the connections whose replicated state has changed since the last call, in batches for Apply on other
// gateways, and then changed sessions.
func (r *Replication) Changes(yield func(batch []byte) bool) {
	r.table.Changes(yield)
	r.checkpoints.Changes(time.Now(), yield)
}

// Asleep returns a channel that is closed at the next change, or nil if the caller of Changes must poll.
func (r *Replication) Asleep() <-chan struct{} { return r.kernel.Asleep() }

// Snapshot yields all connections that this gateway serves, in batches for Apply. A stream begins with a snapshot.
func (r *Replication) Snapshot(yield func(batch []byte) bool) { r.table.Snapshot(yield) }

// Sessions yields the sessions of these connections, for Apply after the Snapshot.
func (r *Replication) Sessions(yield func(batch []byte) bool) { r.checkpoints.Snapshot(yield) }

// Apply stores another gateway's connections in the data plane's table, and keeps their sessions. The error is that of
// datapath.Replication.Apply.
func (r *Replication) Apply(batch *replica.Batch) error {
	err := r.table.Apply(batch)
	r.checkpoints.Apply(batch)
	return err
}

// Pledge is datapath.Replication.Pledge.
func (r *Replication) Pledge(until time.Time) { r.table.Pledge(until) }

// applyHandover stores the exact state of connections, and keeps their sessions. It returns the first error, and goes on
// after it, because the other batches are still of use.
func (r *Replication) applyHandover(handover [][]byte) (first error) {
	var stream replica.Reader
	for _, encoded := range handover {
		batch, err := stream.Decode(encoded)
		if err == nil {
			err = r.table.ApplyHandover(batch)
			r.checkpoints.Apply(batch)
		}
		first = cmp.Or(first, err)
	}
	return first
}

// keySeed derives the seed of the digests' key from the cluster's secret, so that all gateways compute the same digests.
func keySeed(cluster *configs.Cluster) (*[32]byte, error) {
	secrets, err := configs.ReadSecrets(cluster.SecretFile)
	if err != nil {
		return nil, err
	}
	seed, err := hkdf.Key(sha256.New, secrets[0], nil, "sttcp plane: key of digests, 1", 32)
	if err != nil {
		return nil, fmt.Errorf("derive key of digests: %w", err)
	}
	return (*[32]byte)(seed), nil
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

// wake wakes the goroutine that waits for a channel with a capacity of 1. It never blocks.
func wake(wanted chan<- struct{}) {
	select {
	case wanted <- struct{}{}:
	default:
	}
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

// isConfirmed reports whether the standbys know a connection as it is now. If not, it asks them.
func (r *Replication) isConfirmed(id conn.ID) bool {
	return r.confirmations.isConfirmed(id, r.table.Version(id))
}

// hasShared reports whether the standbys know the decisions about servers that were made until a time. If not, it asks them.
func (r *Replication) hasShared(decidedAt time.Time) bool {
	return r.standbys == nil || r.confirmations.covers(decidedAt)
}

// confirmChanges runs the rounds that joins and FTP wait for, until ctx ends. It calls afterRound after each round.
func (r *Replication) confirmChanges(ctx context.Context, afterRound func()) {
	wasLate := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.confirmations.wanted:
		}
		r.confirmations.round(func() {
			late := r.standbys.AwaitStandbys(ctx)
			if len(late) > 0 && !wasLate && ctx.Err() == nil {
				r.log.Warn("joins go on without the confirmation of a standby", "nodes", late)
			}
			wasLate = len(late) > 0
		})
		afterRound()
	}
}

// waitingGates are the connections whose responses wait at the gate for the standbys (proxy/plane/bpf/core/gate.h). They have rounds of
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

// confirmGates sends the waiting gates their confirmations, until ctx ends. One wait for the standbys covers all gates that have
// asked before it.
func (r *Replication) confirmGates(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.gates.wanted:
		}
		commands := r.gates.take()
		for id := range commands {
			if !r.table.IsServed(id) { // the gateway that serves the connection ignores this gateway's records
				delete(commands, id)
			}
		}
		if r.standbys != nil && len(commands) > 0 {
			r.standbys.AwaitPledged(ctx)
		}
		if ctx.Err() != nil {
			return
		}
		for id, command := range commands {
			_ = r.kernel.SendCommand(id, command) // the primary's retransmission repeats the request
		}
	}
}
