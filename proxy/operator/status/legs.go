package status

import (
	"fmt"
	"time"

	"sttcp/configs"
	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/servers/state"
)

// This file reports services whose setting `legs` does not suit their traffic.

// duplicateWrites returns the finding that both servers have executed unsafe HTTP requests; writes is their number. ok is
// false if there were none, if no more can occur, or if the operator has acknowledged the problem.
func duplicateWrites(s *state.Service, n connCounts, writes uint64) (f Finding, ok bool) {
	hasEnded := s.Config.Legs == 1 && n.TwoLegs == 0
	if writes == 0 || hasEnded || s.Config.AcceptsDuplicateWrites() {
		return Finding{}, false
	}
	remedy := fmt.Sprintf("set protocol: http and legs: 1; if each server has data of its own, so that both servers execute every write on purpose, "+
		"set stateful: true; if these requests change nothing, add acknowledge: [%s]", configs.NoteSharedState)
	if s.Config.Legs == 1 {
		remedy = fmt.Sprintf("end the %d connections that still have two legs (see sttcp connections); new connections have one leg", n.TwoLegs)
	}
	text := fmt.Sprintf("service %s: both servers execute every write, so a shared database receives it twice "+
		"(HTTP requests such as POST so far: %d). To fix it: %s", s.Name, writes, remedy)
	return Finding{Kind: DuplicateWrites, Service: s.Name, Text: text}, true
}

// streamsWithOneLeg returns the finding that WebSockets or event streams would die with their server. ok is false if there are none, or if
// the operator accepts that.
func streamsWithOneLeg(s *state.Service, n connCounts) (f Finding, ok bool) {
	if n.ReadStreams == 0 || s.Config.Acknowledges(configs.NoteNeedsTwoLegs) {
		return Finding{}, false
	}
	text := fmt.Sprintf("service %s: WebSockets and event streams that answer a GET would end with their server (open now: %d). To keep them, %s. "+
		"If their clients reconnect, add acknowledge: [%s]", s.Name, n.ReadStreams, inventory.TwoLegsRemedy, configs.NoteNeedsTwoLegs)
	return Finding{Kind: StreamsWithOneLeg, Service: s.Name, Text: text}, true
}

// differenceCountsFor is how long the finding stays after a resume has failed because the responses differed. It must expire,
// because no event shows that the cause is fixed.
const differenceCountsFor = time.Hour

// resumesDiffer returns the finding that a server could not continue another server's response. joins may be nil.
func resumesDiffer(s *state.Service, joins *JoinCounts) (f Finding, ok bool) {
	if joins == nil || time.Since(joins.Differences.LastAt) > differenceCountsFor {
		return Finding{}, false
	}
	text := fmt.Sprintf("service %s: %d responses could not continue on another server, which sent different bytes; "+
		"the last difference was in the %s. "+
		"To fix it: give all servers the same files with the same modification times, or cover a harmless header with compare.mask",
		s.Name, joins.Differences.Count, joins.Differences.Last)
	return Finding{Kind: ResumesDiffer, Service: s.Name, Text: text}, true
}
