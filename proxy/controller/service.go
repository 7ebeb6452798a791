package controller

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"sttcp/configs"
	"sttcp/proxy/controller/observe"
	"sttcp/proxy/front/keys"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/plane/datapath"
	"sttcp/proxy/servers"
	"sttcp/proxy/servers/health"
	"sttcp/proxy/servers/queue"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/order"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// service is a configured service with its health checks and its state.
type service struct {
	*catalog.Service // as at the start; the addresses and IDs of stateless servers are those of Latest
	c                *Controller
	firstShard       *Shard   // the gateway that serves it decides about the servers
	shards           []*Shard // of its virtual IP
	group            *group
	health           *health.Monitor

	published atomic.Pointer[state.Service] // written by the loop

	// The loop owns the other fields.
	since  []since                  // by server
	logged []servers.State          // by server: the last state in the log, or ""
	task   state.Task               // of the operation that is running
	former map[uint16]*formerServer // for each of Former, by ID

	writers      map[int]writer // with FTP: the workers, by process ID
	knowsWriters bool           // writers includes all workers of former daemons
}

// since is a server's state, and when that began. It outlasts the group's state machine.
type since struct {
	State servers.State
	Time  time.Time
}

func newService(described *catalog.Service, g *group) *service {
	c := g.c
	s := &service{Service: described, c: c, firstShard: c.shards[described.VIP.Name], group: g}
	s.shards = s.firstShard.siblings.all
	s.former = map[uint16]*formerServer{}
	s.writers = map[int]writer{}
	s.logged = make([]servers.State, len(s.Servers))
	s.since = make([]since, len(s.Servers))
	s.health = health.NewMonitor(described, health.Gateway{
		Report:      g.report,
		TLS:         tlsOfChecks(described.Config),
		Source:      s.sourceOfChecks,
		IsStandby:   func() bool { return s.reachedShard() == nil },
		HasHeardLeg: s.hasHeardLeg,
		HasOpenLeg:  s.hasOpenLeg,
		HasCluster:  c.cfg.Cluster != nil,
		IsReachedElsewhere: func(server int) bool {
			return s.firstShard.election != nil && s.firstShard.election.IsReachedElsewhere(s.ClusterName(server))
		},
	})
	return s
}

// tlsOfChecks returns the configuration with which health checks verify the servers, or nil if these get plaintext.
func tlsOfChecks(config *configs.Service) *tls.Config {
	encryption, err := keys.ForHealthChecks(config)
	if err != nil { // the files have changed since the configuration was checked; each check fails and says why
		return &tls.Config{InsecureSkipVerify: true, VerifyConnection: func(tls.ConnectionState) error { return err }}
	}
	return encryption
}

// catalog returns the constant part of all services.
func (c *Controller) catalog() (all []*catalog.Service) {
	for _, s := range c.services {
		all = append(all, s.Service)
	}
	return all
}

// service returns the service with an ID, or nil.
func (c *Controller) service(id uint16) *service {
	if i := slices.IndexFunc(c.services, func(s *service) bool { return s.ID == id }); i >= 0 {
		return c.services[i]
	}
	return nil
}

// latestOf returns a copy of each service's published state. It fills in IsStandby itself, because the election changes that
// flag outside the loop.
func latestOf(services []*service) []*state.Service {
	all := make([]*state.Service, len(services))
	for i, s := range services {
		latest := *s.published.Load()
		latest.IsStandby = s.firstShard.isStandby.Load()
		all[i] = &latest
	}
	return all
}

// current returns the state to publish. It runs in the loop.
func (s *service) current() *state.Service {
	now := state.Of(s.Latest(), s.group.machine, s.task, time.Now())
	for i := range now.States {
		if s.since[i].State != now.States[i].State {
			s.since[i] = since{now.States[i].State, time.Now()}
		}
		now.States[i].Since = s.since[i].Time
		now.States[i].TCPOptions = s.health.TCPOptions(i)
	}
	now.FormerUses = map[uint16]conn.ServerState{}
	for id, former := range s.former {
		now.FormerUses[id] = former.use
	}
	return now
}

// serverID returns the ID of the server with an index.
func (s *service) serverID(server int) uint16 { return s.Latest().Servers[server].ID }

// confirmClose carries out the effect servers.ConfirmClose. It finds the leg by the server's ID, because a reload may have
// reordered the servers since the connection was opened.
func (s *service) confirmClose(id conn.ID, server int) error {
	now, exists := s.c.datapath.Progress(id)
	leg := slices.IndexFunc(now.Legs[:], func(l conn.Leg) bool { return l.Up && l.Server == s.serverID(server) })
	if !exists || leg < 0 {
		return nil
	}
	return s.c.datapath.SendCommand(id, conn.Command{Kind: conn.CommandPortOpen, Leg: leg})
}

// setServer sets a server's state in the data plane.
func (s *service) setServer(server int, to conn.ServerState) error {
	plane := s.c.datapath
	if to == conn.ServerOut && s.Config.HasOwnLegs() {
		to = conn.ServerDrained // the worker ends these legs, because a program would take a reset for the end of its input
	}
	err := plane.SetServer(s.serverID(server), to)
	if to != conn.ServerUp {
		s.group.recheckLater(s.ID)
	}
	if to == conn.ServerOut && s.Config.Stateful {
		for _, each := range s.Servers {
			plane.ClearMissed(each.ID)
		}
	}
	return err
}

func (s *service) activate(server int) error {
	if server == servers.None {
		return s.c.datapath.SetActive(s.ID, datapath.NoServer)
	}
	if s.Config.Stateful {
		s.group.recheckLater(s.ID)
	}
	return s.c.datapath.SetActive(s.ID, s.serverID(server))
}

func (s *service) freeze(on bool) {
	if wasOn := s.c.datapath.SetFrozen(s.FrozenID(), on); wasOn && !on {
		s.group.recheckLater(s.FrozenID())
	}
}

// setGate opens or closes the gate of a stateful service. Clients that wait at it get their responses when it opens.
func (s *service) setGate(open bool) {
	wasOpen := s.c.datapath.SetGate(s.ID, open)
	switch {
	case open:
		s.group.recheckLater(s.ID)
	case wasOpen && s.keepsBackup():
		s.c.observer.TrustBackup(s.ID)
	}
}

// keepsBackup reports whether at least two servers are not stale. The gate also closes when a diverged backup becomes stale. The
// connections that have differed then continue with the primary alone.
func (s *service) keepsBackup() bool {
	kept := 0
	for i := range s.Servers {
		if s.group.machine.Status(s.Index, i).State != servers.Stale {
			kept++
		}
	}
	return kept > 1
}

// logState logs the state of a server, unless the log already has that state.
func (s *service) logState(server int, to servers.State, reason string) {
	from := cmp.Or(s.logged[server], servers.Up)
	if from == to {
		return
	}
	s.logged[server] = to
	level := slog.LevelWarn
	if to == servers.Up {
		level = slog.LevelInfo
	}
	s.c.log.Log(context.Background(), level, status.LogServerState,
		"service", s.Name, "server", s.Servers[server].Name, "from", from, "to", to, "reason", reason)
}

// logStates logs the changes that a new state machine has brought.
func (g *group) logStates() {
	for _, s := range g.services {
		for server := range s.Servers {
			now := g.machine.Status(s.Index, server)
			s.logState(server, now.State, now.Reason)
		}
	}
}

// inheritLogged notes which servers were already down for the daemon that has left the data plane running.
func (s *service) inheritLogged() {
	if s.c.datapath.LastHeartbeat().IsZero() {
		return
	}
	for i, server := range s.Servers {
		if server.Origin == catalog.Kept && s.group.machine.Status(s.Index, i).State == servers.Down {
			s.logged[i] = servers.Down
		}
	}
}

// setServices writes the services to the data plane. It runs in the loop.
func (c *Controller) setServices() error {
	if c.isStopping {
		return c.datapath.SetServices(nil)
	}
	var all []datapath.Service
	for _, s := range c.services {
		described := s.forPlane()
		all = append(all, described)
		if s.Config.EncryptsForServers() {
			all = append(all, described.Direct(s.DirectID))
		}
	}
	return c.datapath.SetServices(all)
}

// setStandby tells the data plane and the workers whether another gateway serves the service in a shard.
func (s *service) setStandby(shard *Shard, standby bool) (err error) {
	s.c.workers.setStandby(s.Service, shard.number(), standby)
	for _, id := range s.IDs() {
		err = errors.Join(err, s.c.datapath.SetStandby(shard.part(id), standby))
	}
	return err
}

// headerVersions contains the version of the PROXY header for each configuration value.
var headerVersions = map[configs.ProxyProtocol]int{configs.ProxyV1: 1, configs.ProxyV2: 2}

// forPlane returns what the data plane must know about the service. It runs in the loop.
func (s *service) forPlane() datapath.Service {
	routes := s.c.routes.Load()
	cfg := s.Config
	out := datapath.Service{
		ID:               s.ID,
		VirtualIP:        s.firstShard.cfg.Name,
		Destinations:     s.Destinations,
		Ports:            cfg.Ports,
		LagLimit:         cfg.Lag.Limit,
		Stateful:         cfg.Stateful,
		Leased:           s.c.cfg.Cluster != nil && cfg.Stateful,
		Legs:             cfg.Legs,
		Balance:          cfg.BalanceInForce(),
		AllBackups:       cfg.AllBackups,
		HoldLimit:        cfg.Lag.Hold,
		CopiesRequests:   observe.Rules(s.Service).NeedsRequests(),
		HasMasks:         len(s.Config.Compare.Mask) > 0,
		HasSession:       s.Session != nil,
		MovesOnFailure:   cfg.Does().MovesOnFailure,
		Resumes:          cfg.Does().RetriesReads,
		KeepAlive:        cfg.KeepAlive,
		IdleTimeout:      cfg.IdleTimeout,
		IsHTTP:           cfg.IsHTTP(),
		IsFTP:            cfg.IsFTP(),
		Termination:      s.Termination(),
		ProxyHeader:      headerVersions[cfg.ProxyProtocol],
		MaxConn:          cfg.MaxConn,
		MaxConnPerClient: cfg.MaxConnPerClient,
		AwaitsPromotion:  cfg.AwaitsPromotion(),
		Queue:            queue.Limits{Length: cfg.MaxQueue, Timeout: cfg.QueueTimeout},
	}
	if cfg.Serialize {
		response, silence := cfg.SerializeTimeouts()
		out.Serialize = order.Timeouts{Response: response, Silence: silence, Lag: cfg.Lag.Limit}
	}
	if s.isAtSharedAddress() {
		out.Shards = s.VIP.Shards()
		out.Spreads = s.Spreads
		out.NeedsLoads = s.Spreads && (cfg.HasMaxConn() || out.Balance == configs.BalanceLeastConn)
	}
	if cfg.Source == configs.SourceClient {
		out.Source = datapath.SourceClient
	}
	for _, server := range s.Latest().Servers {
		if mss := routes.MSS(server.Address); mss != 0 { // each server must be able to join each connection
			out.MSS = min(mss, cmp.Or(out.MSS, mss))
		}
		out.Servers = append(out.Servers, datapath.Server{
			Server: server, Interface: routes.InterfaceTo(server.Address),
			Source: routes.Source(s.VIP, server.Address), MoreSources: routes.MoreSources(s.VIP, server.Address),
		})
	}
	return out
}

// sourceOfChecks returns the data plane's source address for a server, so that health checks use it too: a server's
// firewall may refuse others. It returns the invalid address if the kernel must choose one.
func (s *service) sourceOfChecks(server netip.Addr) netip.Addr {
	if shard := s.reachedShard(); shard != nil {
		return s.sourceOfLegs(shard, server)
	}
	return netip.Addr{}
}

// reachedShard returns a shard of the service that this gateway serves and whose route works, or nil.
func (s *service) reachedShard() *Shard {
	for _, shard := range s.shards {
		if shard.carries(s) && shard.isReached() {
			return shard
		}
	}
	return nil
}

// isAtSharedAddress reports whether any gateway may get the packets of the service's clients.
func (s *service) isAtSharedAddress() bool { return s.VIP.Spread && !s.Config.Listen.IsValid() }

// sourceOfLegs returns a shard's source address for a server, or the invalid address if the daemon cannot use it.
func (s *service) sourceOfLegs(shard *Shard, server netip.Addr) netip.Addr {
	if s.Config.Source != configs.SourceVIP {
		return netip.Addr{}
	}
	source := s.c.routes.Load().Source(&shard.cfg.VirtualIP, server)
	for _, other := range s.c.services {
		getsPacketsThere := slices.Contains(other.Destinations, source) || other.VIP == s.VIP && other.isAtSharedAddress()
		if getsPacketsThere && slices.ContainsFunc(other.Config.Ports, health.SourcePorts.Overlaps) {
			return netip.Addr{} // the data plane would take the server's replies for packets of a client
		}
	}
	return source
}

// resetIfNew keeps a new service from inheriting the counters of a removed one.
func (s *service) resetIfNew() error {
	if !s.IsNew {
		return nil
	}
	return s.c.datapath.ResetTraffic(s.ID)
}
