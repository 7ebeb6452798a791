package join

import (
	"fmt"
	"slices"

	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/support/panics"
	"sttcp/proxy/types/conn"
)

// Export calls yield with a current checkpoint of each connection of one service and shard. It holds no lock during these
// calls.
func (j *Joiner) Export(serviceShard conn.ServiceShard, yield func(Checkpoint)) {
	for _, c := range j.connsOf(serviceShard) {
		var checkpoint Checkpoint
		j.mu.Lock()
		if !c.conn.IsRemoved() {
			checkpoint = c.checkpoint(c.conn.Session.MarshalLayouts())
		}
		j.mu.Unlock()
		if checkpoint.State != nil {
			yield(checkpoint)
		}
	}
}

func (j *Joiner) connsOf(serviceShard conn.ServiceShard) (all []*trackedConn) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if r := j.table.connSets[serviceShard.Service()]; r != nil {
		for c := range r.conns {
			if c.shard == serviceShard.Shard() {
				all = append(all, c)
			}
		}
	}
	return all
}

// Import starts following a connection from its checkpoint. It does not retain checkpoint.State, and ignores a service
// without a session. After an error the connection keeps working, but no server can join it.
func (j *Joiner) Import(id conn.ID, serviceID uint16, checkpoint Checkpoint) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	r := j.table.connSets[serviceID]
	if r == nil {
		return nil
	}
	c := j.table.add(id, r, checkpoint.First)
	defer panics.Contain(func() { j.table.giveUpAfterPanic(c) })
	c.isExported = true
	c.conn.MarkDue()
	if err := c.restore(checkpoint.State); err != nil {
		c.conn.Session.Abandon(unreadable)
		return fmt.Errorf("continue the session in slot %d: %w", id.Slot, err)
	}
	st, _ := j.config.Plane.Progress(id)
	c.recordPeers(&st)
	if st.IsSeqUnknown {
		c.conn.Held = follow.SegmentQueue{} // the data plane must learn the client's numbers from the client's own segments
		c.requests.DropDigests()
	}
	j.table.keepWithinBudget(c)
	c.updateStateCounts()
	return nil
}

// Changed returns new checkpoints for the connections that have changed, and have been idle since the previous call. Busy
// connections are skipped, because their checkpoints would be outdated at once. Changed stops after maxCount checkpoints or
// maxBytes, and resumes from there in the next call. It also returns an empty checkpoint for each exported connection that has
// ended.
//
// These checkpoints omit the layouts of chunked responses. A layout grows with each chunk, and is of no use after a takeover, which
// loses the digests.
func (j *Joiner) Changed(maxCount, maxBytes int) (checkpoints []Checkpoint) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.table.changed = slices.DeleteFunc(j.table.changed, func(c *trackedConn) (isDone bool) {
		switch {
		case c.conn.IsRemoved() && c.isExported:
			checkpoints = append(checkpoints, Checkpoint{Slot: c.conn.ID.Slot, First: c.conn.First})
		case c.conn.IsRemoved():
		case c.change == modified || maxCount <= 0 || maxBytes <= 0:
			c.change = resting
			return false
		default:
			checkpoint := c.checkpoint(nil)
			checkpoints = append(checkpoints, checkpoint)
			maxCount--
			maxBytes -= len(checkpoint.State)
		}
		c.change = unchanged
		return true
	})
	return checkpoints
}
