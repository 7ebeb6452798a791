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
func (s *ConnTableSync) SetStandbys(standbys Standbys) { s.barrier.standbys = standbys }

// Changes yields the connections whose replicated state has changed since the last call, in batches for Apply on other
// gateways, and then changed sessions.
func (s *ConnTableSync) Changes(yield func(batch []byte) bool) {
	s.table.Changes(yield)
	s.checkpoints.Changes(time.Now(), yield)
}

// NextChange returns a channel that is closed at the next change, or nil if the caller of Changes must poll.
func (s *ConnTableSync) NextChange() <-chan struct{} { return s.plane.NextChange() }

// Snapshot yields all connections that this gateway serves, in batches for Apply. A stream begins with a snapshot.
func (s *ConnTableSync) Snapshot(yield func(batch []byte) bool) { s.table.Snapshot(yield) }

// Sessions yields the sessions of these connections, for Apply after the Snapshot.
func (s *ConnTableSync) Sessions(yield func(batch []byte) bool) { s.checkpoints.Snapshot(yield) }

// Apply stores another gateway's connections in the data plane's table and keeps their sessions. It returns the error from
// datapath.ConnTableSync.Apply.
func (s *ConnTableSync) Apply(batch *replica.Batch) error {
	err := s.table.Apply(batch)
	s.checkpoints.Apply(batch)
	return err
}

// SyncPromise is datapath.ConnTableSync.SyncPromise.
func (s *ConnTableSync) SyncPromise(until time.Time) { s.table.SyncPromise(until) }

// applyHandover stores the exact state of connections and keeps their sessions. It returns the first error, but continues after it,
// because the other batches are still useful.
func (s *ConnTableSync) applyHandover(handover [][]byte) (first error) {
	var stream replica.Reader
	for _, encoded := range handover {
		batch, err := stream.Decode(encoded)
		if err == nil {
			err = s.table.ApplyHandover(batch)
			s.checkpoints.Apply(batch)
		}
		first = cmp.Or(first, err)
	}
	return first
}
