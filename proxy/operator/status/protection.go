package status

import (
	"cmp"
	"fmt"
	"slices"

	"sttcp/configs"
	"sttcp/proxy/servers"
	"sttcp/proxy/servers/state"
)

// ServiceProtection describes what would happen to a service's connections if a server or the active gateway were lost now. `sttcp status`
// and the status page both show it unchanged.
type ServiceProtection struct {
	Service   string     `json:"service"`
	VirtualIP string     `json:"virtual_ip"`
	Server    Protection `json:"server"`
	Gateway   Protection `json:"gateway"`
}

// Protection describes whether a service's connections would survive one kind of loss.
type Protection struct {
	Survives ProtectionLevel `json:"survives"`
	Reason   string          `json:"reason,omitempty"` // human-readable; never empty unless Survives is SurvivalYes
	Help     string          `json:"help,omitempty"`   // a command or a change that helps, if there is one
	// Streams is the number of open WebSockets and event streams that would end, although Survives is SurvivalSafeRequests.
	Streams int `json:"streams,omitempty"`
}

// ProtectionLevel is the short form of a Protection.
type ProtectionLevel string

// The values of ProtectionLevel.
const (
	SurvivalYes          ProtectionLevel = "yes"
	SurvivalSafeRequests ProtectionLevel = "safe_requests" // one leg with resume: idle connections and safe requests would survive
	SurvivalOneLeg       ProtectionLevel = "one_leg"       // a connection dies with its server, as the configuration intends
	SurvivalPartly       ProtectionLevel = "partly"        // new connections would survive, but some open ones would not
	SurvivalNo           ProtectionLevel = "no"
	SurvivalUnverified   ProtectionLevel = "unverified" // no problem is known, but the gateway has no evidence yet
	SurvivalUnknown      ProtectionLevel = "unknown"    // this node cannot tell
)

// IsAsConfigured reports whether a service has all the protection that its configuration can give.
func (l ProtectionLevel) IsAsConfigured() bool {
	return l == SurvivalYes || l == SurvivalSafeRequests || l == SurvivalOneLeg
}

// isProtected reports whether new connections would survive.
func (l ProtectionLevel) isProtected() bool {
	return l == SurvivalYes || l == SurvivalSafeRequests || l == SurvivalPartly
}

// setProtection sets a service's protection, and the fields that repeat it.
func (s *Service) setProtection(p Protection) {
	s.Protection = p
	s.Protected = p.Survives.isProtected()
	s.Unverified = p.Survives == SurvivalUnverified
	s.Unprotected = ""
	s.Help = ""
	if !s.Protected {
		s.Unprotected = p.Reason
		s.Help = p.Help
	}
}

// protectionOf returns what the loss of a server would mean for a service. Its status, findings and metrics are derived from this.
func protectionOf(s *state.Service, n connCounts) Protection {
	p := s.Redundancy
	awaitsPromotion := p.MayHaveReplica && s.Config.Session.Framing != configs.FramingHTTP // a failing web server is not a replica
	switch {
	case len(n.BlockedPaths) > 0 && !p.Out:
		return Protection{
			Survives: SurvivalNo, Reason: describeBlocked(n.BlockedPaths), Help: "check that routes and firewalls cover all source_addresses",
		}
	case s.Resumes() && p.Protected:
		return Protection{Survives: SurvivalSafeRequests, Reason: describeResume(n) + describeOlder(n), Streams: n.ReadStreams + n.WriteStreams}
	case s.Config.Traits().WritesTo == configs.OneServer && (p.Protected || awaitsPromotion):
		return Protection{Survives: SurvivalOneLeg, Reason: describeOneLeg(s) + describeOlder(n)}
	case p.Unverified:
		return Protection{Survives: SurvivalUnverified, Reason: p.Reason, Help: p.Help}
	case !p.Protected:
		return Protection{Survives: SurvivalNo, Reason: p.Reason, Help: p.Help}
	case n.Unprotected > n.Unverified:
		return Protection{
			Survives: SurvivalPartly,
			Reason:   fmt.Sprintf("new connections would survive, but %d of %d open ones would not", n.Unprotected, n.Established),
			Help:     "sttcp connections --service " + s.Name + " gives the reasons",
		}
	case p.LacksComparison && n.Agreed == 0:
		reason := cmp.Or(p.LastDifference, "no response has been compared yet")
		return Protection{Survives: SurvivalUnverified, Reason: reason, Help: "wait for a client to use the service"}
	case n.Unverified > 0:
		return Protection{
			Survives: SurvivalPartly,
			Reason:   fmt.Sprintf("new connections would survive, but %d of %d open ones are unverified", n.Unverified, n.Established),
			Help:     "sttcp connections --service " + s.Name + " gives the reasons",
		}
	}
	return Protection{Survives: SurvivalYes}
}

// describeBlocked names the first blocked path. The log lists all paths.
func describeBlocked(paths []BlockedPath) string {
	text := fmt.Sprintf("server %s does not reply to the shard %v, whose clients cannot use it", paths[0].Server, paths[0].Shard)
	if len(paths) > 1 {
		text += fmt.Sprintf(" (%d paths are blocked, see sttcp events on the gateways)", len(paths))
	}
	return text
}

// describeResume describes what happens to the clients of a resuming service when their server fails.
func describeResume(n connCounts) string {
	const rule = "idle connections move, and another server repeats GET, HEAD and OPTIONS; " +
		"a response in progress survives if the other server sends the same bytes; a write in flight fails"
	if n.Unprotected > 0 {
		return fmt.Sprintf("%s; %d of %d open connections would not survive right now", rule, n.Unprotected, n.Established)
	}
	return rule
}

// describeOlder returns a clause about the connections that kept two legs after a reload to one leg, or "".
func describeOlder(n connCounts) string {
	if n.TwoLegs == 0 {
		return ""
	}
	return fmt.Sprintf("; %d older connections still have two legs, so both servers execute their writes", n.TwoLegs)
}

// describeOneLeg describes what happens to the clients of a service with one leg when their server fails.
func describeOneLeg(s *state.Service) string {
	switch {
	case !s.Redundancy.Protected:
		return "a connection ends with its server, and new ones wait until another server passes its check"
	case s.Config.Traits().MovesOnFailure:
		return "a request fails with its server; idle connections move to another one if they can"
	}
	return "a connection ends with its server, and new ones go to another one"
}

func triesServersThatAreDown(s *state.Service) bool {
	return slices.ContainsFunc(s.States, func(server state.Server) bool { return server.IsTried })
}

// sorryServerInUse returns the name of a sorry server that is up, or "".
func sorryServerInUse(s *state.Service) string {
	for i, server := range s.Servers {
		if server.IsSorryServer() && server.Weight > 0 && s.States[i].State == servers.Up {
			return server.Name
		}
	}
	return ""
}

// findingOf returns a service's protection as a finding. ok is false if an operator need not do anything.
func findingOf(s *state.Service, p Protection, n connCounts) (f Finding, ok bool) {
	isServedElsewhere := s.IsStandby && !s.Spreads
	kind, problem := Unprotected, "would not survive the loss of a server"
	switch {
	case isServedElsewhere || p.Survives.IsAsConfigured():
		return Finding{}, false
	case s.Redundancy.Out && sorryServerInUse(s) != "":
		kind = NoHealthyServer
		problem = "sends new clients to its spare " + sorryServerInUse(s)
	case s.Redundancy.Out && triesServersThatAreDown(s):
		kind = NoHealthyServer
		problem = "has no healthy server, so new clients are sent to servers that are down"
	case s.Redundancy.Out:
		kind = Outage
		problem = "cannot serve new clients"
	case len(n.BlockedPaths) > 0:
		kind = ShardBlocked
	case p.Survives == SurvivalUnverified:
		kind = Unverified
		problem = "may not survive the loss of a server"
	case p.Survives == SurvivalPartly:
		kind = UnprotectedConnections
		problem = "would only partly survive the loss of a server"
	}
	return Finding{Kind: kind, Service: s.Name, Text: fmt.Sprintf("service %s %s: %s. To fix it: %s", s.Name, problem, p.Reason, p.Help)}, true
}
