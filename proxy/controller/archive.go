package controller

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"sttcp/proxy/servers"
)

const (
	votersTimeout = 3 * time.Second // for storing decisions at the voters: enough for two slow writes, and short enough for a stop
	writeRetry    = time.Second     // time after which a failed write is repeated
)

// archive keeps the decisions about all servers on disk, and in a cluster at a majority of the voters.
type archive struct {
	file   *decisionsFile
	groups []*group
	shards []*role
	loop   *loop
	log    *slog.Logger
}

// reserve preallocates the file for the largest possible decisions, so that a full disk cannot delay a failover.
func (a *archive) reserve(voters []string) error {
	var largest servers.Memory
	for _, g := range a.groups {
		d := servers.Largest(g.catalog, voters)
		d.BeforeEdit = g.ledger.newest.BeforeEdit
		largest.Groups = append(largest.Groups, d)
	}
	encoded, err := largest.With(a.file.outside).Encode()
	if err != nil {
		return err
	}
	return a.file.store.Reserve(len(encoded))
}

// run writes the decisions whenever they have changed, until ctx ends.
func (a *archive) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-a.file.unsaved:
		}
		if err := a.write(); err != nil {
			a.log.Error("decisions about servers cannot be written to disk; changes of stateful services' servers wait", "error", err)
			time.AfterFunc(writeRetry, a.file.writeSoon)
		}
	}
}

// writeLast writes the decisions that run has left unwritten when it ended, if there are any. For preferred, see write.
func (a *archive) writeLast(preferred ...servers.Decisions) {
	a.loop.catchUp()
	select {
	case <-a.file.unsaved:
		if err := a.write(preferred...); err != nil {
			a.log.Error("the next daemon may not know the last decisions about servers", "error", err)
		}
	default:
	}
}

// write writes the newest decisions to disk, and in a cluster to a majority of the voters. Then the groups carry out the
// decisions that were waiting to become durable. preferred is stored too; the next daemon chooses it over other stored
// decisions that match equally well.
func (a *archive) write(preferred ...servers.Decisions) error {
	var newest servers.Memory
	versions := make([]version, len(a.groups))
	err := a.loop.call(func() error {
		for i, g := range a.groups {
			versions[i] = version{g.machine, g.ledger.newest.Number}
			newest.Groups = append(newest.Groups, g.ledger.newest)
		}
		return nil
	})
	if err != nil {
		return err
	}
	newest.Groups = slices.Concat(preferred, newest.Groups)
	encoded, err := newest.With(a.file.outside).Encode()
	if err != nil {
		return err
	}
	if err := a.file.store.Write(encoded); err != nil {
		return err
	}
	noteStored := func(isStored func(*group) bool) {
		for i, g := range a.groups {
			if isStored(g) {
				a.loop.post(func() { g.noteStored(versions[i]) })
			}
		}
	}
	noteStored(func(g *group) bool { return !g.catalog.IsStateful() }) // these groups do not wait for the voters
	results := make(chan error)
	for _, shard := range a.shards {
		go func() { // a late lease must not delay the other leases
			err := a.storeAtVoters(shard)
			if err == nil {
				noteStored(func(g *group) bool { return g.authority.firstShard == shard && g.catalog.IsStateful() })
			}
			results <- err
		}()
	}
	for range a.shards {
		err = errors.Join(err, <-results)
	}
	return err
}

// storeAtVoters stores the decisions of a virtual IP on a majority of the voters, if this gateway has the lease.
func (a *archive) storeAtVoters(shard *role) error {
	if !shard.hasLease.Load() {
		return nil
	}
	a.loop.catchUp() // Lead may be in progress, and the decisions are the standby's until it has ended
	ctx, cancel := context.WithTimeout(context.Background(), votersTimeout)
	defer cancel()
	err := shard.election.Store(ctx, shard.bulletin.encoded.Load().all())
	if !shard.hasLease.Load() {
		return nil // after a switchover the successor decides
	}
	return err
}
