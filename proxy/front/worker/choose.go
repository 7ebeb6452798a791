package worker

import (
	"sttcp/configs"
	"sttcp/proxy/balance"
	"sttcp/proxy/front"
)

// Choose implements front.Service. It leaves out servers that are full, unless the primary must wait for one.
func (s *service) Choose(caller front.Caller) (order []front.Server) {
	now := s.now.Load()
	request := balance.Request{Method: configs.Balance(now.settings.GetBalance()), Client: caller.From.Addr()}
	var candidates []balance.Candidate
	for i, server := range now.settings.GetServers() {
		keys := configs.Server{Name: server.Name, Weight: int(server.Weight), Backup: server.IsBackup, MaxConn: int(server.MaxLegs)}
		legs := s.plane.Legs(now.servers[i].ID)
		candidates = append(candidates, balance.Candidate{Server: keys, Index: i, State: now.servers[i].State, Legs: legs})
		if server.Id == now.settings.Primary {
			request.Primary = i
		}
	}
	s.turnsMu.Lock()
	defer s.turnsMu.Unlock()
	for _, picked := range balance.Pick(request, candidates, &s.turns) {
		order = append(order, now.servers[picked.Index])
	}
	return order
}
