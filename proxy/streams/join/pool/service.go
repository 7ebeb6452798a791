// Package pool chooses the server for a connection's new leg, and makes the connection wait while no server has room. It
// ranks the servers with package balance, backs off after failed joins, and limits the logins at each server.
//
// Package join explains the terms, and its lock guards all state here.
package pool

import (
	"net/netip"
	"time"

	"sttcp/proxy/servers/balance"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// DataPlane is the part of the data plane that reports the servers' load.
type DataPlane interface {
	// Legs returns the number of a server's legs, including those that are joining.
	Legs(server uint16) int
	// QueuedSince returns the arrival time of the oldest new client queued at a maxconn, or zero if there is none.
	QueuedSince(service uint16) time.Time
	// DirectConnections returns the connections from the local TLS proxies (tls.servers) to a server, by client address. It
	// is slow.
	DirectConnections(server uint16) map[netip.AddrPort]conn.ID
	// Active returns the ID of the server that is the first choice for a service's new connections.
	Active(service uint16) uint16
}

// Service is the state of a service with a session, together with the joiner's state for its servers.
type Service struct {
	*state.Service           // the last state with a relevant change; only Joiner.UpdateService replaces it
	ServerStates   []*Server // in the order of Servers
	ClosesIdle     bool      // the gateway is stopping; see Joiner.CloseIdle
	WaitQueue      MaxconnQueue

	plane      DataPlane
	roundRobin balance.RoundRobin
}

// New returns a Service whose servers are all considered down.
func New(described *catalog.Service, plane DataPlane) *Service {
	s := &Service{Service: state.Undecided(described), plane: plane}
	s.WaitQueue.service = s
	for _, each := range described.Servers {
		s.ServerStates = append(s.ServerStates, &Server{Server: each})
	}
	return s
}

// Member returns the server with the given ID, or nil.
func (s *Service) Member(id uint16) *Server {
	if i := s.Find(id); i >= 0 {
		return s.ServerStates[i]
	}
	return nil
}

// StateOf returns the state of the server with the given ID, such as up, down or drained.
func (s *Service) StateOf(id uint16) conn.ServerState { return s.Server(id).Use }

// MoveServer replaces the server at index i, because its host name resolves to a new address. Running joins to the old
// address continue.
func (s *Service) MoveServer(i int) {
	s.ServerStates[i].wakeQueued(s.ServerStates[i].queue.Len())
	s.ServerStates[i] = &Server{Server: s.Servers[i], IsGone: s.States[i].Use.IsFailing()}
}

// BeginAnew resets the backoffs of all servers. Call ServerChoice.BeginAnew for each connection too.
func (s *Service) BeginAnew() {
	for _, each := range s.ServerStates {
		each.EndPause()
	}
}

// ResetSchedule restarts the round robin when a server returns. Otherwise the server that missed its turns would get two in a
// row, which skews a small pool.
func (s *Service) ResetSchedule() { s.roundRobin = balance.RoundRobin{} }

// PoolHash returns a number that changes when a reload adds a server or changes a weight. All gateways compute the same number.
func (s *Service) PoolHash() (sum uint32) {
	for _, each := range s.Servers {
		sum += balance.ServerHash(each.Name) * uint32(each.Weight)
	}
	return sum | 1
}

// DirectConnections is like DataPlane.DirectConnections, but reuses a result that is younger than maxAge.
func (s *Service) DirectConnections(now time.Time, to *Server, maxAge time.Duration) map[netip.AddrPort]conn.ID {
	if now.Sub(to.directAt) >= maxAge {
		to.direct = s.plane.DirectConnections(to.ID)
		to.directAt = now
	}
	return to.direct
}
