package catalog

import (
	"errors"
	"slices"

	"sttcp/configs"
)

// This file lets servers follow their host names. An ID belongs to an address, so a server that moves gets another one, and
// its open legs stay at a former server. That is the same as when an operator edits the address and reloads.

// Latest returns the service as it is now. It differs from s only in Servers and Former, and only after a Move.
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

// ClusterName is FullName for other gateways, see configs.Server.ClusterName.
func (s *Service) ClusterName(server int) string {
	return s.Name + "/" + s.Latest().Servers[server].ClusterName()
}

// Moves reports whether a server of the service has another address than its host name.
func (s *Service) Moves(addresses configs.Addresses) bool {
	return slices.ContainsFunc(s.Servers, func(server Server) bool { return server.Address != addresses.Of(server.Server) })
}

// Release frees the IDs of the former servers at which no connection in the table has a leg. The next Move drops these servers.
func (n *Numbering) Release(table Table) error {
	n.servers.used = map[uint16]bool{}
	return table.Connections(n.noteUse)
}

var errNoID = errors.New("connections still have legs at too many former addresses; end them with sttcp connections kill")

// Move gives the servers of a service the addresses of their host names, and makes the result its Latest. A server that has
// moved to an address that is new in the service is Added; all others are Kept. After an error nothing has changed.
func (n *Numbering) Move(s *Service, addresses configs.Addresses) (*Service, error) {
	was := s.Latest()
	next := *was
	next.Servers = slices.Clone(was.Servers)
	n.takeServerIDs()
	isUnused := func(server Server) bool { return !n.servers.isUsed(server.ID) }
	known := slices.Concat(was.Servers, slices.DeleteFunc(slices.Clone(was.Former), isUnused))
	for i := range next.Servers {
		server := &next.Servers[i]
		server.Origin = Kept
		if server.Address == addresses.Of(server.Server) {
			continue
		}
		server.Address = addresses.Of(server.Server)
		isThere := func(other Server) bool {
			return server.Address.IsValid() && was.Config.ServerAddr(other.Server) == was.Config.ServerAddr(server.Server)
		}
		if k := slices.IndexFunc(known, isThere); k >= 0 {
			server.ID = known[k].ID
		} else if server.ID = n.servers.complete(noID); server.ID == noID {
			return nil, errNoID
		}
		if was.Find(server.ID) < 0 {
			server.Origin = Added
		}
	}
	next.Former = slices.DeleteFunc(known, func(server Server) bool { return next.Find(server.ID) >= 0 || !server.Address.IsValid() })
	s.latest.Store(&next)
	return &next, nil
}

// takeServerIDs marks the IDs of all current and former servers as taken, and no others.
func (n *Numbering) takeServerIDs() {
	n.servers.taken = map[uint16]bool{}
	for _, s := range n.all.Latest() {
		for _, server := range slices.Concat(s.Servers, s.Former) {
			n.servers.taken[server.ID] = true
		}
	}
}
