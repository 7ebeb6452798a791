package page

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
)

func TestSummary(t *testing.T) {
	service := func(server, gateway status.ProtectionLevel) status.ServiceProtection {
		return status.ServiceProtection{Service: "web", Server: status.Protection{Survives: server}, Gateway: status.Protection{Survives: gateway}}
	}
	const yes, no, unknown = status.SurvivalYes, status.SurvivalNo, status.SurvivalUnknown
	safe, alone, elsewhere := service(yes, yes), service(yes, no), service(unknown, unknown)
	const served = " Clients are being served If a server fails, "
	const incomplete = "warning Protection is incomplete; "
	withStreams := service(status.SurvivalSafeRequests, yes)
	withStreams.Server.Streams = 3
	for _, c := range []struct {
		services []status.ServiceProtection
		finding  status.FindingKind
		want     string
	}{
		{[]status.ServiceProtection{safe, safe}, "", "good" + served + "the services would survive. If the gateway fails, the services would survive."},
		{[]status.ServiceProtection{alone}, "", "good" + served + "the service would survive. If the gateway fails, the service would not survive."},
		{[]status.ServiceProtection{alone}, status.NoStandby, incomplete + "clients are being served a finding"},
		{[]status.ServiceProtection{safe, service(status.SurvivalPartly, yes)}, "", incomplete + "all 2 services are being served Service web may"},
		{[]status.ServiceProtection{service(status.SurvivalUnverified, yes)}, "", incomplete + "clients are being served Service web may not"},
		{[]status.ServiceProtection{service(status.SurvivalOneLeg, yes)}, "", "good" + served + "the service would lose one server's connections"},
		{[]status.ServiceProtection{safe, elsewhere}, "", "good This gateway's clients are being served If a server fails, the service would"},
		{[]status.ServiceProtection{elsewhere}, "", "neutral Node g1 serves no clients now"},
		{nil, "", "good No service is configured"},
		{nil, status.NoStandby, incomplete + "no service is configured a finding"},
		{[]status.ServiceProtection{safe}, status.Refused, "bad Some clients are not being served"},
		{[]status.ServiceProtection{elsewhere}, status.NoActiveGateway, "bad This node knows of no active gateway"},
		{[]status.ServiceProtection{service(status.SurvivalSafeRequests, yes)}, "", "good" + served +
			"the service would survive. For web, only requests such as GET are retried. If the gateway fails, the service would survive."},
		{[]status.ServiceProtection{withStreams}, "", "good" + served + "the service would partially survive. " +
			"For web, only requests such as GET are retried. 3 WebSockets or event streams would end with their server. If the gateway"},
		{slices.Repeat([]status.ServiceProtection{service(status.SurvivalSafeRequests, yes)}, 4), "", "good" + served +
			"the services would survive. For 4 services, only"},
	} {
		s := summarize(admin.Status{Node: "g1", Protection: c.services, Findings: []status.Finding{{Kind: c.finding, Text: "a finding"}}})
		if got := fmt.Sprintln(s.Severity, s.Title, s.Detail); !strings.HasPrefix(got, c.want) {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

func TestFullResourceIsOutageIfItRefusesClients(t *testing.T) {
	for resource, want := range map[string]bool{"table": true, "ports": true, "worker": true, "store": false} {
		if got := summarize(admin.Status{Findings: []status.Finding{{Kind: status.Full, Resource: resource}}}).Severity == bad; got != want {
			t.Errorf("%s: outage is %t", resource, got)
		}
	}
}

func TestHeadlineBeginsWithFaults(t *testing.T) {
	outage := func(service string) status.Finding { return status.Finding{Kind: status.Outage, Service: service} }
	const served = "; all 2 services are being served"
	for _, c := range []struct {
		states   string // of s1, s2 and so on, first for web and then for api
		silent   bool
		findings []status.Finding
		want     string
		check    CheckState
	}{
		{states: "up up|up up", want: "Clients are being served"},
		{states: "down up|down up", want: "s1 is down" + served},
		{states: "down up|up up", want: "web/s1 is down" + served},
		{states: "drained stale down down", want: "s3 and s4 are down; s2 is stale; s1 is drained" + served},
		{states: "down down down down up", want: "4 servers are down" + served},
		{states: "up up", silent: true, findings: []status.Finding{{Kind: status.NoStandby, Text: "alone"}},
			want: "g2 is silent" + served, check: CheckWarning},
		{states: "down down", findings: []status.Finding{outage("web"), outage("web")},
			want: "s1 and s2 are down; service web is not being served", check: CheckCritical},
		{states: "up", findings: []status.Finding{outage("web"), outage("api")}, want: "2 of 2 services are not being served", check: CheckCritical},
	} {
		st := admin.Status{Findings: c.findings, Nodes: []cluster.Node{{Name: "g2", Alive: !c.silent}}}
		for _, name := range []string{"web", "api"} {
			yes := status.Protection{Survives: status.SurvivalYes}
			st.Services = append(st.Services, status.Service{Name: name})
			st.Protection = append(st.Protection, status.ServiceProtection{Service: name, Server: yes, Gateway: yes})
		}
		for i, states := range strings.Split(c.states, "|") {
			for j, state := range strings.Fields(states) {
				st.Servers = append(st.Servers, status.Server{Service: st.Services[i].Name, Name: fmt.Sprint("s", j+1), State: servers.State(state)})
			}
		}
		title, _ := Headline(st)
		if check := NewCheck(st); title != c.want || check.State != c.check || !strings.HasPrefix(check.Text, c.want) {
			t.Errorf("%s: got %q and %+v, want %q and %v", c.states, title, check, c.want, c.check)
		}
	}
}
