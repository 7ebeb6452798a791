// Package catalog gives all parts of the proxy a common description of the configured services. It adds the IDs that services
// and servers have in the data plane's tables, and groups the services that use the same servers.
//
// A Service is immutable once AssignIDs has assigned its IDs, so any goroutine may read it. When a server's host name resolves
// to a new address, or the host's own addresses change, an updated copy is published: see Service.Latest.
package catalog

import (
	"net/netip"
	"slices"
	"sync/atomic"

	"sttcp/configs"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/conn"
)

// Service is a configured service.
type Service struct {
	Name           string
	Config         *configs.Service
	VIP            *configs.VirtualIP
	Destinations   []netip.Addr    // addresses to which clients connect; read them from Latest
	Spreads        bool            // all shards of its virtual IP get connections
	Session        *session.Config // nil: no server joins its connections
	Servers        []Server        // in the same order as in all services of the group
	RemovedServers []Server        // servers that were removed from the configuration, but may still have connections
	Key            string          // identifies the service to the workers; never reused for another service
	Index          int             // index in the group, which identifies the service in package servers
	ID             uint16          // number in the data plane's tables
	DirectID       uint16          // with Config.EncryptsForServers: number for the worker's direct connections to single servers
	IsNew          bool            // the previous daemon did not have this service and may have used its ID for another
	HasLostServer  bool            // the previous daemon had a server for it that is missing from this configuration

	bindings []netip.Addr             // see Location
	latest   *atomic.Pointer[Service] // shared with its copies
}

// Server is a server of one service. A host that serves several services has a separate ID in each, because its programs can
// fail independently.
type Server struct {
	configs.Server
	ID      uint16 // number in the data plane's tables
	Novelty ServerNovelty
}

// ServerNovelty reports whether a server was already known to the daemon that ran before a reload or a crash. AssignIDs sets it, and so
// does Move.
type ServerNovelty uint8

// The values of ServerNovelty.
const (
	Fresh ServerNovelty = iota // that daemon had none of the service's servers, or there was no such daemon
	Kept
	Added // that daemon had only other servers of the service
)

// New returns the services in the order of the configuration, and the same services in groups. In a cluster, services of different virtual
// IPs have different groups, because each virtual IP can move independently. The services have no IDs until AssignIDs is called.
func New(cfg *configs.Config) (services []*Service, groups []Group) {
	for vip, config := range cfg.Services() {
		s := &Service{Name: config.Name, Config: config, VIP: vip, Destinations: config.Destinations(vip), bindings: config.Bindings(vip)}
		s.Spreads = vip.Spreads(config)
		s.Session = session.NewConfig(config)
		for _, server := range config.Servers {
			s.Servers = append(s.Servers, Server{Server: server})
		}
		i := slices.IndexFunc(groups, func(group Group) bool {
			movesTogether := cfg.Cluster == nil || group[0].VIP == vip
			return movesTogether && s.arrange(group[0].Servers)
		})
		if i < 0 {
			i = len(groups)
			groups = append(groups, nil)
		}
		s.Index = len(groups[i])
		services = append(services, s)
		groups[i] = append(groups[i], s)
	}
	return services, groups
}

// arrange sorts the service's servers into the same order as `like`. It returns false if the two lists have different hosts.
func (s *Service) arrange(like []Server) bool {
	rest := slices.Clone(s.Servers)
	var arranged []Server
	for _, wanted := range like {
		i := slices.IndexFunc(rest, func(server Server) bool { return server.IsOnHostOf(wanted.Server) })
		if i < 0 {
			return false
		}
		arranged = append(arranged, rest[i])
		rest = slices.Delete(rest, i, i+1)
	}
	if len(rest) > 0 {
		return false
	}
	s.Servers = arranged
	return true
}

// IDs returns all numbers that the service has in the data plane's tables.
func (s *Service) IDs() []uint16 {
	if s.Config.EncryptsForServers() {
		return []uint16{s.ID, s.DirectID}
	}
	return []uint16{s.ID}
}

// FrozenID returns the service ID under which the data plane must freeze this service. With SSH that is DirectID, because the
// data plane sees only the worker's connections to single servers.
func (s *Service) FrozenID() uint16 {
	if s.Config.SSH != nil {
		return s.DirectID
	}
	return s.ID
}

// Termination returns what the worker does for the connections with the service's ID.
func (s *Service) Termination() conn.Termination {
	switch {
	case s.Config.HasReencryptors():
		return conn.TerminationReencryptors
	case s.Config.HasTermination():
		return conn.TerminationClients
	}
	return conn.TerminationNone
}

// Find returns the index of the server with the given ID, or -1.
func (s *Service) Find(id uint16) int {
	return slices.IndexFunc(s.Servers, func(server Server) bool { return server.ID == id })
}

// ServerNames returns the names of the servers, in the order of the group.
func (s *Service) ServerNames() (names []string) {
	for _, server := range s.Servers {
		names = append(names, server.Name)
	}
	return names
}

// FullName returns SERVICE/SERVER for the server at the given index.
func (s *Service) FullName(server int) string { return s.Name + "/" + s.Servers[server].Name }

// ServerAddr returns the address and port of the program on the server at the given index.
func (s *Service) ServerAddr(server int) netip.AddrPort {
	return s.Config.ServerAddr(s.Servers[server].Server)
}

// ServerName returns the name of the server with the given ID, or "removed" if it is no longer in the configuration.
func (s *Service) ServerName(id uint16) string {
	if i := s.Find(id); i >= 0 {
		return s.Servers[i].Name
	}
	return "removed"
}

// NameOf returns the name of a server, even if it was removed or has moved. It returns "" for an unknown ID.
func (s *Service) NameOf(id uint16) string {
	if i := s.Find(id); i >= 0 {
		return s.Servers[i].Name
	}
	if i := slices.IndexFunc(s.RemovedServers, func(prev Server) bool { return prev.ID == id }); i >= 0 {
		return s.RemovedServers[i].Name
	}
	return ""
}

// ServerOf returns the name of a leg's server, or its address if it is no longer in the configuration.
func (s *Service) ServerOf(leg conn.Leg) string {
	if i := s.Find(leg.Server); i >= 0 {
		return s.Servers[i].Name
	}
	return leg.Addr.Addr().String()
}
