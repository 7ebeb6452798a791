package cluster

import (
	"iter"

	"sttcp/cluster/link"
)

// snapshotBacklog limits how many messages a snapshot may queue on a stream, and send in one round, so that a large snapshot delays changes
// and states by a few milliseconds at most.
const snapshotBacklog = 16

// tableSnapshots holds the full copies of the connection table that are being sent, by stream. Their batches are interleaved with
// the ongoing changes. Each batch is read just before it is queued, so it never overwrites a newer change at the receiver.
// Only sendUpdates uses this type.
type tableSnapshots map[*outgoingStream]tableSnapshot

type tableSnapshot struct {
	next func() (batch []byte, ok bool)
	stop func()
}

// begin starts or restarts a snapshot on each stream. It sends the first batch immediately, because that batch describes the record layout,
// without which the receiver cannot decode any changes.
func (all tableSnapshots) begin(to recipients, from ConnTableSync) {
	for _, s := range to {
		if prev, has := all[s]; has {
			prev.stop()
		}
		next, stop := iter.Pull(from.Snapshot)
		all[s] = tableSnapshot{next, stop}
		all[s].sendSome(recipients{s}, 1)
	}
}

// advance sends the next batches of each snapshot. After the last batch it sends the sessions, and then SnapshotEnd.
func (all tableSnapshots) advance(from ConnTableSync) {
	var completed recipients
	for s, each := range all {
		if s.HasEnded() {
			each.stop()
			delete(all, s)
		} else if each.sendSome(recipients{s}, snapshotBacklog-s.Backlog()) {
			completed = append(completed, s)
			delete(all, s)
		}
	}
	if len(completed) > 0 {
		from.Sessions(func(batch []byte) bool {
			completed.sendConnections(batch)
			return true
		})
		completed.send(&link.Update{Kind: &link.Update_SnapshotEnd{SnapshotEnd: &link.SnapshotEnd{}}})
	}
}

// sendSome sends up to the given number of batches and reports whether the snapshot is complete.
func (s tableSnapshot) sendSome(to recipients, batches int) (isComplete bool) {
	for range batches {
		batch, ok := s.next()
		if !ok {
			return true
		}
		to.sendConnections(batch)
	}
	return false
}

func (all tableSnapshots) stop() {
	for _, each := range all {
		each.stop()
	}
}
