package page

import (
	"testing"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/proxy/operator/status"
)

func TestCheck(t *testing.T) {
	const yes, no, unknown = status.SurvivalYes, status.SurvivalNo, status.SurvivalUnknown
	for name, c := range map[string]struct {
		server, gateway status.ProtectionLevel
		nodes           int
		termination     string
		finding         status.FindingKind
		want            CheckState
	}{
		"protected":        {yes, yes, 2, "", "", CheckOK},
		"as configured":    {status.SurvivalOneLeg, no, 0, "", status.NoCluster, CheckOK},
		"tls":              {yes, no, 2, "tls", "", CheckOK},
		"tls, no standby":  {yes, no, 2, "tls", status.NoStandby, CheckWarning},
		"local server":     {status.SurvivalOneLeg, status.SurvivalOneLeg, 2, "", "", CheckOK},
		"no backup":        {no, yes, 2, "", "", CheckWarning},
		"unverified":       {status.SurvivalUnverified, yes, 2, "", "", CheckWarning},
		"impaired standby": {yes, unknown, 2, "", "", CheckWarning},
		"no server":        {no, yes, 2, "", status.NoHealthyServer, CheckCritical},
		"no gateway":       {unknown, unknown, 2, "", status.NoActiveGateway, CheckCritical},
		"on a standby":     {unknown, unknown, 2, "", "", CheckUnknown},
		"silent shard":     {yes, yes, 2, "", status.Incomplete, CheckUnknown},
	} {
		got := NewCheck(admin.Status{
			Nodes: make([]cluster.Node, c.nodes), Services: []status.Service{{Termination: c.termination}},
			Findings: []status.Finding{{Kind: c.finding, Text: "a finding"}},
			Protection: []status.ServiceProtection{
				{Server: status.Protection{Survives: c.server}, Gateway: status.Protection{Survives: c.gateway}},
			},
		})
		if got.State != c.want {
			t.Errorf("%s: got %v (%s), want %v", name, got.State, got.Text, c.want)
		}
	}
}
