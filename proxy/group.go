package proxy

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"sttcp/configs"
	"sttcp/proxy/catalog"
	"sttcp/proxy/conn"
	"sttcp/proxy/datapath"
	"sttcp/proxy/servers"
	"sttcp/proxy/status"
)

// group contains services that have the same servers. The functions of this file carry out the decisions of
// servers.Group about these servers. They run in the loop, except for postResult.
type group struct {
	services []*service // in the same order as in servers.Config; constant
	vip      *VirtualIP // of the first service, and in a cluster of all; constant

	// The loop owns the other fields.
	state        *servers.Group           // replaced when the decisions of another gateway arrive
	firstEffects []servers.Effect         // effects of servers.New, which Intercept carries out
	newest       servers.Decisions        // they may not be on disk yet
	counting     *tally                   // of the state's latest count, or nil
	lastReturn   *serverReturn            // of a stale server, or nil
	unlogged     []servers.PrimaryChanged // see notePrimary
}

// config returns the group's configuration for servers.New.
func (g *group) config() (cfg servers.Config) {
	for _, s := range g.services {
		cfg.Services = append(cfg.Services, servers.Service{
			Name: s.Name, Servers: s.ServerNames(), Stateful: s.Config.Stateful, Legs: s.Config.Legs,
			Weightless:        s.weightless(),
			HasSession:        s.Config.HasSession(),
			HasWeightZero:     slices.ContainsFunc(s.Servers, func(server catalog.Server) bool { return server.Weight == 0 }),
			Manual:            s.Config.Rejoin == configs.RejoinManual,
			IgnoreDifferences: s.Config.OnDivergence == configs.DivergeIgnore,
			Uncompared:        s.Config.OnDivergence == configs.DivergeUnchecked,
		})
	}
	cfg.Servers = cfg.Services[0].Servers
	return cfg
}

// start returns what servers.New must know about the running plane.
func (g *group) start(k kernel) servers.Start {
	st := servers.Start{Plane: k.Table()}
	for _, s := range g.services {
		if i := s.Find(k.Active(s.ID)); s.Config.Stateful && i >= 0 {
			st.Active = g.services[0].Servers[i].Name
		}
	}
	return st
}

func (g *group) isStateful() bool {
	return slices.ContainsFunc(g.services, func(s *service) bool { return s.Config.Stateful })
}

func (g *group) statefulServices() []*service {
	return slices.DeleteFunc(slices.Clone(g.services), func(s *service) bool { return !s.Config.Stateful })
}

// name returns a server's name in the first stateful service, or in the first one if all are stateless.
func (g *group) name(i int) string {
	stateful := slices.IndexFunc(g.services, func(s *service) bool { return s.Config.Stateful })
	return g.services[max(0, stateful)].Servers[i].Name
}

// step passes an event to a group, unless another gateway decides about it, and carries out the effects.
func (c *Controller) step(g *group, event servers.Event) {
	if !c.isPassive(g) {
		c.carryOut(g, g.state.Step(time.Now(), event))
	}
}

// postResult sends a group the result of work that a state has requested. The loop drops the result if the group has
// another state by then, whose counts and decisions have their own numbers.
func (c *Controller) postResult(g *group, requester *servers.Group, result servers.Event) {
	c.post(func() {
		if g.state == requester {
			c.step(g, result)
		}
	})
}

// carryOut carries out effects, one after the other. For those that take time, it only starts the work.
func (c *Controller) carryOut(g *group, effects []servers.Effect) {
	var errs []error
	legsChanged := false
	for _, effect := range effects {
		var err error
		switch e := effect.(type) {
		case servers.Use:
			err = c.setServerMode(g.services[e.Service], e.Server, e.Mode)
		case servers.Activate:
			err = c.activate(g.services[e.Service], e.Server)
		case servers.Freeze:
			err = c.freeze(g.services[e.Service], e.On)
		case servers.Gate:
			err = c.setGate(g.services[e.Service], e.Open)
		case servers.Legs:
			s := g.services[e.Service]
			legsChanged = legsChanged || s.legs != e.Number
			s.legs = e.Number
			c.joiner.SetLegs(s.ID, e.Number)
		case servers.ConfirmClose: // the index of a stateful server is also the index of its leg
			err = c.datapath.SendCommand(e.Conn, conn.Command{Kind: conn.CommandPortOpen, Leg: e.Server})
		case servers.Write:
			g.newest = e.Decisions
			g.vip.publishDecisions()
			c.writeDecisionsSoon()
		case servers.Check:
			time.AfterFunc(e.After, func() { g.services[e.Service].health.CheckNow(e.Server) })
		case servers.Count:
			c.startCount(g, e)
		case servers.Close:
			c.loop.start(func(ctx context.Context) { c.closeWithout(ctx, g, e.Server) })
		case servers.Join:
			c.startReturn(g, e.Server)
		case servers.StateChanged:
			c.logState(g.services[e.Service], e)
		case servers.PrimaryChanged:
			c.notePrimary(g, e)
		case servers.LossAccepted:
			c.log.Error("data may be lost: no other server has it either", "server", g.name(e.Server), "reason", e.Reason)
		}
		errs = append(errs, err)
	}
	for _, s := range g.services {
		c.steerJoiner(s)
		c.steerWorkers(s)
	}
	if legsChanged {
		errs = append(errs, c.setServices())
	}
	if err := errors.Join(errs...); err != nil {
		c.log.Error("failed to change the plane's servers", "error", err)
	}
}

// planeStates contains the plane's name for each mode of a server.
var planeStates = map[servers.Mode]conn.ServerState{
	servers.Full:      conn.ServerUp,
	servers.Failing:   conn.ServerDown,
	servers.Draining:  conn.ServerDrained,
	servers.Out:       conn.ServerOut,
	servers.Declining: conn.ServerDeclining,
}

// setServerMode sets how the plane uses a server. Like the following functions, it has the connections rechecked if some
// may wait for the change. Otherwise the change would affect each connection only at its next packet.
func (c *Controller) setServerMode(s *service, server int, mode servers.Mode) error {
	s.modes[server] = mode
	err := c.datapath.SetServer(s.Servers[server].ID, planeStates[mode])
	c.joiner.SetServer(s.ID, s.Servers[server].ID, planeStates[mode])
	if mode == servers.Full {
		return err
	}
	if mode == servers.Out && s.Config.Stateful {
		for _, each := range s.Servers {
			c.datapath.ClearMissed(each.ID)
		}
	}
	return errors.Join(err, c.datapath.Recheck(s.ID))
}

func (c *Controller) activate(s *service, server int) error {
	if server == servers.None {
		return c.datapath.SetActive(s.ID, datapath.NoServer)
	}
	err := c.datapath.SetActive(s.ID, s.Servers[server].ID)
	if !s.Config.Stateful {
		return err
	}
	return errors.Join(err, c.datapath.Recheck(s.ID))
}

func (c *Controller) freeze(s *service, on bool) error {
	id := s.ID
	if s.Config.SSH != nil { // the plane has only the worker's connections to single servers
		id = s.DirectID
	}
	err := c.datapath.SetFrozen(id, on)
	if on {
		return err
	}
	return errors.Join(err, c.datapath.Recheck(id))
}

// setGate opens or closes the gate of a stateful service. Clients that wait at it get their answers when it opens.
func (c *Controller) setGate(s *service, open bool) error {
	if wasOpen := c.datapath.SetGate(s.ID, open); wasOpen && !open {
		c.observer.Pardon(s.ID)
	}
	if !open {
		return nil
	}
	return c.datapath.Recheck(s.ID)
}

func (c *Controller) logState(s *service, change servers.StateChanged) {
	level := slog.LevelWarn
	if change.To == servers.Up {
		level = slog.LevelInfo
	}
	c.log.Log(context.Background(), level, status.LogServerState,
		"service", s.Name, "server", s.Servers[change.Server].Name, "from", change.From, "to", change.To, "reason", change.Reason)
}

// primarySettles is the time for which changes of primaries are gathered for the log.
const primarySettles = time.Second

// notePrimary has a change of a group's primary logged soon. Changes come in bursts: each group of a failed server has its
// own, and a group's primary goes back and forth while the checks of its services fail or pass one after the other.
func (c *Controller) notePrimary(g *group, change servers.PrimaryChanged) {
	isFirst := !slices.ContainsFunc(c.groups, func(g *group) bool { return len(g.unlogged) > 0 })
	if g.unlogged = append(g.unlogged, change); isFirst {
		time.AfterFunc(primarySettles, func() { c.post(c.logPrimaries) })
	}
}

// logPrimaries logs one line for all groups whose primary has gone from the same server to the same one.
func (c *Controller) logPrimaries() {
	type way struct{ from, to string }
	services, changes := map[way][]string{}, map[way]int{}
	for _, g := range c.groups {
		if names, n := g.servicesOfPrimary(), len(g.unlogged); n > 0 && len(names) > 0 {
			w := way{g.name(g.unlogged[0].From), g.name(g.unlogged[n-1].To)}
			services[w], changes[w] = append(services[w], names...), changes[w]+n
		}
		g.unlogged = nil
	}
	for w, names := range services {
		c.log.Warn("primary changed", "services", names, "from", w.from, "to", w.to, "changes", changes[w])
	}
}

// servicesOfPrimary returns the names of the services that use the group's primary. In the others, each connection has its own.
func (g *group) servicesOfPrimary() (names []string) {
	for _, s := range g.services {
		if len(s.Servers) <= 2 && (s.Config.Stateful || s.Config.Balance == configs.BalanceUnwritten) {
			names = append(names, s.Name)
		}
	}
	return names
}
