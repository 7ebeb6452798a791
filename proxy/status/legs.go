package status

import (
	"fmt"

	"sttcp/configs"
	"sttcp/proxy/state"
	"sttcp/proxy/survey"
)

// This file has the findings that a service's number of legs does not suit its clients.

// duplicateWrites returns the finding that two servers have executed so many unsafe HTTP requests. ok is false if there were
// none, if there will be no further ones, or if the operator accepts them.
func duplicateWrites(s *state.Service, n counts, writes uint64) (f Finding, ok bool) {
	hasEnded := s.Config.Legs == 1 && n.TwoLegs == 0
	if writes == 0 || hasEnded || s.Config.AcceptsDuplicateWrites() {
		return Finding{}, false
	}
	remedy := fmt.Sprintf("set protocol: http and legs: 1; if each server has data of its own, add acknowledge: [%s]", configs.NoteSharedState)
	if s.Config.Legs == 1 {
		remedy = fmt.Sprintf("end the %d connections that still have two legs, see sttcp connections; new ones have one", n.TwoLegs)
	}
	text := fmt.Sprintf("service %s: both servers execute every write, so a shared database gets it twice "+
		"(HTTP requests such as POST so far: %d). To fix it: %s", s.Name, writes, remedy)
	return Finding{Kind: DuplicateWrites, Service: s.Name, Text: text}, true
}

// streamsWithOneLeg returns the finding that WebSockets or event streams would end with their server. ok is false if there
// are none, or if the operator accepts that.
func streamsWithOneLeg(s *state.Service, n counts) (f Finding, ok bool) {
	if n.Streams == 0 || s.Config.Acknowledges(configs.NoteNeedsTwoLegs) {
		return Finding{}, false
	}
	text := fmt.Sprintf("service %s: %d WebSockets or event streams would end with their server. To keep them, %s. "+
		"If their clients reconnect, add acknowledge: [%s]", s.Name, n.Streams, survey.TwoLegsRemedy, configs.NoteNeedsTwoLegs)
	return Finding{Kind: StreamsWithOneLeg, Service: s.Name, Text: text}, true
}
