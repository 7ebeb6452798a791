package status

import (
	"fmt"
	"net/netip"
	"strings"

	"sttcp/proxy/servers/state"
	"sttcp/proxy/types/conn"
)

// differingOptions returns a finding that names the servers whose TCP options hold the other servers back.
func differingOptions(s *state.Service, isLocal func(netip.Addr) bool) (f Finding, ok bool) {
	if s.Config.EncryptsForServers() { // the worker has a separate connection to each server
		return Finding{}, false
	}
	var clauses []string
	for i, server := range s.Servers {
		if lacks := missingOptions(s, i, isLocal); len(lacks) > 0 {
			clauses = append(clauses, fmt.Sprintf("server %s has %s", server.Name, strings.Join(lacks, " and ")))
		}
	}
	if len(clauses) == 0 {
		return Finding{}, false
	}
	text := fmt.Sprintf("service %s offers new clients only what all its servers support, which can slow transfers: %s. "+
		"To fix it: give the servers the same TCP settings and MTU", s.Name, strings.Join(clauses, "; "))
	return Finding{Kind: OptionsDiffer, Service: s.Name, Text: text}, true
}

// missingOptions describes the TCP options that another server has, but the server at the given index does not. It ignores the MSS
// of a server on this host, because no network has the MTU of loopback.
func missingOptions(s *state.Service, server int, isLocal func(netip.Addr) bool) (lacks []string) {
	own := s.States[server].TCPOptions
	if !own.IsKnown() {
		return nil
	}
	var best conn.TCPOptions
	for i, other := range s.States {
		best.Flags |= other.TCPOptions.Flags
		if at := s.Latest().Servers[i].Address; !isLocal(at) && at.Is4() == s.Servers[server].Address.Is4() { // with the same MTU, IPv6 has a smaller MSS
			best.MSS = max(best.MSS, other.TCPOptions.MSS)
		}
	}
	missing := best.Flags &^ own.Flags
	if missing&conn.OptTs != 0 {
		lacks = append(lacks, "no TCP timestamps")
	}
	if missing&conn.OptSackOk != 0 {
		lacks = append(lacks, "no SACK")
	}
	if own.MSS < best.MSS {
		lacks = append(lacks, fmt.Sprintf("an MSS of %d instead of %d", own.MSS, best.MSS))
	}
	return lacks
}
