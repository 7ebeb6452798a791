package proxy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"sttcp/configs"
	"sttcp/proxy/conn"
	"sttcp/proxy/datapath"
	"sttcp/proxy/servers"
)

// Shard is a configs.Shard with its services. In a cluster, the election says through its methods whether this gateway
// serves it. Only Lead and ApplyDecisions wait for the loop, so nothing delays the election or the renewal of a lease.
type Shard struct {
	c        *Controller
	cfg      *configs.Shard
	siblings *siblings
	services []*service // all of its virtual IP, see carries
	groups   []*group   // only in a first shard: those whose first service belongs to its virtual IP
	election Election   // nil without a cluster
	arrival  arrival

	isStandby atomic.Bool                   // another gateway serves it; written by SetStandby
	hasLease  atomic.Bool                   // set by Lead, cleared by SetLease
	decisions atomic.Pointer[func() []byte] // written by the loop, see Decisions
	blocked   atomic.Pointer[[]legPath]     // written by watchPaths
}

// Election is the part of cluster.Election that a shard uses. The loop never calls these methods, so they may wait
// for a lock that a caller of the Shard holds.
type Election interface {
	// Store stores decisions on a majority of the voters. They take effect only after it has succeeded.
	Store(ctx context.Context, decisions []byte) error
	// IsReachedElsewhere reports whether another gateway reaches a server, as named by Unreached, and can take over.
	IsReachedElsewhere(server string) bool
	// Active returns the name of the active gateway, or "" if none is known.
	Active() string
}

// siblings are the shards of one virtual IP.
type siblings struct {
	all []*Shard // by their numbers
	// passedWithoutRoute is datapath.Counters.Passed as it was when one of them last lacked its route, see mayLackRoute.
	passedWithoutRoute atomic.Pointer[uint64]
}

// addShard adds a shard after those with lower numbers.
func (c *Controller) addShard(cfg *configs.Shard) {
	v := &Shard{c: c, cfg: cfg, siblings: &siblings{}, arrival: arrival{due: make(chan struct{}, 1)}}
	if cfg.Number > 0 {
		v.siblings = c.shards[cfg.Of.Name].siblings
	}
	v.siblings.all = append(v.siblings.all, v)
	c.shards[cfg.Name] = v
}

func (v *Shard) number() uint8 { return uint8(v.cfg.Number) }

// part returns the shard's part of the service with an ID.
func (v *Shard) part(service uint16) conn.Part { return conn.PartIn(service, v.number()) }

func (v *Shard) parts() (all []conn.Part) {
	for _, s := range v.services {
		all = append(all, v.part(s.ID))
	}
	return all
}

// carries reports whether the shard gets connections of one of its services.
func (v *Shard) carries(s *service) bool { return s.Spreads || v == s.vip }

// carried returns the services that it carries.
func (v *Shard) carried() []*service {
	return slices.DeleteFunc(slices.Clone(v.services), func(s *service) bool { return !v.carries(s) })
}

// Shard returns the shard with a name, or nil if it is not configured.
func (c *Controller) Shard(name string) *Shard { return c.shards[name] }

// SetElection connects the shard to a cluster. Call it before Controller.Start and Lead.
func (v *Shard) SetElection(election Election) { v.election = election }

// whereActive tells the operator of a standby which gateway takes the commands about the virtual IP.
func (v *Shard) whereActive() string {
	if active := v.election.Active(); active != "" {
		return fmt.Sprintf("%s is the active gateway of virtual IP %s; run the command there", active, v.cfg.Name)
	}
	return fmt.Sprintf("no gateway is active for virtual IP %s now; see sttcp status", v.cfg.Name)
}

// leads reports whether this gateway has the lease to decide about the group's stateful services.
func (g *group) leads() bool { return g.vip.hasLease.Load() && g.catalog.IsStateful() }

// isPassive reports whether another gateway decides about the group's servers.
func (g *group) isPassive() bool {
	return g.c.cfg.Cluster != nil && g.catalog.IsStateful() && !g.leads()
}

// SetStandby sets whether another gateway is active for the shard. The error joins those of its services.
func (v *Shard) SetStandby(standby bool) (err error) {
	c := v.c
	if v.isStandby.Load() != standby { // first, so that no health check comes from the virtual IP too early
		v.arrival.changeRole(!standby, v.cfg.RouteTimeout)
	}
	wasStandby := v.isStandby.Swap(standby)
	for _, s := range v.services {
		err = errors.Join(err, s.setStandby(v, standby))
		if standby {
			c.checkpoints.StandBy(v.part(s.ID), func() { c.joiner.SetStandby(v.part(s.ID), true) })
		} else {
			c.joiner.SetStandby(v.part(s.ID), false)
		}
	}
	if wasStandby && !standby {
		v.takeOverHealth()
	}
	return err
}

// HandOver pauses the connections until a time, in nanoseconds of CLOCK_BOOTTIME, and yields their exact state and their
// sessions in batches for the successor's TakeOver.
func (v *Shard) HandOver(until uint64, yield func(batch []byte) bool) {
	parts := v.parts()
	v.Pause(until)
	v.c.replication.table.HandOver(parts, until, yield)
	if err := v.c.datapath.FlushEvents(); err != nil { // the sessions need the last taps before the pause
		v.c.log.Warn("busy connections cannot get new legs after the handover", "virtual_ip", v.cfg.Name, "error", err)
	}
	v.c.checkpoints.Export(parts, yield)
}

// TakeOver makes this gateway serve the connections and their sessions. Call it before the address is added to this host.
// handover has the batches of the predecessor's HandOver, or none. The error is that of SetStandby.
//
// The data plane pauses meanwhile, because packets to a shared address arrive already. It would recover their connections as after
// a crash, and the sessions would miss their bytes.
func (v *Shard) TakeOver(handover [][]byte) error {
	v.Pause(datapath.BootTime() + uint64(pauseFor))
	defer v.Pause(0)
	err := v.SetStandby(false)
	if inexact := v.c.replication.applyHandover(handover); inexact != nil {
		v.c.log.Warn("digests begin anew after the handover", "virtual_ip", v.cfg.Name, "error", inexact)
	}
	v.continueSessions()
	return err
}

// NoteOverlap tells the data plane that another gateway has served the connections too, so that their numbers may be out of date.
func (v *Shard) NoteOverlap() { v.c.replication.table.NoteOverlap(v.parts()) }

// continueSessions makes the joiner follow the connections from their checkpoints.
func (v *Shard) continueSessions() {
	for _, s := range v.services {
		if err := v.c.checkpoints.Serve(v.part(s.ID)); err != nil {
			v.c.log.Warn("open connections cannot get new legs", "service", s.Config.Name, "error", err)
		}
	}
}

// Resume makes the data plane continue the connections after a takeover, and begins to ask whether the route has
// followed. Call it when the address has been announced.
func (v *Shard) Resume() {
	v.arrival.startAsking()
	v.recheck()
}

// Decisions returns the newest decisions about the servers, as JSON. Another gateway passes them to
// ApplyDecisions or Lead. The caller must not change them.
func (v *Shard) Decisions() []byte { return (*v.decisions.Load())() }

// ApplyDecisions replaces a standby's decisions about the servers by those of the active gateway. If they
// cannot be decoded, it returns an error and changes nothing.
func (v *Shard) ApplyDecisions(encoded []byte) error {
	memory, err := servers.Decode(encoded)
	if err != nil {
		return err
	}
	return v.c.loop.call(func() error {
		for _, g := range v.groups {
			if v.isStandby.Load() && !g.leads() {
				decisions := g.recall(memory)
				g.continueFrom(decisions, servers.Start{Ballot: decisions.Ballot, Plane: decisions.Plane, Active: decisions.Primary})
			}
		}
		v.c.archive.writeSoon() // this gateway may run without the cluster later
		return nil
	})
}

// Lead makes this gateway decide about the servers of stateful services, under the ballot of its lease.
// encoded contains the decisions of the former gateway. inSync is false if this gateway may not know all connections; then
// only the primary counts as in sync. The data plane answers clients only after SetLease. If the decisions cannot be decoded,
// Lead returns an error and changes nothing.
func (v *Shard) Lead(ballot uint64, encoded []byte, inSync bool) error {
	memory, err := servers.Decode(encoded)
	if err != nil {
		return err
	}
	return v.c.loop.call(func() error {
		v.hasLease.Store(true)
		for _, g := range v.groups {
			if !g.catalog.IsStateful() {
				continue
			}
			memory := memory
			if g.recall(memory).Predate(g.newest) {
				memory = servers.Memory{}
			}
			decisions, start := g.recall(memory), g.start()
			start.Ballot = ballot
			if atVoters := memory.Recall(g.catalog, time.Now()); inSync && atVoters.Plane != "" {
				start.Plane = decisions.Plane
				decisions.Ballot = ballot // the voters that have granted the lease have stored these decisions
			}
			if start.Active == servers.None || v.isStandby.Load() {
				start.Active = decisions.Primary
			}
			g.continueFrom(decisions, start)
		}
		return nil
	})
}

// continueFrom makes the group continue from the decisions of another gateway. It runs in the loop.
func (g *group) continueFrom(decisions servers.Decisions, start servers.Start) {
	var effects []servers.Effect
	g.keepOwnFindings(&start)
	g.machine, effects = servers.New(g.Catalog(), decisions, start, time.Now())
	g.newest = g.machine.Decisions()
	g.counting = nil
	g.noteHealthElsewhere()
	g.vip.publishDecisions()
	if g.isPassive() {
		g.publish()
		return
	}
	g.carryOut(effects)
	g.applyOwnHealth()
}

// SetLease sets the time until which the data plane may answer clients of stateful services, in nanoseconds of
// CLOCK_BOOTTIME. 0 ends the lease, and this gateway stops deciding about their servers.
func (v *Shard) SetLease(until uint64) (err error) {
	if until == 0 {
		v.hasLease.Store(false)
	}
	for _, s := range v.services {
		if s.Config.Stateful && v.carries(s) {
			err = errors.Join(err, v.c.datapath.SetLease(s.ID, until))
		}
	}
	return err
}

// endOutdatedLeases makes the clients of a stateful service wait for a new lease if an edit has removed one of its servers. That server
// misses what they write, and the voters learn this only with the new lease. Call it before setServices.
func (g *group) endOutdatedLeases() (err error) {
	for _, s := range g.services {
		if g.isPassive() && s.Config.Stateful && s.HasLostServer {
			err = errors.Join(err, g.c.datapath.SetLease(s.ID, 0))
		}
	}
	return err
}

// Unreached returns the names of the servers that fail the health checks from this host's own address.
// others is true if at least one server passes these checks, or those that take the legs' path. A missing route counts as a
// further name, so that the gateway hands over.
func (v *Shard) Unreached() (names []string, others bool) {
	for _, s := range v.services {
		for server := range s.Servers {
			isUnreached := s.health.IsUnreached(server)
			if isUnreached {
				names = append(names, s.ClusterName(server))
			}
			others = others || !isUnreached || !s.health.IsDown(server)
		}
	}
	if v.mayLackRoute() {
		names = append(names, "route to the virtual IP")
	}
	return names, others
}
