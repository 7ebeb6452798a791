package cluster

import (
	"iter"

	"sttcp/cluster/link"
)

// snapshotBacklog is the number of waiting messages up to which a stream gets further batches of a snapshot. It also
// limits the batches of one round, so that changes and states wait for some milliseconds at most.
const snapshotBacklog = 16

// snapshots are those that are under way, by their streams. A snapshot reads each batch only when the stream has room for it,
// and the changes go on between its batches. So the later one of two records is always the newer one. Only sendUpdates uses it.
type snapshots map[*sender]snapshot

type snapshot struct {
	next func() (batch []byte, ok bool)
	stop func()
}

// begin begins a snapshot for each stream, in place of one that is under way. It sends the first batch at once, because
// the changes need its layout.
func (all snapshots) begin(to audience, from Replication) {
	for _, s := range to {
		if former, has := all[s]; has {
			former.stop()
		}
		next, stop := iter.Pull(from.Snapshot)
		all[s] = snapshot{next, stop}
		all[s].sendSome(audience{s}, 1)
	}
}

// advance sends the next batches of each snapshot. After the last one it sends the sessions, and the end.
func (all snapshots) advance(from Replication) {
	var completed audience
	for s, each := range all {
		if s.HasEnded() {
			each.stop()
			delete(all, s)
		} else if each.sendSome(audience{s}, snapshotBacklog-s.Backlog()) {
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

// sendSome sends at most some batches, and reports whether the snapshot has no more.
func (s snapshot) sendSome(to audience, batches int) (isComplete bool) {
	for range batches {
		batch, ok := s.next()
		if !ok {
			return true
		}
		to.sendConnections(batch)
	}
	return false
}

func (all snapshots) stop() {
	for _, each := range all {
		each.stop()
	}
}
