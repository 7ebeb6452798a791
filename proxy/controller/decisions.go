package controller

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"sttcp/configs"
	"sttcp/proxy/servers"
	"sttcp/takeover/store"
)

const (
	votersTimeout = 3 * time.Second // for storing decisions at the voters: enough for two slow writes, and short enough for a stop
	writeRetry    = time.Second     // time after which a failed write is repeated
)

// newestOf returns the newest decisions of some groups. It runs in the loop.
func newestOf(groups []*group) (m servers.Memory) {
	for _, g := range groups {
		m.Groups = append(m.Groups, g.newest)
	}
	return m
}

// recall extracts the group's decisions from m, which may come from another gateway. That gateway's configuration may lack a
// service or a server, so this gateway's own decisions fill the gaps.
func (g *group) recall(m servers.Memory) servers.Decisions {
	own := servers.Memory{Former: []servers.Decisions{g.newest}}
	return m.With(own).With(g.c.archive.inherited).Recall(g.Catalog(), time.Now())
}

// publishDecisions makes the newest decisions available through Decisions. It runs in the loop, which must stay fast, so they
// are encoded lazily by the first reader.
func (shard *Shard) publishDecisions() {
	newest := newestOf(shard.groups)
	all := sync.OnceValue(func() []byte {
		encoded, err := newest.Encode()
		if err != nil {
			shard.c.log.Error("cannot encode the decisions about servers for other gateways", "error", err)
		}
		return encoded
	})
	shard.decisions.Store(&encodedDecisions{all: all, marks: sync.OnceValue(func() []byte { return newest.Marks().Encode() })})
}

// encodedDecisions returns a version of the decisions for other gateways: all of them, or only the stale marks.
type encodedDecisions struct{ all, marks func() []byte }

// Stored returns the decisions that the former daemon has stored, in the form of Shard.Decisions, or nil. Call it
// before Start.
func (c *Controller) Stored() []byte { return c.archive.store.Content() }

// archive keeps the decisions about all servers on disk, and in a cluster at a majority of the voters.
type archive struct {
	c       *Controller
	store   *store.Store
	unsaved chan struct{} // signals run that there are decisions to write

	// These do not change after read.
	inherited servers.Memory // all that the former daemon knew
	outside   servers.Memory // the part that the configuration lacks
}

// decisionsSize is the smallest size of a slot in their file, in bytes. See reserve.
const decisionsSize = 1 << 20

// openArchive opens the file of the decisions.
func openArchive(c *Controller) (*archive, error) {
	file, err := store.OpenSized(decisionsPath(c.cfg.Node), decisionsSize)
	if err != nil {
		return nil, withRemedy(err)
	}
	if err := file.Sync(); err != nil { // a decision takes effect only when it is on disk
		return nil, errors.Join(err, file.Close())
	}
	return &archive{c: c, store: file, unsaved: make(chan struct{}, 1)}, nil
}

func decisionsPath(node configs.Node) string { return filepath.Join(node.StateDir, "servers") }

const unreadableRemedy = "check which servers have the same data, and remove the file; all servers will count as in sync"

// withRemedy adds the remedy to an error of the decisions' store, if the file is damaged.
func withRemedy(err error) error {
	if errors.Is(err, store.ErrDamaged) {
		return fmt.Errorf("%w: %s", err, unreadableRemedy)
	}
	return err
}

func decodeDecisions(node configs.Node, content []byte) (servers.Memory, error) {
	m, err := servers.Decode(content)
	if err == nil && hasOtherFormat(content) {
		err = errors.New("the decisions have an unknown format")
	}
	if err != nil {
		return m, fmt.Errorf("read %s: %w: %s", decisionsPath(node), err, unreadableRemedy)
	}
	return m, nil
}

// hasOtherFormat reports whether stored JSON lacks the key that servers.Memory always has. Decode skips unknown keys, so such a
// file would read as if no server were stale.
func hasOtherFormat(content []byte) bool {
	var keys map[string]json.RawMessage
	return json.Unmarshal(content, &keys) == nil && keys["groups"] == nil
}

// read returns what the former daemon has stored.
func (a *archive) read() (servers.Memory, error) {
	m, err := decodeDecisions(a.c.cfg.Node, a.store.Content())
	if err != nil {
		return m, err
	}
	a.inherited = m
	a.outside = m.Outside(a.c.catalog())
	return m, nil
}

// reserve preallocates the file for the largest possible decisions, so that a full disk cannot delay a failover.
func (a *archive) reserve() error {
	var largest servers.Memory
	for _, g := range a.c.groups {
		d := servers.Largest(g.catalog, a.c.voters())
		d.BeforeEdit = g.newest.BeforeEdit
		largest.Groups = append(largest.Groups, d)
	}
	encoded, err := largest.With(a.outside).Encode()
	if err != nil {
		return err
	}
	return a.store.Reserve(len(encoded))
}

// writeSoon makes run write the newest decisions.
func (a *archive) writeSoon() {
	select {
	case a.unsaved <- struct{}{}:
	default:
	}
}

// run writes the decisions whenever they have changed, until ctx ends.
func (a *archive) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-a.unsaved:
		}
		if err := a.write(); err != nil {
			a.c.log.Error("decisions about servers cannot be written to disk; changes of stateful services' servers wait", "error", err)
			time.AfterFunc(writeRetry, a.writeSoon)
		}
	}
}

// writeLast writes the decisions that run has left unwritten when it ended, if there are any. For preferred, see write.
func (a *archive) writeLast(preferred ...servers.Decisions) {
	a.c.loop.catchUp()
	select {
	case <-a.unsaved:
		if err := a.write(preferred...); err != nil {
			a.c.log.Error("the next daemon may not know the last decisions about servers", "error", err)
		}
	default:
	}
}

// write writes the newest decisions to disk, and in a cluster to a majority of the voters. Then the groups carry out the
// decisions that were waiting to become durable. preferred is stored too; the next daemon chooses it over other stored
// decisions that match equally well.
func (a *archive) write(preferred ...servers.Decisions) error {
	var newest servers.Memory
	versions := make([]version, len(a.c.groups))
	err := a.c.loop.call(func() error {
		for i, g := range a.c.groups {
			versions[i] = version{g.machine, g.newest.Number}
		}
		newest = newestOf(a.c.groups)
		return nil
	})
	if err != nil {
		return err
	}
	newest.Groups = slices.Concat(preferred, newest.Groups)
	encoded, err := newest.With(a.outside).Encode()
	if err != nil {
		return err
	}
	if err := a.store.Write(encoded); err != nil {
		return err
	}
	noteStored := func(isStored func(*group) bool) {
		for i, g := range a.c.groups {
			if isStored(g) {
				a.c.loop.post(func() { g.noteStored(versions[i]) })
			}
		}
	}
	noteStored(func(g *group) bool { return !g.catalog.IsStateful() }) // these groups do not wait for the voters
	results := make(chan error)
	for _, shard := range a.c.shards {
		go func() { // a late lease must not delay the other leases
			err := shard.storeAtVoters()
			if err == nil {
				noteStored(func(g *group) bool { return g.firstShard == shard && g.catalog.IsStateful() })
			}
			results <- err
		}()
	}
	for range a.c.shards {
		err = errors.Join(err, <-results)
	}
	return err
}

// storeAtVoters stores the decisions of the virtual IP on a majority of the voters, if this gateway has the lease.
func (shard *Shard) storeAtVoters() error {
	if !shard.hasLease.Load() {
		return nil
	}
	shard.c.loop.catchUp() // Lead may be in progress, and the decisions are the standby's until it has ended
	ctx, cancel := context.WithTimeout(context.Background(), votersTimeout)
	defer cancel()
	err := shard.election.Store(ctx, shard.Decisions())
	if !shard.hasLease.Load() {
		return nil // after a switchover the successor decides
	}
	return err
}
