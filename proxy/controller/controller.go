// Package controller is the control plane of a gateway.
//
// The data plane in the kernel (proxy/plane/datapath) forwards packets by itself. The Controller decides which servers it uses. If
// the daemon crashes or reloads, the data plane keeps forwarding, and the next daemon takes over the open connections.
//
// A single goroutine, called the loop, makes all decisions about servers (loop.go, group.go). The subpackages send it events,
// and read the state that it publishes. No subpackage imports this package.
package controller

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"sttcp/configs"
	"sttcp/proxy/controller/observe"
	"sttcp/proxy/front/control"
	"sttcp/proxy/front/supervisor"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/plane/datapath"
	"sttcp/proxy/plane/datapath/netdev"
	"sttcp/proxy/plane/intercept"
	"sttcp/proxy/plane/route"
	"sttcp/proxy/plane/trace"
	"sttcp/proxy/servers"
	"sttcp/proxy/servers/health"
	"sttcp/proxy/streams/checkpoint"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/support/logsum"
	"sttcp/proxy/support/origin"
	"sttcp/proxy/support/requestlog"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// Controller controls a gateway's data plane. Its methods may be called concurrently, except for those that start and stop it:
// Intercept, Start, Detach or Stop, and Close, which one goroutine calls in this order.
type Controller struct {
	// These fields do not change after New.
	cfg         *configs.Config
	log         *slog.Logger
	datapath    kernel
	interceptor *intercept.Interceptor
	observer    *observe.Observer
	workers     *workers
	joiner      *join.Joiner
	joinPorts   health.PortChecks // for the joiner
	requests    *requestlog.Log   // nil without log.requests
	sums        *logsum.Log       // for what happens to many connections at once
	budget      *join.Budget      // for the joiner and the checkpoints
	checkpoints *checkpoint.Keeper
	replication *Replication
	archive     *archive
	numbering   *catalog.Numbering
	primaries   *primaryLog
	ends        *status.EndLog
	drops       *status.Drops
	shortages   *origin.Shortages
	overflows   *status.Overflows
	waits       status.Waits
	services    []*service // in the order of the configuration
	groups      []*group
	shards      map[string]*Shard // by name
	loop        *loop             // it runs from New to Close
	parts       *tasks            // health checks, the observer and periodic work; they run from Start to Detach or Stop

	resolved      atomic.Pointer[configs.Config] // cfg with the addresses that its host names have now
	routes        atomic.Pointer[route.Table]    // written by PrepareHost and SetAddresses
	readingRoutes sync.Mutex                     // held by both
	hasStarted    atomic.Bool                    // Start has started the health checks
	isStopping    bool                           // Stop has begun, so new connections are refused; owned by the loop
	ending        ending                         // owned by the goroutine that starts and stops the Controller
	hasSessions   bool                           // Start has taken over the sessions of the former daemon; owned by the same goroutine
}

// ending is the way in which a Controller has ended.
type ending uint8

const (
	notEnded ending = iota
	detached        // Detach has left the connections to the next daemon
	stopped         // Stop has ended all connections
)

// kernel is the part of datapath.Datapath that this package uses.
type kernel interface {
	Attach(interfaces []int) (missing []string, err error)
	DisableOffloads() []netdev.Offload
	SetRoutes(map[netip.Prefix]datapath.Route) error
	Steer(listeners, workerListeners []int) error
	SetServices([]datapath.Service) error
	SetServer(id uint16, s conn.ServerState) error
	ServerState(id uint16) conn.ServerState
	Doubt(servers ...uint16)
	Serves(service uint16) bool
	SetActive(service, server uint16) error
	Active(service uint16) uint16
	SetFrozen(service uint16, on bool) (wasOn bool)
	Settle(service uint16)
	IsSettled(service uint16) bool
	Table() string
	Tickets() (*os.File, error)
	Loads() (*os.File, error)
	Legs(server uint16) int
	Missed(server uint16) (missed, settling int)
	ClearMissed(server uint16)
	LimitOptions(service uint16, most conn.TCPOptions)
	SetGate(service uint16, open bool) (wasOpen bool)
	Heartbeat(isolated bool) error
	LastHeartbeat() time.Time
	Connections(yield func(conn.Conn) bool) error
	ServicesInUse() map[uint16]bool
	Conflicts() map[uint16]int
	Census(yield func(c conn.Conn, n int))
	Recheck(service uint16) error
	ResetFrom(source netip.Addr) (int, error)
	Maintain(ctx context.Context, sessions datapath.Sessions, report func(error))
	observe.Kernel
	join.Plane
	checkpoint.Table
	Stash(batches [][]byte) error
	Unstash(apply func(batch []byte) error) error
	ShardOf(conn.ID) uint8
	SetStandby(part conn.Part, standby bool) error
	NoteOutage(time.Duration)
	SetLease(service uint16, until uint64) error
	Pause(part conn.Part, until uint64)
	DeferClients(part conn.Part, until uint64)
	IsPaused(part conn.Part) bool
	Asleep() <-chan struct{}
	FlushEvents() error
	Replication() *datapath.Replication
	Counters() (datapath.Counters, error)
	ResetTraffic(service uint16) error
	Close() error
	Remove() error
}

// New loads the data plane, and takes over the state of a previous daemon. The data plane keeps that daemon's services until
// Intercept is called. `ended` is the logger for closed connections, and requests may be nil. The caller must call Close.
func New(cfg *configs.Config, log, ended *slog.Logger, requests *requestlog.Log) (*Controller, error) {
	setup, err := supervisor.NewSetup(cfg)
	if err != nil {
		return nil, err
	}
	c := newController(cfg, setup, log, ended)
	c.requests = requests
	routes, err := route.Read(cfg, c.routes.Load()) // PrepareHost looks for missing routes again
	if err != nil {
		return nil, err
	}
	c.routes.Store(routes)
	c.archive, err = openArchive(c)
	if err != nil {
		return nil, err
	}
	plane, err := c.openPlane()
	if err != nil {
		return nil, errors.Join(err, c.archive.store.Close())
	}
	if err = c.restore(componentsOf(plane)); err == nil {
		c.interceptor, err = intercept.Open(keeperPath(c.cfg.Node), plane.Network.AdmissionFilter())
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *Controller) openPlane() (plane *datapath.Datapath, err error) {
	config := datapath.Config{Dir: c.cfg.Node.BPFDir, Connections: c.cfg.TableSize(), NeedsNoStore: !c.cfg.ComparesInKernel()}
	config.Shortages = c.shortages
	config.TracesAll = os.Getenv(trace.AllVariable) == "1"
	if cluster := c.cfg.Cluster; cluster != nil {
		config.Replicates = true
		if config.KeySeed, err = keySeed(cluster); err != nil {
			return nil, err
		}
	}
	if plane, err = datapath.Open(config); err == nil && plane.Slots() > config.Connections {
		c.log.Warn("the connection table keeps its memory, because open connections may be in the slots beyond node.max_connections",
			"slots", plane.Slots(), "max_connections", config.Connections, "remedy", "reload again when they have ended")
	}
	return plane, err
}

// newController returns a Controller with what follows from the configuration alone.
func newController(cfg *configs.Config, setup control.Setup, log, ended *slog.Logger) *Controller {
	c := &Controller{
		cfg: cfg, log: log, sums: logsum.New(log), ends: status.NewEndLog(cfg.Log.Connections, ended), shards: map[string]*Shard{},
		loop: newLoop(), parts: newTasks(), budget: &join.Budget{Limit: cfg.Node.SessionMemory}, shortages: origin.NewShortages(log),
	}
	c.ends.Shortages = c.shortages
	c.resolved.Store(cfg)
	c.routes.Store(&route.Table{})
	c.primaries = &primaryLog{loop: c.loop, log: log}
	for _, shard := range cfg.Shards() {
		c.addShard(shard)
	}
	all, groups := catalog.New(cfg)
	c.services = make([]*service, len(all))
	for _, members := range groups {
		g := &group{c: c, catalog: members, firstShard: c.shards[members[0].VIP.Name]}
		c.groups = append(c.groups, g)
		g.firstShard.groups = append(g.firstShard.groups, g)
		for _, member := range members {
			s := newService(member, g)
			g.services = append(g.services, s)
			for _, shard := range s.shards {
				shard.services = append(shard.services, s)
			}
			c.services[slices.Index(all, member)] = s
		}
	}
	c.workers = newWorkers(c, setup)
	return c
}

// restore continues with the IDs of services and servers, and with the decisions about servers, that the
// former daemon has stored. Then it starts the loop.
func (c *Controller) restore(k kernel) error {
	c.datapath = k
	numbering, err := catalog.Number(c.catalog(), k, numbersPath(c.cfg.Node), c.log)
	if err != nil {
		return err
	}
	c.numbering = numbering
	for _, s := range c.services {
		if err := s.resetIfNew(); err != nil {
			return err
		}
		s.followFormer()
	}
	c.workers.setKeys()
	former, err := c.archive.read()
	if err != nil {
		return err
	}
	counters, err := k.Counters()
	if err != nil {
		return err
	}
	counters.Dropped[status.Translations.Counter] = intercept.CountTranslated()
	c.drops = status.NewDrops(c.log, counters.Dropped, status.Refusals, status.Translations,
		status.TakenPort, status.FullServers, status.FullService, status.FullClient, status.FullQueue, status.QueueTimeout)
	c.overflows = status.NewOverflows(c.shortages, counters)
	var observed []*observe.Service
	for _, s := range c.services {
		observed = append(observed, &observe.Service{
			Service: s.Service, Health: s.health, Report: s.group.report, State: s.published.Load,
			AfterStandbys: func(id conn.ID, command conn.Command) { c.replication.gates.add(id, command) },
		})
	}
	c.joiner = c.newJoiner()
	c.checkpoints = checkpoint.NewKeeper(c.joiner, k, c.budget)
	c.replication = &Replication{kernel: k, table: k.Replication(), checkpoints: c.checkpoints, log: c.log, confirmations: newConfirmations(), gates: newWaitingGates()}
	c.observer = observe.New(k, observed, c.joiner, c.ends, c.sums, c.log)
	c.observer.Shortages = c.shortages
	for _, g := range c.groups {
		g.seenAt = cmp.Or(k.LastHeartbeat(), time.Unix(0, 0))
		start := g.start()
		start.Health = g.addedServers()
		g.firstEffects = g.newMachine(g.recall(former), start)
		g.noteMarks()
		g.passOnHealth()
		for _, s := range g.services { // the joiner and the workers get the state later, after the data plane
			s.published.Store(s.current())
			s.inheritLogged()
		}
	}
	for _, shard := range c.shards {
		shard.publishDecisions()
	}
	if err := c.archive.reserve(); err != nil {
		c.log.Warn("decisions about servers may not fit into their file", "error", err, "remedy", "free some space in node.state_dir")
	}
	c.loop.start(c.loop.run)
	return nil
}

// Intercept makes the data plane forward the services' connections.
func (c *Controller) Intercept() error {
	if err := c.loop.call(c.configurePlane); err != nil {
		return err
	}
	if err := c.datapath.Steer(c.interceptor.Listeners(), c.interceptor.WorkerListeners()); err != nil {
		return err
	}
	if err := c.interceptor.SetServices(c.catalog()); err != nil {
		c.log.Warn("TPROXY is not available; sk_lookup intercepts new connections", "error", err)
	}
	_, err := c.PrepareHost()
	return err
}

// configurePlane gives the data plane the services and the first states of their servers. It runs in the loop.
func (c *Controller) configurePlane() error {
	c.archive.writeSoon() // from now on, a server that this configuration lacks misses writes, even if the start fails
	var err error
	for _, g := range c.groups {
		err = errors.Join(err, g.excludeAdded(), g.endOutdatedLeases())
	}
	err = errors.Join(err, c.setServices())
	for _, s := range c.services {
		c.datapath.SetSettling(s.ID, false) // a former daemon may have ended within an operation
		if c.cfg.Cluster == nil {           // or it was a standby of a cluster
			err = errors.Join(err, s.setStandby(s.firstShard, false))
		}
	}
	for _, g := range c.groups {
		g.doubtStateful()
		if g.isPassive() {
			g.publish()
		} else {
			g.carryOut(g.firstEffects)
			g.logStates()
		}
		g.firstEffects = nil
		g.updateSurroundings()
	}
	return err
}

// Start starts the health checks, the observer of the data plane's events, and the periodic work.
func (c *Controller) Start() error {
	if err := c.datapath.Heartbeat(false); err != nil {
		return err
	}
	if err := c.interceptor.StartKeeper(); err != nil {
		c.log.Warn("clients that connect while this daemon is away will have to wait", "error", err)
	}
	if err := c.workers.start(); err != nil {
		return err
	}
	for _, shard := range c.shards {
		shard.inheritRouteWait()
		c.parts.start(shard.followRoute)
		c.parts.start(shard.watchPaths)
	}
	for _, s := range c.services {
		c.parts.start(s.health.Run)
	}
	c.hasStarted.Store(true)
	c.restoreSessions()
	c.parts.start(c.observer.Run)
	c.parts.start(func(ctx context.Context) {
		c.replication.confirmChanges(ctx, func() { c.workers.postToFTP((*service).publish) })
	})
	c.parts.start(c.replication.confirmGates)
	c.parts.start(c.runJoiner)
	c.parts.start(c.dropSecondLegs)
	c.parts.start(c.endStranded)
	c.parts.start(c.archive.run)
	c.parts.start(c.sendHeartbeats)
	c.parts.start(c.inspectHost)
	c.parts.start(func(ctx context.Context) {
		report := func(err error) { c.log.Error("failed to maintain the connection table", "error", err) }
		c.datapath.Maintain(ctx, c.joiner, report)
	})
	return nil
}

// Detach stops the work that Start has begun, but leaves the connections open in the data plane for the next daemon. It
// returns the number of these connections.
func (c *Controller) Detach() (left int) {
	c.workers.Detach()
	c.parts.end()
	c.ending = detached
	var unaffected []servers.Decisions
	if !c.hasStarted.Load() { // the former configuration returns
		unaffected = c.archive.inherited.GroupsWithoutData()
	}
	c.archive.writeLast(unaffected...)
	return c.countConnections()
}

// Stop refuses new connections, closes idle HTTP connections, and waits until the others have ended or ctx ends. Then it resets the
// remaining connections and returns their number.
func (c *Controller) Stop(ctx context.Context) (cut int) {
	c.joiner.CloseIdle()
	err := c.loop.call(func() error {
		c.isStopping = true
		return c.setServices()
	})
	if err = errors.Join(err, c.interceptor.Withdraw()); err != nil {
		c.log.Error("new connections are still accepted during the drain", "error", err)
	}
	c.workers.Drain(ctx)
	haveEnded := func() bool { return !c.hasUnfinished() }
	_ = wait.Poll(ctx, func() bool { return haveEnded() && !c.workers.hasUnsentData() }) // connections that remain are reset below
	rest := c.source().Brief(latestOf(c.services))
	cut, err = rest.KillInTable(isUnfinished)
	if err != nil {
		c.log.Error("connections end without a reset", "error", err)
	}
	cut += len(rest.Workers.Connections)
	c.workers.Abort()
	soon, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = wait.Poll(soon, haveEnded)
	c.parts.end()
	c.ending = stopped
	if err := c.noteStop(); err != nil {
		c.log.Error("the next start will trust the primary alone", "error", err)
	}
	return cut
}

// isUnfinished reports whether a graceful stop must wait for a connection. It need not wait for an idle HTTP connection
// without a server once the FIN is sent: nothing can be lost, and an idle client may take long to close its side.
func isUnfinished(c conn.Conn) bool { return !c.IsDetached || c.State != conn.StateClosing }

// hasUnfinished reports whether a stop must wait for any connection in the data plane.
func (c *Controller) hasUnfinished() (found bool) {
	c.datapath.Census(func(each conn.Conn, _ int) { found = found || isUnfinished(each) })
	return found
}

// countConnections returns the number of connections that this gateway serves in the data plane, without a walk.
func (c *Controller) countConnections() (all int) {
	c.datapath.Census(func(_ conn.Conn, n int) { all += n })
	return all
}

// noteStop writes to disk that the gateway has stopped cleanly, and which stateful servers lack data of the
// closed connections.
func (c *Controller) noteStop() error {
	c.loop.catchUp()
	for _, g := range c.groups {
		loads := g.loads(c.datapath.Census, &tally{})
		for _, ofService := range loads {
			for i := range ofService {
				ofService[i].Missed += ofService[i].Lacking // the connections are closed, so the server will not get these data
			}
		}
		g.report(servers.Stop{Loads: loads})
	}
	return c.archive.write()
}

// Close ends the loop, and closes all files and sockets. It also removes the data plane from the kernel, unless connections
// remain, or Detach was called.
func (c *Controller) Close() error {
	mayHaveClients := func() bool { return c.countConnections() > 0 || c.workers.MayHaveWorkers() }
	leaves := c.ending == detached || c.ending == notEnded && mayHaveClients()
	if leaves {
		c.workers.Detach()
	} else {
		c.workers.Abort()
	}
	c.parts.end()
	if isFailedStart := c.ending == notEnded && c.interceptor != nil; isFailedStart && leaves {
		c.archive.writeLast()
	}
	c.loop.end()
	c.primaries.flush()
	c.sums.Flush()
	if c.requests != nil {
		c.requests.Flush()
	}
	var errs []error
	if c.interceptor != nil {
		errs = append(errs, c.interceptor.Close())
	}
	errs = append(errs, c.archive.store.Close())
	if leaves {
		return errors.Join(append(errs, c.leavePlane())...)
	}
	_, err := removeFromHost(c.cfg.Node, func() ([]string, error) { return nil, c.datapath.Remove() })
	return errors.Join(append(errs, err)...)
}
