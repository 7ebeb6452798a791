package page

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"sttcp/cmd/admin"
	"sttcp/cmd/sttcp/internal/lists"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
	"sttcp/proxy/support/clientnet"
)

// This file words the first lines of the page, of `sttcp status` and of `sttcp status --check`.

// maxNames is the most names that the headline lists. It counts longer lists instead.
const maxNames = 3

// headline is the summary at the top of the page.
type headline struct {
	Severity severity `json:"tone"`
	Title    string   `json:"title"`
	Detail   string   `json:"detail"`
}

// Headline returns the page's verdict on a node. The title says what is wrong, and whether clients are served. The detail gives the
// reason, or what would survive a failure.
func Headline(st admin.Status) (title, detail string) {
	s := summarize(st)
	return s.Title, s.Detail
}

func summarize(st admin.Status) headline {
	faults := slices.Concat(describeServers(st.Servers), describeSilentNodes(st))
	// verdict puts the faults before the consequence for clients. It capitalizes nothing else, because names are case-sensitive.
	verdict := func(tone severity, consequence, detail string) headline {
		if len(faults) == 0 {
			consequence = strings.ToUpper(consequence[:1]) + consequence[1:]
		}
		return headline{tone, strings.Join(append(faults, consequence), "; "), detail}
	}
	if i := slices.IndexFunc(st.Findings, isOutage); i >= 0 {
		return verdict(bad, describeOutage(st), st.Findings[i].Text)
	}
	// A gateway that this node does not hear from, or that has not joined the cluster yet, may be serving the clients.
	if i := slices.IndexFunc(st.Findings, func(f status.Finding) bool { return f.Kind == status.NoActiveGateway }); i >= 0 {
		return verdict(bad, "this node knows of no active gateway for some clients", st.Findings[i].Text)
	}
	if f, exists := status.FindingWith(status.SeverityUnknown, st.Findings); exists {
		return verdict(warning, "the state of some clients is unknown", f.Text)
	}
	here := slices.DeleteFunc(slices.Clone(st.Protection), func(p status.ServiceProtection) bool {
		return p.Server.Survives == status.SurvivalUnknown
	})
	lacksServices := len(st.Protection) == 0 && st.Role != admin.RoleWitness // a witness's file may omit them
	if len(here) == 0 && !lacksServices {
		return verdict(neutral, "node "+st.Node+" serves no clients now", "Only the active gateway knows whether a service would survive.")
	}
	tone, gap := good, gapInProtection(st)
	if gap != "" && len(faults) == 0 {
		faults = []string{"Protection is incomplete"}
	}
	served := "clients are being served"
	if len(faults) > 0 {
		tone = warning
	}
	switch {
	case lacksServices:
		return verdict(tone, "no service is configured", cmp.Or(gap, "The active gateway only holds the virtual IPs."))
	case len(here) < len(st.Protection):
		served = "this gateway's clients are being served"
	case len(faults) > 0 && len(here) > 1:
		served = fmt.Sprintf("all %d services are being served", len(here))
	}
	return verdict(tone, served, cmp.Or(gap, describeProtection(here, len(st.Shares) > 0)))
}

// describeServers returns a clause for each state other than "up" that a server has, such as "s1 and s2 are down". A server appears as
// SERVICE/NAME if its state depends on the service.
func describeServers(all []status.Server) (clauses []string) {
	stateOf, isMixed := map[string]servers.State{}, map[string]bool{}
	for _, s := range all {
		if other, exists := stateOf[s.Name]; exists && other != s.State {
			isMixed[s.Name] = true
		}
		stateOf[s.Name] = s.State
	}
	names := map[servers.State][]string{}
	for _, s := range all {
		name := s.Name
		if isMixed[name] {
			name = s.Service + "/" + name
		}
		names[s.State] = append(names[s.State], name)
	}
	for _, state := range []servers.State{servers.Down, servers.Stale, servers.Diverged, servers.InMaint, servers.Drained} {
		if len(names[state]) > 0 {
			clauses = append(clauses, subject(names[state], "servers")+" "+string(state))
		}
	}
	return clauses
}

// describeSilentNodes returns a clause about the nodes that this node does not hear from, if there are any.
func describeSilentNodes(st admin.Status) []string {
	var names []string
	for _, n := range st.Nodes {
		if !n.Alive {
			names = append(names, n.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []string{subject(names, "nodes") + " silent"}
}

// describeOutage returns a clause about the clients that are not being served.
func describeOutage(st admin.Status) string {
	var services []string
	for _, f := range st.Findings {
		if isOutage(f) {
			services = append(services, f.Service)
		}
	}
	slices.Sort(services)
	services = slices.Compact(services)
	switch {
	case slices.Contains(services, ""):
		return "some clients are not being served"
	case len(services) == 1:
		return "service " + services[0] + " is not being served"
	}
	return fmt.Sprintf("%d of %d services are not being served", len(services), len(st.Services))
}

// subject returns the start of a clause about at least one name: "s1 is", "s1 and s2 are" or "5 servers are".
func subject(names []string, plural string) string {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	last := len(names) - 1
	switch {
	case last == 0:
		return names[0] + " is"
	case len(names) > maxNames:
		return fmt.Sprintf("%d %s are", len(names), plural)
	}
	return strings.Join(names[:last], ", ") + " and " + names[last] + " are"
}

// isOutage reports whether a finding shows that clients are not being served. NoActiveGateway does not, see summarize.
func isOutage(f status.Finding) bool {
	return f.Kind.Severity() == status.SeverityCritical && f.Kind != status.NoActiveGateway || clientnet.RefusesClients(f.Resource)
}

// describeProtection returns the sentences about what some services would survive.
func describeProtection(services []status.ServiceProtection, isSpread bool) string {
	var ofServer, ofGateway []status.ProtectionLevel
	var retrying []string
	streams := 0
	for _, p := range services {
		if p.Server.Survives == status.SurvivalSafeRequests { // separate sentences explain the limitations
			retrying = append(retrying, p.Service)
			streams += p.Server.Streams
			p.Server.Survives = status.SurvivalYes
			if p.Server.Streams > 0 {
				p.Server.Survives = status.SurvivalPartly
			}
		}
		ofServer = append(ofServer, p.Server.Survives)
		ofGateway = append(ofGateway, p.Gateway.Survives)
	}
	which := "the"
	if isSpread {
		which = "a"
	}
	return fmt.Sprintf("If a server fails, %s.%s If %s gateway fails, %s.",
		describeOutcomes(ofServer), describeRetries(retrying)+describeStreams(streams), which, describeOutcomes(ofGateway))
}

// describeRetries returns a space and a sentence about the services that retry only safe requests, or "" if there are none.
func describeRetries(services []string) string {
	which := strings.Join(services, ", ")
	switch {
	case len(services) == 0:
		return ""
	case len(services) > maxNames:
		which = fmt.Sprintf("%d services", len(services))
	}
	return " For " + which + ", only requests such as GET are retried."
}

// describeStreams returns a space and a sentence about the streams that would end with their server, or "" if there are none.
func describeStreams(count int) string {
	switch count {
	case 0:
		return ""
	case 1:
		return " One WebSocket or event stream would end with its server."
	}
	return fmt.Sprintf(" %d WebSockets or event streams would end with their server.", count)
}

// gapInProtection names a loss that a service of this gateway should survive but may not, with the reason. It returns "" if the
// services have all the protection that their configuration can give.
func gapInProtection(st admin.Status) string {
	for _, p := range st.Protection {
		service := lists.Find(st.Services, func(s status.Service) bool { return s.Name == p.Service })
		shouldSurviveGateway := len(st.Nodes) > 0 && service.Termination == ""
		switch {
		case p.Server.Survives == status.SurvivalUnknown: // another gateway serves it
		case !p.Server.Survives.IsAsConfigured():
			return fmt.Sprintf("Service %s may not survive the loss of a server: %s", p.Service, p.Server.Reason)
		case shouldSurviveGateway && !p.Gateway.Survives.IsAsConfigured():
			return fmt.Sprintf("Service %s may not survive the loss of the gateway: %s", p.Service, p.Gateway.Reason)
		}
	}
	// With termination, open connections die with the gateway anyway, but new clients still need a standby.
	f, _ := status.FindingWith(status.SeverityWarning, st.Findings)
	return f.Text
}

// outcomes has the headline's wording for the values of status.ProtectionLevel, in the order in which the headline lists them.
var outcomes = []struct {
	protectionLevel status.ProtectionLevel
	predicate       string
}{
	{status.SurvivalYes, "would survive"},
	{status.SurvivalOneLeg, "would lose one server's connections, as configured"},
	{status.SurvivalPartly, "would partially survive"},
	{status.SurvivalUnverified, "may not survive"},
	{status.SurvivalUnknown, "may or may not survive"},
	{status.SurvivalNo, "would not survive"},
}

// describeOutcomes returns a clause that describes what would happen to some services, such as "2 services would survive; 1 would not
// survive".
func describeOutcomes(services []status.ProtectionLevel) string {
	counts := map[status.ProtectionLevel]int{}
	for _, protectionLevel := range services {
		counts[protectionLevel]++
	}
	var clauses []string
	for _, outcome := range outcomes {
		switch n := counts[outcome.protectionLevel]; {
		case n == 0:
		case len(services) == 1:
			return "the service " + outcome.predicate
		case n == len(services):
			return "the services " + outcome.predicate
		case len(clauses) == 0:
			clauses = append(clauses, fmt.Sprintf("%d of %d services %s", n, len(services), outcome.predicate))
		default:
			clauses = append(clauses, fmt.Sprintf("%d %s", n, outcome.predicate))
		}
	}
	return strings.Join(clauses, "; ")
}
