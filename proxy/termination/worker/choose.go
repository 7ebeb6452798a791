package worker

import (
	"sttcp/configs"
	"sttcp/proxy/servers/balance"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// Choose implements termination.Service. It omits servers that are full, unless the primary must wait for one.
func (s *service) Choose(realClient conn.RealClient) (order []catalog.Server) {
	now := s.now.Load()
	if now.settings == nil {
		return nil
	}
	request := balance.Request{Method: configs.Balance(now.settings.Balance), AllBackups: now.settings.AllBackups, Client: realClient.From.Addr()}
	var candidates []balance.Candidate
	for i, server := range now.servers {
		legs := s.plane.Legs(server.ID)
		candidates = append(candidates, balance.Candidate{Server: server, Index: i, State: now.states[i], Legs: legs})
		if uint32(server.ID) == now.settings.Primary {
			request.Primary = i
		}
	}
	s.scheduleMu.Lock()
	defer s.scheduleMu.Unlock()
	for _, picked := range balance.Pick(request, candidates, &s.roundRobin) {
		order = append(order, picked.Server)
	}
	return order
}
