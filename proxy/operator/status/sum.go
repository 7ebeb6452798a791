package status

import (
	"cmp"
	"slices"
	"strings"

	"sttcp/proxy/servers"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/types/catalog"
)

// This file adds up what the gateways of a virtual IP with spread report about a service.

// ProtectionInputs contains one gateway's inputs for computing a service's protection and findings. Other nodes receive it as JSON.
type ProtectionInputs struct {
	Counts     connCounts         `json:"counts"`
	Redundancy servers.Redundancy `json:"redundancy"`
	IsTrying   bool               `json:"trying,omitempty"` // see triesServersThatAreDown
	// SlotConflicts counts the connections of other gateways that this gateway could not take over.
	SlotConflicts int `json:"slot_conflicts,omitempty"`
}

// stateOf returns as much of a service's state as protectionOf and findingsOf read.
func (i ProtectionInputs) stateOf(s *catalog.Service) *state.Service {
	return &state.Service{Service: s, Redundancy: i.Redundancy, States: []state.Server{{IsTried: i.IsTrying}}}
}

// ServiceView is the status of a service on one gateway, or on all.
type ServiceView struct {
	Gateway    string // "" in a sum
	Service    Service
	Servers    []Server
	Protection ServiceProtection
	Findings   []Finding // only in a sum
}

// Sum combines the views that several gateways have of a service. views must not be empty, and may be modified. The result has the
// protection of the weakest gateway. A non-nil gap explains why the views may be incomplete, and makes the protection unknown.
// slotConflicts is the total of ProtectionInputs.SlotConflicts, including the service's standbys.
func Sum(s *catalog.Service, views []ServiceView, slotConflicts int, gap error) ServiceView {
	sum := ServiceView{Service: views[0].Service, Protection: ServiceProtection{Service: s.Name, VirtualIP: s.VIP.Name}}
	for _, view := range views[1:] {
		sum.Service.add(view.Service)
	}
	for _, server := range views[0].Servers {
		server.Incomplete = gap != nil
		sum.Servers = append(sum.Servers, sumOfServer(server, views))
	}
	n := sum.Service.ProtectionInputs.Counts
	hasCompared := slices.ContainsFunc(views, ServiceView.hasCompared)
	withoutServer := func(v ServiceView) Protection {
		if isStarting := v.Protection.Server.Survives == SurvivalUnknown; isStarting {
			return v.Protection.Server
		}
		v.Service.ProtectionInputs.Redundancy.LacksComparison = v.Service.ProtectionInputs.Redundancy.LacksComparison && !hasCompared
		return protectionOf(v.Service.ProtectionInputs.stateOf(s), n)
	}
	var weakest ServiceView
	sum.Protection.Server, weakest = weakestOf(views, withoutServer)
	sum.Protection.Gateway = withoutGateway(views, slotConflicts)
	if sum.Protection.Server.Survives != SurvivalUnknown {
		sum.Findings = findingsOf(weakest.Service.ProtectionInputs.stateOf(s), sum.Protection.Server, n, sum.Service.DuplicateWrites, sum.Service.Joins)
	}
	if gap != nil {
		const help = "if this persists, see sttcp events on the gateways"
		sum.Protection.Server = Protection{Survives: SurvivalUnknown, Reason: gap.Error(), Help: help}
		sum.Protection.Gateway = sum.Protection.Server
	}
	sum.Service.setProtection(sum.Protection.Server)
	return sum
}

// withoutGateway returns whether a service would survive the loss of any of its gateways.
func withoutGateway(views []ServiceView, slotConflicts int) Protection {
	weakest, _ := weakestOf(views, func(v ServiceView) Protection { return v.Protection.Gateway })
	if weakest.Survives.IsAsConfigured() && slotConflicts > 0 {
		return Protection{Survives: SurvivalPartly, Reason: "another gateway is missing some connections", Help: "see the warnings of sttcp status"}
	}
	return weakest
}

// hasCompared reports whether a closed connection has shown the gateway that the servers give equal responses.
func (v ServiceView) hasCompared() bool {
	redundancy := v.Service.ProtectionInputs.Redundancy
	return redundancy.Protected && !redundancy.LacksComparison
}

// byStrength lists the values of ProtectionLevel from the weakest to the strongest.
var byStrength = []ProtectionLevel{
	SurvivalNo, SurvivalUnknown, SurvivalUnverified, SurvivalPartly, SurvivalOneLeg, SurvivalSafeRequests, SurvivalYes,
}

// CompareStrength orders protections from the weakest to the strongest.
func CompareStrength(a, b Protection) int {
	return cmp.Compare(slices.Index(byStrength, a.Survives), slices.Index(byStrength, b.Survives))
}

// weakestOf returns the weakest protection among the views, and the first view that has it.
func weakestOf(views []ServiceView, protection func(ServiceView) Protection) (Protection, ServiceView) {
	weakest := slices.MinFunc(views, func(a, b ServiceView) int { return CompareStrength(protection(a), protection(b)) })
	p := protection(weakest)
	p.Reason = where(views, func(v ServiceView) bool { return protection(v).Survives == p.Survives }) + p.Reason
	return p, weakest
}

// where returns a prefix for a reason, such as "on g1, g2: ", or "" if a condition holds on all gateways.
func where(views []ServiceView, holds func(ServiceView) bool) string {
	var names []string
	for _, v := range views {
		if holds(v) {
			names = append(names, v.Gateway)
		}
	}
	if len(names) == len(views) {
		return ""
	}
	return "on " + strings.Join(names, ", ") + ": "
}

// sumOfServer adds up the views of a server, starting from sum, the server's entry in the first view. The server is up only if it is up for
// all gateways.
func sumOfServer(sum Server, views []ServiceView) Server {
	isSame := func(s Server) bool { return s.Name == sum.Name }
	for _, v := range views[1:] {
		if i := slices.IndexFunc(v.Servers, isSame); i >= 0 {
			sum.add(v.Servers[i])
		}
	}
	agrees := func(v ServiceView) bool {
		return slices.ContainsFunc(v.Servers, func(s Server) bool { return isSame(s) && s.State == sum.State })
	}
	if sum.State != servers.Up {
		sum.Reason = where(views, agrees) + sum.Reason
	}
	return sum
}

func (s *Server) add(other Server) {
	s.Legs += other.Legs
	s.Primaries += other.Primaries
	s.WaitSeconds += other.WaitSeconds
	s.FailureCounts.add(other.FailureCounts)
	s.Responses = sumOfResponses(s.Responses, other.Responses)
	s.Healthy = s.Healthy && other.Healthy
	if s.State == servers.Up && other.State != servers.Up {
		s.State = other.State
		s.Reason = other.Reason
		s.Since = other.Since
	}
}

func (s *Service) add(other Service) {
	s.Connections += other.Connections
	s.ProtectedConnections += other.ProtectedConnections
	s.UnprotectedConnections += other.UnprotectedConnections
	s.HalfOpen += other.HalfOpen
	s.Queued += other.Queued
	s.Frozen = s.Frozen || other.Frozen
	s.LagLimitSeconds = max(s.LagLimitSeconds, other.LagLimitSeconds)
	s.IsLagLimitRaised = s.IsLagLimitRaised || other.IsLagLimitRaised
	s.Accepted += other.Accepted
	s.BytesIn += other.BytesIn
	s.BytesOut += other.BytesOut
	s.DuplicateWrites += other.DuplicateWrites
	s.Turns.Waits += other.Turns.Waits
	s.Turns.WaitSeconds += other.Turns.WaitSeconds
	s.Turns.Timeouts += other.Turns.Timeouts
	s.Drifts += other.Drifts
	s.Refused = sumByKey(s.Refused, other.Refused)
	s.Ended = sumByKey(s.Ended, other.Ended)
	s.FailureCounts.add(other.FailureCounts)
	s.Responses = sumOfResponses(s.Responses, other.Responses)
	s.ProtectionInputs.Counts.merge(other.ProtectionInputs.Counts)
	if s.Joins != nil && other.Joins != nil {
		s.Joins.add(*other.Joins)
	}
}

func (c *FailureCounts) add(other FailureCounts) {
	c.SavedRequests += other.SavedRequests
	c.FailedConnections += other.FailedConnections
}

func (j *JoinCounts) add(other JoinCounts) {
	j.Joined += other.Joined
	j.Failed = sumByKey(j.Failed, other.Failed)
	j.Sessions += other.Sessions
	j.JournalBytes += other.JournalBytes
	count := j.Differences.Count + other.Differences.Count
	if other.Differences.LastAt.After(j.Differences.LastAt) {
		j.Differences = other.Differences
	}
	j.Differences.Count = count
}

func (sum *connCounts) merge(other connCounts) {
	sum.HalfOpen += other.HalfOpen
	sum.Established += other.Established
	sum.Protected += other.Protected
	sum.Unprotected += other.Unprotected
	sum.Unverified += other.Unverified
	sum.Agreed += other.Agreed
	sum.ReadStreams += other.ReadStreams
	sum.WriteStreams += other.WriteStreams
	sum.TwoLegs += other.TwoLegs
	sum.ProtectedTwoLegs += other.ProtectedTwoLegs
	sum.BlockedPaths = slices.Concat(sum.BlockedPaths, other.BlockedPaths)
}

func sumByKey(all ...map[string]uint64) map[string]uint64 {
	sum := map[string]uint64{}
	for _, counters := range all {
		for key, n := range counters {
			sum[key] += n
		}
	}
	return sum
}
