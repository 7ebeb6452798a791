package controller

import (
	"cmp"
	"time"

	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/streams/checkpoint"
	"sttcp/takeover/replica"
)

// ConnTableSync carries the connections of all shards, and their sessions, between this gateway and the others. It
// implements cluster.ConnTableSync, and never waits for the loop.
type ConnTableSync struct {
	plane       eventReader
	table       *datapath.ConnTableSync
	checkpoints *checkpoint.Cache
	barrier     *replicationBarrier
}

// SetStandbys connects the ConnTableSync to a cluster. Call it before Controller.Start.
func (r *ConnTableSync) SetStandbys(standbys Standbys) { r.barrier.standbys = standbys }

// Changes yields the connections whose replicated state has changed since the last call, in batches for Apply on other
// gateways, and then changed sessions.
func (r *ConnTableSync) Changes(yield func(batch []byte) bool) {
	r.table.Changes(yield)
	r.checkpoints.Changes(time.Now(), yield)
}

// NextChange returns a channel that is closed at the next change, or nil if the caller of Changes must poll.
func (r *ConnTableSync) NextChange() <-chan struct{} { return r.plane.NextChange() }

// Snapshot yields all connections that this gateway serves, in batches for Apply. A stream begins with a snapshot.
func (r *ConnTableSync) Snapshot(yield func(batch []byte) bool) { r.table.Snapshot(yield) }

// Sessions yields the sessions of these connections, for Apply after the Snapshot.
func (r *ConnTableSync) Sessions(yield func(batch []byte) bool) { r.checkpoints.Snapshot(yield) }

// Apply stores another gateway's connections in the data plane's table and keeps their sessions. It returns the error from
// datapath.ConnTableSync.Apply.
func (r *ConnTableSync) Apply(batch *replica.Batch) error {
	err := r.table.Apply(batch)
	r.checkpoints.Apply(batch)
	return err
}

// SyncPromise is datapath.ConnTableSync.SyncPromise.
func (r *ConnTableSync) SyncPromise(until time.Time) { r.table.SyncPromise(until) }

// applyHandover stores the exact state of connections and keeps their sessions. It returns the first error, but continues after it,
// because the other batches are still useful.
func (r *ConnTableSync) applyHandover(handover [][]byte) (first error) {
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
