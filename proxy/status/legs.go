package status

import (
	"fmt"

	"sttcp/configs"
	"sttcp/proxy/catalog"
	"sttcp/proxy/datapath"
)

// DuplicateWriters returns a finding for each service whose two servers have executed the same unsafe HTTP request, and
// would do so again. traffic contains the data plane's counters by the ID of the service.
func DuplicateWriters(services []*catalog.Service, census Census, traffic map[uint16]datapath.Traffic) (out []Finding) {
	for _, s := range services {
		writes := traffic[s.ID].DuplicateWrites
		if writes == 0 || s.Config.AcceptsDuplicateWrites() {
			continue
		}
		remedy := remedyForWrites(s, census)
		if remedy == "" {
			continue
		}
		text := fmt.Sprintf("service %s: both servers execute every write, so a shared database gets it twice "+
			"(HTTP requests such as POST so far: %d). To fix it: %s", s.Name, writes, remedy)
		out = append(out, Finding{Kind: DuplicateWrites, Service: s.Name, Text: text})
	}
	return out
}

// remedyForWrites returns what keeps a service's writes from reaching two servers, or "" if none does any more.
func remedyForWrites(s *catalog.Service, census Census) string {
	if s.Config.Legs == 2 {
		return "set protocol: http and legs: 1; if each server has data of its own, add acknowledge: [" +
			string(configs.NoteSharedState) + "]"
	}
	older := 0 // a reload has changed the number of legs since these were opened
	census(func(c datapath.Connection, n int) {
		hasTwoLegs := len(c.Legs) == 2 && c.Legs[0].Up && c.Legs[1].Up
		if c.Service == s.ID && c.State == datapath.StateOpen && hasTwoLegs {
			older += n
		}
	})
	if older == 0 {
		return ""
	}
	return fmt.Sprintf("end the %d connections that still have two legs, see sttcp connections; new ones have one", older)
}
