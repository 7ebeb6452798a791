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

// addressUpdater moves servers to the new addresses of their host names.
type addressUpdater struct {
	groups []*group
	ids    *catalog.IDAllocator
	plane  serverTable
	config *dataplaneConfig
}

// move updates the addresses of all servers in the data plane in one step and then lets their groups continue. It runs in the loop.
func (u *addressUpdater) move(addresses configs.ResolvedAddresses) (err error) {
	var continuations []func()
	for _, g := range u.groups {
		was := g.catalog.Latest()
		if !slices.ContainsFunc(was, func(s *catalog.Service) bool { return s.Moves(addresses) }) {
			continue
		}
		g.batch.flush()
		start := g.start()
		for _, s := range g.services {
			untested, moveErr := u.moveService(g, s, addresses)
			start.Health = append(start.Health, untested...)
			err = errors.Join(err, moveErr)
		}
		continuations = append(continuations, func() { g.continueAfterMove(was, start) })
	}
	err = errors.Join(err, u.config.setServices())
	for _, next := range continuations {
		next()
	}
	return err
}

// moveService gives a service's servers their new addresses and IDs, and initializes these IDs in the data plane. It returns, for
// servers.StartupState.Health, the servers that must pass a first check before they get clients. A server waits for that check only if
// another server can take its clients until then. An unused `backup: true` server does not qualify, because an address change is not a
// failure.
func (u *addressUpdater) moveService(g *group, s *service, addresses configs.ResolvedAddresses) (untested []servers.HealthChanged, err error) {
	now, err := u.ids.Move(s.Service, addresses)
	if err != nil {
		return nil, fmt.Errorf("service %s: %w", s.Name, err)
	}
	g.prev[s.Index].follow()
	before := s.published.Load()
	for i, server := range now.Servers {
		if server.Novelty != catalog.Added {
			continue
		}
		g.publishers[s.Index].since[i] = serverStateSince{}
		first := before.States[i].Use
		canReplace := func(other catalog.Server) bool {
			sharesClients := !other.Backup || server.Backup && s.Config.AllBackups
			return sharesClients && other.Novelty == catalog.Kept && other.Weight > 0 && before.Server(other.ID).IsUp()
		}
		if slices.ContainsFunc(now.Servers, canReplace) {
			first = conn.ServerDrained
			untested = append(untested, servers.Untested(s.Index, i))
		}
		err = errors.Join(err, u.plane.SetServer(server.ID, first))
	}
	return untested, err
}
