package controller

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"sttcp/configs"
	"sttcp/proxy/plane/datapath"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/announce"
	"sttcp/takeover/replica"
)

// Shard is the unit that moves between gateways: a virtual IP with its services, or with `spread` one share of them. In a
// cluster, the election calls its methods to make this gateway active or standby. Only Lead and ApplyDecisions wait for the
// loop, so a busy loop delays neither the election nor the renewal of a lease.
type Shard struct {
	c        *Controller
	cfg      *configs.Shard
	siblings *siblings
	services []*service // all of its virtual IP, see carries
	groups   []*group   // only in a first shard: those whose first service belongs to its virtual IP
	election Election   // nil without a cluster
	arrival  arrival
	heard    hearing

	isStandby atomic.Bool                      // another gateway serves it; written by SetStandby
	hasLease  atomic.Bool                      // set by Lead, cleared by SetLease
	decisions atomic.Pointer[encodedDecisions] // written by the loop, see Decisions
	blocked   atomic.Pointer[[]legPath]        // written by watchPaths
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
	// Wake makes the election read AwaitsRoute now, and report it to the other gateways.
	Wake()
}

// siblings are the shards of one virtual IP.
type siblings struct {
	all []*Shard // by their numbers
	// passedWithoutRoute is datapath.Counters.Passed as it was when one of them last lacked its route, see mayLackRoute.
	passedWithoutRoute atomic.Pointer[uint64]
}

// addShard adds a shard after those with lower numbers.
func (c *Controller) addShard(cfg *configs.Shard) {
	shard := &Shard{c: c, cfg: cfg, siblings: &siblings{}, arrival: arrival{due: make(chan struct{}, 1)}}
	if cfg.Number > 0 {
		shard.siblings = c.shards[cfg.Of.Name].siblings
	}
	shard.siblings.all = append(shard.siblings.all, shard)
	c.shards[cfg.Name] = shard
}

func (shard *Shard) number() uint8 { return uint8(shard.cfg.Number) }

// part returns the shard's part of the service with an ID.
func (shard *Shard) part(service uint16) conn.Part { return conn.PartIn(service, shard.number()) }

func (shard *Shard) parts() (all []conn.Part) {
	for _, s := range shard.services {
		all = append(all, shard.part(s.ID))
	}
	return all
}

// carries reports whether the shard gets connections of one of its services.
func (shard *Shard) carries(s *service) bool { return s.Spreads || shard == s.firstShard }

// carried returns the services whose connections can be in this shard.
func (shard *Shard) carried() []*service {
	return slices.DeleteFunc(slices.Clone(shard.services), func(s *service) bool { return !shard.carries(s) })
}

// Shard returns the shard with a name, or nil if it is not configured.
func (c *Controller) Shard(name string) *Shard { return c.shards[name] }

// SetElection connects the shard to a cluster. Call it before Controller.Start and Lead.
func (shard *Shard) SetElection(election Election) { shard.election = election }

// whereActive tells the operator of a standby which gateway takes the commands about the virtual IP.
func (shard *Shard) whereActive() string {
	if active := shard.election.Active(); active != "" {
		return fmt.Sprintf("%s is the active gateway of virtual IP %s; run the command there", active, shard.cfg.Name)
	}
	return fmt.Sprintf("no gateway is active for virtual IP %s now; see sttcp status", shard.cfg.Name)
}

// leads reports whether this gateway has the lease to decide about the group's stateful services.
func (g *group) leads() bool { return g.firstShard.hasLease.Load() && g.catalog.IsStateful() }

// isPassive reports whether another gateway decides about the group's servers.
func (g *group) isPassive() bool {
	return g.c.cfg.Cluster != nil && g.catalog.IsStateful() && !g.leads()
}

// SetStandby sets whether another gateway is active for the shard. The error joins those of its services.
func (shard *Shard) SetStandby(standby bool) (err error) {
	c := shard.c
	if shard.isStandby.Load() != standby { // first, so that no health check comes from the virtual IP too early
		shard.arrival.changeRole(!standby, shard.cfg.RouteTimeout)
	}
	if shard.isStandby.Load() && !standby { // before a heartbeat can end the intent of a write that standing by has aborted
		shard.endFormerWrites()
	}
	wasStandby := shard.isStandby.Swap(standby)
	for _, s := range shard.services {
		err = errors.Join(err, s.setStandby(shard, standby))
		if standby {
			c.checkpoints.StandBy(shard.part(s.ID), func() { c.joiner.SetStandby(shard.part(s.ID), true) })
		} else {
			c.joiner.SetStandby(shard.part(s.ID), false)
		}
	}
	if wasStandby && !standby {
		shard.takeOverHealth()
	}
	return err
}

// HandOver pauses the connections until a time, in nanoseconds of CLOCK_BOOTTIME, and yields their exact state and their
// sessions in batches for the successor's TakeOver.
func (shard *Shard) HandOver(until uint64, yield func(batch []byte) bool) {
	parts := shard.parts()
	shard.Pause(until)
	shard.c.replication.table.HandOver(parts, until, yield)
	if err := shard.c.datapath.FlushEvents(); err != nil { // the sessions need the last taps before the pause
		shard.c.log.Warn("busy connections cannot get new legs after the handover", "virtual_ip", shard.cfg.Name, "error", err)
	}
	shard.c.checkpoints.Export(parts, yield)
}

// TakeOver makes this gateway serve the shard's connections and their sessions. Call it before the address is added to this
// host. handover contains the batches from the predecessor's HandOver, if there was one. outage is how long clients may have
// been without a gateway. trust says how far the replicated records are complete. The error is that of SetStandby.
//
// The data plane is paused during the call, because packets to a shared address are already arriving. Without the pause, it
// would recover their connections as after a crash, and the sessions would miss those bytes.
func (shard *Shard) TakeOver(handover [][]byte, outage time.Duration, trust replica.Trust) error {
	shard.c.replication.table.Distrust(shard.parts(), trust)
	shard.c.datapath.NoteOutage(outage)
	shard.Pause(datapath.BootTime() + uint64(pauseFor))
	defer shard.Pause(0)
	err := shard.SetStandby(false)
	if inexact := shard.c.replication.applyHandover(handover); inexact != nil {
		shard.c.log.Warn("digests begin anew after the handover", "virtual_ip", shard.cfg.Name, "error", inexact)
	}
	shard.continueSessions()
	return err
}

// NoteOverlap tells the data plane that another gateway has served the connections too, so that their numbers may be out of date.
func (shard *Shard) NoteOverlap() { shard.c.replication.table.NoteOverlap(shard.parts()) }

// continueSessions makes the joiner follow the connections from their checkpoints.
func (shard *Shard) continueSessions() {
	for _, s := range shard.services {
		if err := shard.c.checkpoints.Serve(shard.part(s.ID)); err != nil {
			shard.c.log.Warn("open connections cannot get new legs", "service", s.Config.Name, "error", err)
		}
	}
}

// Resume restarts the connections after a takeover, and begins to probe whether the route has moved to this gateway. Call it
// once the address has been announced.
func (shard *Shard) Resume() {
	shard.arrival.startAsking()
	shard.recheck()
}

// TakePeers returns whom to notify of a takeover. peers has the addresses of the servers, followed by those of known clients.
// lost has the connections that died with the previous gateway's worker; each is returned and logged only once.
func (shard *Shard) TakePeers() (peers []netip.Addr, lost []announce.Connection) {
	table := shard.c.replication.table
	for _, s := range shard.services {
		for _, server := range s.Latest().Servers {
			peers = append(peers, server.Address)
		}
		callers := table.TakeCallers(shard.part(s.ID))
		go shard.c.ends.AddLost(s.Latest(), callers) // a slow log must not delay the takeover
		for _, caller := range callers {
			if !s.Config.AcceptsProxy() { // otherwise the caller is connected to a balancer in front
				client, service := caller.AddrPorts()
				lost = append(lost, announce.Connection{Client: client, Service: service})
			}
		}
	}
	for _, each := range lost {
		peers = append(peers, each.Client.Addr())
	}
	return append(peers, table.SomeClients(shard.parts())...), lost
}

// Decisions returns the newest decisions about the servers, as JSON. Another gateway passes them to
// ApplyDecisions or Lead. The caller must not change them.
func (shard *Shard) Decisions() []byte { return shard.decisions.Load().all() }

// ApplyDecisions replaces a standby's decisions about the servers by those of the active gateway, but keeps its stale marks. If
// they cannot be decoded, it returns an error and changes nothing.
func (shard *Shard) ApplyDecisions(encoded []byte) error {
	memory, err := servers.Decode(encoded)
	if err != nil {
		return err
	}
	return shard.c.loop.call(func() error {
		for _, g := range shard.groups {
			if shard.isStandby.Load() && !g.leads() {
				decisions := g.recall(memory)
				g.continueFrom(decisions, servers.Start{Ballot: decisions.Ballot, Plane: decisions.Plane, Active: decisions.Primary})
				g.dropSettledBreaks()
				g.seenAt = time.Time{}
			}
		}
		shard.c.archive.writeSoon() // this gateway may run without the cluster later
		return nil
	})
}

// Lead makes this gateway decide about the servers of stateful services, under the ballot of its lease.
// encoded contains the decisions of the former gateway. inSync is false if this gateway may not know all connections; then
// only the primary counts as in sync. The data plane answers clients only after SetLease. If the decisions cannot be decoded,
// Lead returns an error and changes nothing.
func (shard *Shard) Lead(ballot uint64, encoded []byte, inSync bool) error {
	memory, err := servers.Decode(encoded)
	if err != nil {
		return err
	}
	return shard.c.loop.call(func() error {
		shard.hasLease.Store(true)
		for _, g := range shard.groups {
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
			if start.Active == servers.None || shard.isStandby.Load() {
				start.Active = decisions.Primary
			}
			g.continueFrom(decisions, start)
			g.applyOwnWatch()
			for _, s := range g.services {
				s.reportWrites()
			}
			g.seenAt = time.Time{}
		}
		return nil
	})
}

// continueFrom makes the group continue from the decisions of another gateway. It runs in the loop.
func (g *group) continueFrom(decisions servers.Decisions, start servers.Start) {
	g.keepOwnFindings(&start)
	decisions.Unite(newestOf([]*group{g}).Marks(), time.Now())
	effects := g.newMachine(decisions, start)
	g.noteHealthElsewhere()
	g.firstShard.publishDecisions()
	if g.isPassive() {
		g.publish()
		g.shareMarks()
		return
	}
	g.carryOut(effects)
	g.applyOwnHealth()
	g.logStates()
}

// SetLease sets the time until which the data plane may answer clients of stateful services, in nanoseconds of
// CLOCK_BOOTTIME. 0 ends the lease, and this gateway stops deciding about their servers.
func (shard *Shard) SetLease(until uint64) (err error) {
	if until == 0 {
		shard.hasLease.Store(false)
	}
	for _, s := range shard.services {
		if s.Config.Stateful && shard.carries(s) {
			err = errors.Join(err, shard.c.datapath.SetLease(s.ID, until))
		}
	}
	return err
}

// endOutdatedLeases ends the lease of each stateful service from which a reload has removed a server, so that clients wait
// for a new lease. The removed server misses all further writes, and the voters learn that only with the new lease. Call it
// before setServices.
func (g *group) endOutdatedLeases() (err error) {
	for _, s := range g.services {
		if g.isPassive() && s.Config.Stateful && s.HasLostServer {
			err = errors.Join(err, g.c.datapath.SetLease(s.ID, 0))
		}
	}
	return err
}

// Unreached returns the names of the servers that fail the health checks from this host's own address. A missing route to the
// virtual IP is listed like an unreachable server, so that the gateway hands over. others is true if at least one server
// passes its checks, from either the host's address or the legs' source address.
func (shard *Shard) Unreached() (names []string, others bool) {
	for _, s := range shard.services {
		for server := range s.Servers {
			isUnreached := s.health.IsUnreached(server)
			if isUnreached {
				names = append(names, s.ClusterName(server))
			}
			others = others || !isUnreached || !s.health.IsDown(server)
		}
	}
	if shard.mayLackRoute() {
		names = append(names, "route to the virtual IP")
	}
	return names, others
}
