// Package checkpoint replicates sessions to other gateways, and passes them to the next daemon. A session is what the gateway
// needs to rebuild a connection on another server, such as the login. A checkpoint is a serialized session.
//
// While this gateway serves a connection, package join has the live session. Otherwise the Keeper stores the last checkpoint,
// as opaque bytes. Checkpoints contain passwords, so callers must never write the batches to a file or a log.
package checkpoint

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"sttcp/proxy/streams/join"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

const (
	// These constants limit the rate of Changes to 5,000 checkpoints and about 10 MB a second. It sends a session once the
	// connection has been idle for changesEvery.
	changesEvery = 100 * time.Millisecond
	maxChanges   = 500
	maxChanged   = 1 << 20
)

// Joiner is the part of join.Joiner that this package uses.
type Joiner interface {
	Export(part conn.Part, yield func(join.Checkpoint))
	Import(id conn.ID, service uint16, checkpoint join.Checkpoint) error
	Changed(maxCount, maxBytes int) []join.Checkpoint
}

// Table is the part of datapath.Queries that this package uses.
type Table interface {
	Find(slot uint32, first [2]uint32) (id conn.ID, part conn.Part, isLive bool)
}

// Keeper stores the checkpoints of connections for which this gateway is a standby. Initially it is a standby for all parts;
// see Serve. Its methods may be called concurrently.
type Keeper struct {
	joiner Joiner
	table  Table
	budget *join.Budget

	mu        sync.Mutex // guards the fields below
	served    map[conn.Part]bool
	kept      map[uint32]*kept // by slot
	changesAt time.Time        // when Changes last asked the joiner
}

// kept is a checkpoint of which the last pieces may still be missing.
type kept struct {
	join.Checkpoint
	part conn.Part
	size int // bytes of the whole state
}

func (k *kept) isComplete() bool { return len(k.State) == k.size }

// NewKeeper returns a Keeper whose checkpoints share a budget with the joiner. It drops those that do not fit.
func NewKeeper(joiner Joiner, table Table, budget *join.Budget) *Keeper {
	return &Keeper{joiner: joiner, table: table, budget: budget, served: map[conn.Part]bool{}, kept: map[uint32]*kept{}}
}

// Serve hands a part's checkpoints to the joiner when this gateway becomes active, and ignores checkpoints that arrive later.
// Call it before the joiner gets the part's traffic. The error says how many checkpoints the joiner has refused.
func (k *Keeper) Serve(part conn.Part) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.served[part] = true
	var first error
	refused := 0
	for slot, each := range k.kept {
		if each.part != part {
			continue
		}
		k.budget.Add(-each.size) // the joiner needs this room
		delete(k.kept, slot)
		if id, _, isLive := k.table.Find(slot, each.First); isLive && each.isComplete() {
			if err := k.joiner.Import(id, part.Service(), each.Checkpoint); err != nil {
				first = cmp.Or(first, err)
				refused++
			}
		}
		clear(each.State)
	}
	if first != nil {
		return fmt.Errorf("%d sessions, such as this one: %w", refused, first)
	}
	return nil
}

// StandBy turns the sessions of a part into checkpoints when this gateway stops serving the part. They are needed if it takes
// the part back before another gateway has sent newer checkpoints. StandBy calls removeSessions, which must remove the part's
// sessions from the joiner.
func (k *Keeper) StandBy(part conn.Part, removeSessions func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.served, part)
	var all []join.Checkpoint
	k.joiner.Export(part, func(checkpoint join.Checkpoint) { all = append(all, checkpoint) })
	removeSessions()
	for _, checkpoint := range all {
		k.keep(&kept{Checkpoint: checkpoint, part: part, size: len(checkpoint.State)})
	}
}

// keep replaces a slot's checkpoint, or only removes the former one if the budget has no room.
func (k *Keeper) keep(next *kept) {
	k.remove(next.Slot)
	k.kept[next.Slot] = next
	if fits := k.budget.Add(next.size); !fits {
		k.remove(next.Slot)
	}
}

// remove erases a slot's checkpoint, if it has one.
func (k *Keeper) remove(slot uint32) {
	if former := k.kept[slot]; former != nil {
		clear(former.State)
		k.budget.Add(-former.size)
		delete(k.kept, slot)
	}
}

// Apply stores the checkpoints from another Keeper's batch, and zeroes their bytes in the batch. Their connections must
// already be in the table.
func (k *Keeper) Apply(batch *replica.Batch) {
	if len(batch.Sessions) == 0 && !batch.EndsSnapshot {
		return // without the lock, for which a batch of connections must not wait
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, piece := range batch.Sessions {
		k.applyPiece(piece)
		clear(piece.Data)
	}
	if batch.EndsSnapshot {
		k.removeEnded()
	}
}

func (k *Keeper) applyPiece(piece *replica.SessionPart) {
	first := [2]uint32{piece.FromClient, piece.ToClient}
	if piece.Size == 0 {
		k.remove(piece.Slot)
		return
	}
	if _, part, isLive := k.table.Find(piece.Slot, first); piece.Offset == 0 && isLive && !k.served[part] {
		k.keep(&kept{Checkpoint: join.Checkpoint{Slot: piece.Slot, First: first}, part: part, size: int(piece.Size)})
	}
	to := k.kept[piece.Slot]
	if to != nil && to.First == first && to.size == int(piece.Size) && len(to.State) == int(piece.Offset) {
		to.State = append(slices.Grow(to.State, to.size-len(to.State)), piece.Data...)
	}
}

// removeEnded removes the checkpoints of connections that have ended while no stream was open.
func (k *Keeper) removeEnded() {
	for slot, each := range k.kept {
		if _, _, isLive := k.table.Find(slot, each.First); !isLive {
			k.remove(slot)
		}
	}
}

// Count returns the number of a service's checkpoints, and their bytes.
func (k *Keeper) Count(service uint16) (checkpoints, size int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, each := range k.kept {
		if each.part.Service() == service {
			checkpoints++
			size += each.size
		}
	}
	return checkpoints, size
}

// Changes yields batches with the changed sessions of idle connections, and with the sessions that have ended. It limits its
// own rate, so it may be called as often as convenient.
func (k *Keeper) Changes(now time.Time, yield func(batch []byte) bool) {
	k.mu.Lock()
	isDue := now.Sub(k.changesAt) >= changesEvery
	if isDue {
		k.changesAt = now
	}
	k.mu.Unlock()
	if !isDue {
		return
	}
	w := writer{yield: yield}
	for _, checkpoint := range k.joiner.Changed(maxChanges, maxChanged) {
		w.add(checkpoint)
	}
	w.flush()
}

// Snapshot yields batches with the current sessions of the parts that this gateway serves.
func (k *Keeper) Snapshot(yield func(batch []byte) bool) {
	k.mu.Lock()
	served := slices.Collect(maps.Keys(k.served))
	k.mu.Unlock()
	k.Export(served, yield)
	yield(replica.Append(nil, &replica.Batch{EndsSnapshot: true}))
}

// Export yields batches with the current sessions of some parts that this gateway serves.
func (k *Keeper) Export(parts []conn.Part, yield func(batch []byte) bool) {
	w := writer{yield: yield}
	for _, part := range parts {
		k.joiner.Export(part, w.add)
	}
	w.flush()
}

// All returns batches with the sessions of all parts, served or not, for Apply in the next daemon.
func (k *Keeper) All() (batches [][]byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	w := writer{yield: func(batch []byte) bool {
		batches = append(batches, batch)
		return true
	}}
	for part := range k.served {
		k.joiner.Export(part, w.add)
	}
	for _, each := range k.kept {
		if each.isComplete() {
			w.add(each.Checkpoint)
		}
	}
	w.flush()
	return batches
}
