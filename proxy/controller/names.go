package controller

import (
	"errors"
	"fmt"
	"slices"

	"sttcp/configs"
	"sttcp/proxy/plane/route"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// SetAddresses applies new DNS results to the servers that have host names. Open connections stay at the old addresses. Call
// it only after Start and before the Controller ends, and not concurrently. After an error, the caller should retry.
func (c *Controller) SetAddresses(addresses configs.Addresses) error {
	if err := c.numbering.Release(c.datapath); err != nil {
		return err
	}
	defer c.numbering.Store()
	if c.cfg.Cluster != nil {
		defer c.replication.table.IdentifyServers()
	}
	c.readingRoutes.Lock()
	defer c.readingRoutes.Unlock()
	resolved := c.cfg.WithAddresses(addresses)
	routes, err := route.Read(resolved, c.routes.Load())
	if err != nil {
		return err
	}
	c.resolved.Store(resolved)
	return c.loop.call(func() error {
		c.routes.Store(routes) // in the loop, because it lacks the former addresses
		return c.move(addresses)
	})
}

// move gives all servers their addresses in the data plane at once, and then lets their groups continue. It runs in the loop.
func (c *Controller) move(addresses configs.Addresses) (err error) {
	var continuations []func()
	for _, g := range c.groups {
		was := g.Catalog()
		if !slices.ContainsFunc(was, func(s *catalog.Service) bool { return s.Moves(addresses) }) {
			continue
		}
		start := g.start()
		for _, s := range g.services {
			untested, moveErr := s.move(addresses)
			start.Health = append(start.Health, untested...)
			err = errors.Join(err, moveErr)
		}
		continuations = append(continuations, func() { g.continueAfterMove(was, start) })
	}
	err = errors.Join(err, c.setServices())
	for _, next := range continuations {
		next()
	}
	return err
}

// continueAfterMove makes a group continue from its decisions as after a reload. A group with host names is stateless. was
// describes it before the move. It runs in the loop.
func (g *group) continueAfterMove(was catalog.Group, start servers.Start) {
	effects := g.newMachine(g.recall(newestOf([]*group{g})), start)
	g.unstored = version{} // no operation waits for the decisions of a stateless group
	g.firstShard.publishDecisions()
	g.c.archive.writeSoon()
	g.carryOut(effects)
	g.logStates()
	for _, s := range g.services {
		for i, server := range s.Latest().Servers {
			if server.Address != was[s.Index].Servers[i].Address {
				s.health.Move(g.machine.Health(s.Index, i))
			}
		}
	}
	g.publish() // the TCP options at the new addresses are not known
}

// move gives the service's servers their new addresses and IDs, and initializes these IDs in the data plane. It returns, for
// servers.Start.Health, the servers that must pass a first check before they get clients. A server waits for that check only
// if another server can take its clients meanwhile. An unused `backup: true` server does not qualify, because an address
// change is no failure.
func (s *service) move(addresses configs.Addresses) (untested []servers.Health, err error) {
	now, err := s.c.numbering.Move(s.Service, addresses)
	if err != nil {
		return nil, fmt.Errorf("service %s: %w", s.Name, err)
	}
	s.followFormer()
	before := s.published.Load()
	for i, server := range now.Servers {
		if server.Origin != catalog.Added {
			continue
		}
		s.since[i] = since{}
		first := before.States[i].Use
		canReplace := func(other catalog.Server) bool {
			sharesClients := !other.Backup || server.Backup && s.Config.AllBackups
			return sharesClients && other.Origin == catalog.Kept && other.Weight > 0 && before.Server(other.ID).IsUp()
		}
		if slices.ContainsFunc(now.Servers, canReplace) {
			first = conn.ServerDrained
			untested = append(untested, servers.Untested(s.Index, i))
		}
		err = errors.Join(err, s.c.datapath.SetServer(server.ID, first))
	}
	return untested, err
}
