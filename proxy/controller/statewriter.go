package controller

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"sttcp/proxy/servers"
	"sttcp/takeover/statefile"
)

const (
	votersTimeout = 3 * time.Second // for storing decisions at the voters: enough for two slow writes, and short enough for a stop
	writeRetry    = time.Second     // delay before a failed write is retried
)

// stateWriter keeps the decisions about all servers on disk, and in a cluster at a majority of the voters.
type stateWriter struct {
	file   *decisionsFile
	groups []*group
	shards []*shardRole
	loop   *loop
	log    *slog.Logger
}

// reserve preallocates the file for the largest possible decisions, so that a full disk cannot delay a failover.
func (w *stateWriter) reserve(voters []string) error {
	var largest servers.PersistentState
	for _, g := range w.groups {
		d := servers.Largest(g.catalog, voters)
		d.BeforeEdit = g.groupState.newest.BeforeEdit
		largest.Groups = append(largest.Groups, d)
	}
	encoded, err := largest.With(w.file.outside).Encode()
	if err != nil {
		return err
	}
	return w.file.file.Reserve(len(encoded))
}

// run writes the decisions whenever they have changed, until ctx ends.
func (w *stateWriter) run(ctx context.Context) {
	probes := time.NewTicker(statefile.ProbeInterval)
	defer probes.Stop()
	for isFailing := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-probes.C:
			w.file.disk.Probe(w.file.path)
			continue
		case <-w.file.unsaved:
		}
		err := w.write()
		if err != nil && !isFailing {
			w.log.Error("decisions about servers cannot be written to disk; changes to the servers of stateful services are delayed", "error", err)
		}
		if isFailing = err != nil; isFailing {
			time.AfterFunc(writeRetry, w.file.writeSoon)
		}
	}
}

// writeLast writes the decisions that run left unwritten when it ended, if there are any. For preferred, see write.
func (w *stateWriter) writeLast(preferred ...servers.Decisions) {
	flushBatches(w.loop, w.groups...)
	w.file.writeIfDue()
	select {
	case <-w.file.unsaved:
		if err := w.write(preferred...); err != nil {
			w.log.Error("the next daemon may not know the latest decisions about servers", "error", err)
		}
	default:
	}
}

// write writes the newest decisions to disk, and in a cluster to a majority of the voters. Then the groups carry out the
// decisions that were waiting to become durable. preferred is stored too; the next daemon chooses it over other stored
// decisions that match equally well.
func (w *stateWriter) write(preferred ...servers.Decisions) error {
	var newest servers.PersistentState
	versions := make([]decisionsVersion, len(w.groups))
	err := w.loop.call(func() error {
		for i, g := range w.groups {
			versions[i] = decisionsVersion{g.machine, g.groupState.newest.Number}
			newest.Groups = append(newest.Groups, *g.groupState.newest)
		}
		return nil
	})
	if err != nil {
		return err
	}
	newest.Groups = slices.Concat(preferred, newest.Groups)
	encoded, err := newest.With(w.file.outside).Encode()
	if err != nil {
		return err
	}
	if err := w.file.disk.Track(func() error { return w.file.file.Write(encoded) }); err != nil {
		return err
	}
	noteStored := func(isStored func(*group) bool) {
		for i, g := range w.groups {
			if isStored(g) {
				w.loop.post(func() { g.recordStored(versions[i]) })
			}
		}
	}
	noteStored(func(g *group) bool { return !g.catalog.IsStateful() }) // these groups do not wait for the voters
	results := make(chan error)
	for _, shard := range w.shards {
		go func() { // a late lease must not delay the other leases
			err := w.storeAtVoters(shard)
			if err == nil {
				noteStored(func(g *group) bool { return g.leadership.firstShard == shard && g.catalog.IsStateful() })
			}
			results <- err
		}()
	}
	for range w.shards {
		err = errors.Join(err, <-results)
	}
	return err
}

// storeAtVoters stores the decisions of a virtual IP on a majority of the voters, if this gateway has the lease.
func (w *stateWriter) storeAtVoters(shard *shardRole) error {
	if !shard.hasLease.Load() {
		return nil
	}
	w.loop.catchUp() // Lead may be in progress, and until it finishes the decisions are still the standby's
	ctx, cancel := context.WithTimeout(context.Background(), votersTimeout)
	defer cancel()
	err := shard.election.Store(ctx, shard.decisionPublisher.encoded.Load().all())
	if !shard.hasLease.Load() {
		return nil // after a switchover the successor decides
	}
	return err
}
