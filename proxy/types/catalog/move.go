package catalog

import (
	"errors"
	"net/netip"
	"slices"

	"sttcp/configs"
)

// This file handles servers whose host names resolve to new addresses. A server's ID is tied to its address, so the server receives a new
// ID. Open connections stay at the old address, which is listed in Service.RemovedServers. The effect is the same as editing the address
// and reloading.

// Latest returns the current version of the service. It differs from s only in Servers and RemovedServers (see IDAllocator.Move), and
// in Destinations (see SetDestinations).
func (s *Service) Latest() *Service {
	if s.latest == nil { // it has no IDs
		return s
	}
	return s.latest.Load()
}

// Latest returns Service.Latest of each service.
func (g Group) Latest() Group {
	latest := make(Group, len(g))
	for i, s := range g {
		latest[i] = s.Latest()
	}
	return latest
}

// SetDestinations publishes a version of the service with other destinations. It must not run at the same time as IDAllocator.Move.
func (s *Service) SetDestinations(to []netip.Addr) {
	next := *s.Latest()
	next.Destinations = to
	s.latest.Store(&next)
}

// ClusterName is FullName for other gateways; see configs.Server.ClusterName.
func (s *Service) ClusterName(server int) string {
	return s.Name + "/" + s.Latest().Servers[server].ClusterName()
}

// Moves reports whether the host name of any server now resolves to a different address.
func (s *Service) Moves(addresses configs.ResolvedAddresses) bool {
	return slices.ContainsFunc(s.Servers, func(server Server) bool { return server.Address != addresses.Of(server.Server) })
}

// Release frees the IDs of removed servers that no longer have connections. The next Move drops these servers from
// Service.RemovedServers.
func (a *IDAllocator) Release(table Table) error {
	a.servers.used = map[uint16]bool{}
	return table.Connections(a.recordUse)
}

var errNoID = errors.New("connections still have legs at too many old addresses; end them with sttcp connections kill")

// Move updates a service's servers to the current addresses of their host names and publishes the result as s.Latest. A server's Novelty
// becomes Added if its address is new to the service, and Kept otherwise. On error, nothing is changed.
func (a *IDAllocator) Move(s *Service, addresses configs.ResolvedAddresses) (*Service, error) {
	was := s.Latest()
	next := *was
	next.Servers = slices.Clone(was.Servers)
	a.takeServerIDs()
	isUnused := func(server Server) bool { return !a.servers.isUsed(server.ID) }
	known := slices.Concat(was.Servers, slices.DeleteFunc(slices.Clone(was.RemovedServers), isUnused))
	for i := range next.Servers {
		server := &next.Servers[i]
		server.Novelty = Kept
		if server.Address == addresses.Of(server.Server) {
			continue
		}
		server.Address = addresses.Of(server.Server)
		isThere := func(other Server) bool {
			return server.Address.IsValid() && was.Config.ServerAddr(other.Server) == was.Config.ServerAddr(server.Server)
		}
		if k := slices.IndexFunc(known, isThere); k >= 0 {
			server.ID = known[k].ID
		} else if server.ID = a.servers.complete(noID); server.ID == noID {
			return nil, errNoID
		}
		if was.Find(server.ID) < 0 {
			server.Novelty = Added
		}
	}
	next.RemovedServers = slices.DeleteFunc(known, func(server Server) bool { return next.Find(server.ID) >= 0 || !server.Address.IsValid() })
	s.latest.Store(&next)
	return &next, nil
}

// takeServerIDs marks the IDs of all current and previous servers as taken, and no others.
func (a *IDAllocator) takeServerIDs() {
	a.servers.taken = map[uint16]bool{}
	for _, s := range a.all.Latest() {
		for _, server := range slices.Concat(s.Servers, s.RemovedServers) {
			a.servers.taken[server.ID] = true
		}
	}
}
