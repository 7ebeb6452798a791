package controller

import (
	"errors"
	"fmt"
	"slices"

	"sttcp/configs"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// mover moves servers to the new addresses of their host names.
type mover struct {
	groups    []*group
	numbering *catalog.Numbering
	plane     kernel
	config    *planeConfig
}

// move gives all servers their addresses in the data plane at once, and then lets their groups continue. It runs in the loop.
func (m *mover) move(addresses configs.Addresses) (err error) {
	var continuations []func()
	for _, g := range m.groups {
		was := g.catalog.Latest()
		if !slices.ContainsFunc(was, func(s *catalog.Service) bool { return s.Moves(addresses) }) {
			continue
		}
		start := g.start()
		for _, s := range g.services {
			untested, moveErr := m.moveService(g, s, addresses)
			start.Health = append(start.Health, untested...)
			err = errors.Join(err, moveErr)
		}
		continuations = append(continuations, func() { g.continueAfterMove(was, start) })
	}
	err = errors.Join(err, m.config.setServices())
	for _, next := range continuations {
		next()
	}
	return err
}

// moveService gives a service's servers their new addresses and IDs, and initializes these IDs in the data plane. It returns, for
// servers.Start.Health, the servers that must pass a first check before they get clients. A server waits for that check only
// if another server can take its clients meanwhile. An unused `backup: true` server does not qualify, because an address
// change is no failure.
func (m *mover) moveService(g *group, s *service, addresses configs.Addresses) (untested []servers.Health, err error) {
	now, err := m.numbering.Move(s.Service, addresses)
	if err != nil {
		return nil, fmt.Errorf("service %s: %w", s.Name, err)
	}
	g.former[s.Index].follow()
	before := s.published.Load()
	for i, server := range now.Servers {
		if server.Origin != catalog.Added {
			continue
		}
		g.publishers[s.Index].since[i] = since{}
		first := before.States[i].Use
		canReplace := func(other catalog.Server) bool {
			sharesClients := !other.Backup || server.Backup && s.Config.AllBackups
			return sharesClients && other.Origin == catalog.Kept && other.Weight > 0 && before.Server(other.ID).IsUp()
		}
		if slices.ContainsFunc(now.Servers, canReplace) {
			first = conn.ServerDrained
			untested = append(untested, servers.Untested(s.Index, i))
		}
		err = errors.Join(err, m.plane.SetServer(server.ID, first))
	}
	return untested, err
}
