// Package checkpoint replicates sessions to other gateways, and passes them to the next daemon. A session is what the gateway
// needs to rebuild a connection on another server, such as the login.
//
// While this gateway serves a connection, package join has the live session. Otherwise the Cache stores the last checkpoint,
// as opaque bytes. Checkpoints contain passwords, so callers must never write the batches to a file or a log.
//
// A checkpoint contains everything that another daemon needs to follow a session: the journal, the parser's state, and the
// position in both streams. The active gateway sends a checkpoint to the standbys when a connection has changed and then been
// idle for 100 to 200 ms. Busy connections are skipped, because their checkpoints would be out of date at once.
//
// A planned handover to another gateway transfers up-to-date checkpoints. A reload passes them to the next daemon in the stash, a
// pinned eBPF map, because journals contain passwords and must not be written to a file. A daemon that crashes leaves no
// checkpoints. An outdated checkpoint is always detected, because the next payload does not continue at its position. A new
// gateway or daemon cancels the joins that are in progress, and starts them again.
//
// A reload pauses a connection rather than lose its taps. No daemon reads the ring buffer while the kernel verifies the new data
// plane, and no buffer would be large enough for every rate. So for 10 s after a daemon has left, the data plane drops a packet
// whose tap might find no room, and the sender retransmits the packet (`must_await_daemon` in proxy/dataplane/bpf/tc/events.h).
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
	// These constants limit the rate of Changes to 5,000 checkpoints and about 10 MB a second. Changes sends a session once the
	// connection has been idle for changesEvery.
	changesEvery = 100 * time.Millisecond
	maxChanges   = 500
	maxChanged   = 1 << 20
)

// Joiner is the part of join.Joiner that this package uses.
type Joiner interface {
	Export(serviceShard conn.ServiceShard, yield func(join.Checkpoint))
	Import(id conn.ID, service uint16, checkpoint join.Checkpoint) error
	Changed(maxCount, maxBytes int) []join.Checkpoint
}

// Table is the part of datapath.ConnReader that this package uses.
type Table interface {
	Find(slot uint32, first [2]uint32) (id conn.ID, serviceShard conn.ServiceShard, isLive bool)
}

// Cache stores the checkpoints of connections for which this gateway is a standby. Initially it is a standby for all service
// shards; see Serve. Its methods may be called concurrently.
type Cache struct {
	joiner Joiner
	table  Table
	budget *join.MemoryBudget

	mu        sync.Mutex // guards the fields below
	served    map[conn.ServiceShard]bool
	kept      map[uint32]*cachedCheckpoint // by slot
	changesAt time.Time                    // when Changes last asked the joiner
}

// cachedCheckpoint is a checkpoint whose last pieces may still be missing.
type cachedCheckpoint struct {
	join.Checkpoint
	serviceShard conn.ServiceShard
	size         int // bytes of the whole state
}

func (c *cachedCheckpoint) isComplete() bool { return len(c.State) == c.size }

// NewCache returns a Cache whose checkpoints share a budget with the joiner. It drops checkpoints that do not fit.
func NewCache(joiner Joiner, table Table, budget *join.MemoryBudget) *Cache {
	return &Cache{joiner: joiner, table: table, budget: budget, served: map[conn.ServiceShard]bool{}, kept: map[uint32]*cachedCheckpoint{}}
}

// Serve hands a service shard's checkpoints to the joiner when this gateway becomes active, and ignores checkpoints that arrive
// later. Call it before the joiner receives the service shard's traffic. The error reports how many checkpoints the joiner
// rejected.
func (c *Cache) Serve(serviceShard conn.ServiceShard) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.served[serviceShard] = true
	var first error
	refused := 0
	for slot, each := range c.kept {
		if each.serviceShard != serviceShard {
			continue
		}
		c.budget.Add(-each.size) // the joiner needs this room
		delete(c.kept, slot)
		if id, _, isLive := c.table.Find(slot, each.First); isLive && each.isComplete() {
			if err := c.joiner.Import(id, serviceShard.Service(), each.Checkpoint); err != nil {
				first = cmp.Or(first, err)
				refused++
			}
		}
		clear(each.State)
	}
	if first != nil {
		return fmt.Errorf("%d sessions, for example: %w", refused, first)
	}
	return nil
}

// StandBy turns the sessions of a service shard into checkpoints when this gateway stops serving the service shard. They are needed
// if it takes the service shard back before another gateway has sent newer checkpoints. StandBy calls removeSessions, which must
// remove the service shard's sessions from the joiner.
func (c *Cache) StandBy(serviceShard conn.ServiceShard, removeSessions func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.served, serviceShard)
	var all []join.Checkpoint
	c.joiner.Export(serviceShard, func(checkpoint join.Checkpoint) { all = append(all, checkpoint) })
	removeSessions()
	for _, checkpoint := range all {
		c.keep(&cachedCheckpoint{Checkpoint: checkpoint, serviceShard: serviceShard, size: len(checkpoint.State)})
	}
}

// keep replaces a slot's checkpoint, or only removes the old checkpoint if the budget has no room.
func (c *Cache) keep(next *cachedCheckpoint) {
	c.remove(next.Slot)
	c.kept[next.Slot] = next
	if fits := c.budget.Add(next.size); !fits {
		c.remove(next.Slot)
	}
}

// remove erases a slot's checkpoint, if it has one.
func (c *Cache) remove(slot uint32) {
	if prev := c.kept[slot]; prev != nil {
		clear(prev.State)
		c.budget.Add(-prev.size)
		delete(c.kept, slot)
	}
}

// Apply stores the checkpoints from another Cache's batch, and zeroes their bytes in the batch. Their connections must
// already be in the table.
func (c *Cache) Apply(batch *replica.Batch) {
	if len(batch.Sessions) == 0 && !batch.EndsSnapshot {
		return // skip the lock, so that a batch of connections never waits for it
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, piece := range batch.Sessions {
		c.applyPiece(piece)
		clear(piece.Data)
	}
	if batch.EndsSnapshot {
		c.removeEnded()
	}
}

func (c *Cache) applyPiece(piece *replica.SessionPart) {
	first := [2]uint32{piece.FromClient, piece.ToClient}
	if piece.Size == 0 {
		c.remove(piece.Slot)
		return
	}
	if _, serviceShard, isLive := c.table.Find(piece.Slot, first); piece.Offset == 0 && isLive && !c.served[serviceShard] {
		c.keep(&cachedCheckpoint{Slot: piece.Slot, First: first, serviceShard: serviceShard, size: int(piece.Size)})
	}
	to := c.kept[piece.Slot]
	if to != nil && to.First == first && to.size == int(piece.Size) && len(to.State) == int(piece.Offset) {
		to.State = append(slices.Grow(to.State, to.size-len(to.State)), piece.Data...)
	}
}

// removeEnded removes the checkpoints of connections that ended while no replication stream was open.
func (c *Cache) removeEnded() {
	for slot, each := range c.kept {
		if _, _, isLive := c.table.Find(slot, each.First); !isLive {
			c.remove(slot)
		}
	}
}

// Count returns the number of a service's checkpoints, and their total size in bytes.
func (c *Cache) Count(service uint16) (checkpoints, size int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, each := range c.kept {
		if each.serviceShard.Service() == service {
			checkpoints++
			size += each.size
		}
	}
	return checkpoints, size
}

// Changes yields batches with the changed sessions of idle connections, and with the sessions that have ended. It limits its
// own rate, so it may be called as often as convenient.
func (c *Cache) Changes(now time.Time, yield func(batch []byte) bool) {
	c.mu.Lock()
	isDue := now.Sub(c.changesAt) >= changesEvery
	if isDue {
		c.changesAt = now
	}
	c.mu.Unlock()
	if !isDue {
		return
	}
	w := batchWriter{yield: yield}
	for _, checkpoint := range c.joiner.Changed(maxChanges, maxChanged) {
		w.add(checkpoint)
	}
	w.flush()
}

// Snapshot yields batches with the current sessions of the service shards that this gateway serves.
func (c *Cache) Snapshot(yield func(batch []byte) bool) {
	c.mu.Lock()
	served := slices.Collect(maps.Keys(c.served))
	c.mu.Unlock()
	c.Export(served, yield)
	yield(replica.Append(nil, &replica.Batch{EndsSnapshot: true}))
}

// Export yields batches with the current sessions of the given service shards, which this gateway must be serving.
func (c *Cache) Export(parts []conn.ServiceShard, yield func(batch []byte) bool) {
	w := batchWriter{yield: yield}
	for _, serviceShard := range parts {
		c.joiner.Export(serviceShard, w.add)
	}
	w.flush()
}

// All returns batches with the sessions of all service shards, served or not, for Apply in the next daemon.
func (c *Cache) All() (batches [][]byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := batchWriter{yield: func(batch []byte) bool {
		batches = append(batches, batch)
		return true
	}}
	for serviceShard := range c.served {
		c.joiner.Export(serviceShard, w.add)
	}
	for _, each := range c.kept {
		if each.isComplete() {
			w.add(each.Checkpoint)
		}
	}
	w.flush()
	return batches
}
