package proxy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"sttcp/proxy/servers"
	"sttcp/takeover/store"
)

const (
	votersTimeout = time.Second // for storing decisions on a majority of the voters
	writeRetry    = time.Second // time after which a failed write is repeated
)

// saved is the form in which a group's decisions are stored, and sent to other nodes.
type saved struct {
	Services  []string            `json:"services"`
	Names     map[string][]string `json:"names"` // each service's names for the servers; Decisions has those of the first service
	Decisions json.RawMessage     `json:"decisions"`
}

// encodeDecisions encodes the groups' newest decisions for decodeDecisions. It runs in the loop.
func encodeDecisions(groups []*group) ([]byte, error) {
	var all []saved
	for _, g := range groups {
		encoded, err := g.newest.Encode()
		if err != nil {
			return nil, err
		}
		one := saved{Decisions: encoded, Names: map[string][]string{}}
		for _, s := range g.services {
			one.Services = append(one.Services, s.Name)
			one.Names[s.Name] = s.ServerNames()
		}
		all = append(all, one)
	}
	return json.Marshal(all)
}

// decodeDecisions returns the decisions of all groups by the names of their services. Each service gets them with its
// own names for the servers, because it may be in another group now. Empty input contains no decisions.
func decodeDecisions(encoded []byte) (map[string]servers.Decisions, error) {
	out := map[string]servers.Decisions{}
	if len(encoded) == 0 {
		return out, nil
	}
	var all []saved
	if err := json.Unmarshal(encoded, &all); err != nil {
		return nil, fmt.Errorf("read decisions about servers: %w", err)
	}
	for _, one := range all {
		decisions, err := servers.Decode(one.Decisions)
		if err != nil {
			return nil, fmt.Errorf("read decisions about servers: services %v: %w", one.Services, err)
		}
		for _, name := range one.Services {
			out[name] = decisions.Rename(one.Names[one.Services[0]], one.Names[name])
		}
	}
	return out, nil
}

// formerDecisions returns the stored decisions of one of the group's services. It prefers a stateful service, because
// those of a stateless one may not list the stale servers.
func (g *group) formerDecisions(byService map[string]servers.Decisions) (former servers.Decisions) {
	for _, s := range g.services {
		decisions, ok := byService[s.Name]
		if !ok {
			continue
		}
		decisions = decisions.Rename(s.ServerNames(), g.services[0].ServerNames())
		if s.Config.Stateful {
			return decisions
		}
		if former.Servers == nil {
			former = decisions
		}
	}
	return former
}

// publishDecisions encodes the newest decisions for Decisions. It runs in the loop.
func (v *VirtualIP) publishDecisions() {
	encoded, err := encodeDecisions(v.groups)
	if err != nil {
		v.c.log.Error("cannot encode the decisions about servers for other gateways", "error", err)
	}
	v.decisions.Store(&encoded)
}

// Stored returns the decisions that the former daemon has stored, in the form of VirtualIP.Decisions, or nil. Call it
// before Start.
func (c *Controller) Stored() []byte { return c.archive.store.Content() }

// archive keeps the decisions about all servers on disk, and in a cluster at a majority of the voters.
type archive struct {
	c       *Controller
	store   *store.Store
	unsaved chan struct{} // signals run that there are decisions to write
}

// openArchive opens the file of the decisions.
func openArchive(c *Controller) (*archive, error) {
	file, err := store.Open(filepath.Join(c.cfg.Node.StateDir, "servers"))
	if errors.Is(err, store.ErrDamaged) {
		return nil, fmt.Errorf("%w: check which servers have the same data, and remove the file; all servers will count as in sync", err)
	}
	if err != nil {
		return nil, err
	}
	return &archive{c: c, store: file, unsaved: make(chan struct{}, 1)}, nil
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

// writeLast writes the decisions that run has left unwritten when it ended, if there are any.
func (a *archive) writeLast() error {
	a.c.loop.catchUp()
	select {
	case <-a.unsaved:
		return a.write()
	default:
		return nil
	}
}

// write writes the newest decisions to disk, and in a cluster to a majority of the voters. Then the groups
// continue with the decisions that had to wait for this.
func (a *archive) write() error {
	var encoded []byte
	states, numbers := make([]*servers.Group, len(a.c.groups)), make([]uint64, len(a.c.groups))
	err := a.c.loop.call(func() (err error) {
		for i, g := range a.c.groups {
			states[i] = g.machine
			numbers[i] = g.newest.Number
		}
		encoded, err = encodeDecisions(a.c.groups)
		return err
	})
	if err != nil {
		return err
	}
	if err := a.store.Write(encoded); err != nil {
		return err
	}
	var errs []error
	for i, g := range a.c.groups {
		if err := g.storeAtVoters(); err != nil {
			errs = append(errs, err)
			continue
		}
		g.postResult(states[i], servers.Stored{Number: numbers[i]})
	}
	return errors.Join(errs...)
}

// storeAtVoters stores the decisions of the group's virtual IP on a majority of the voters, if this gateway has the lease.
func (g *group) storeAtVoters() error {
	if !g.leads() {
		return nil
	}
	g.c.loop.catchUp() // Lead may be in progress, and the decisions are the standby's until it has ended
	ctx, cancel := context.WithTimeout(context.Background(), votersTimeout)
	defer cancel()
	err := g.vip.election.Store(ctx, g.vip.Decisions())
	if !g.leads() {
		return nil // after a switchover the successor decides
	}
	return err
}
