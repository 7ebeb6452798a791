package cli

import (
	"testing"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/proxy/operator/status"
)

func TestCheckProtection(t *testing.T) {
	const yes, no, unknown = status.SurvivalYes, status.SurvivalNo, status.SurvivalUnknown
	for name, c := range map[string]struct {
		server, gateway status.ProtectionLevel
		nodes           int
		termination     string
		finding         status.FindingKind
		want            nagiosState
	}{
		"protected":        {yes, yes, 2, "", "", pluginOK},
		"as configured":    {status.SurvivalOneLeg, no, 0, "", status.NoCluster, pluginOK},
		"tls":              {yes, no, 2, "tls", "", pluginOK},
		"tls, no standby":  {yes, no, 2, "tls", status.NoStandby, pluginWarning},
		"local server":     {status.SurvivalOneLeg, status.SurvivalOneLeg, 2, "", "", pluginOK},
		"no backup":        {no, yes, 2, "", "", pluginWarning},
		"unverified":       {status.SurvivalUnverified, yes, 2, "", "", pluginWarning},
		"impaired standby": {yes, unknown, 2, "", "", pluginWarning},
		"no server":        {no, yes, 2, "", status.NoHealthyServer, pluginCritical},
		"no gateway":       {unknown, unknown, 2, "", status.NoActiveGateway, pluginCritical},
		"on a standby":     {unknown, unknown, 2, "", "", pluginUnknown},
		"silent shard":     {yes, yes, 2, "", status.Incomplete, pluginUnknown},
	} {
		got := checkProtection(admin.Status{
			Nodes: make([]cluster.Node, c.nodes), Services: []status.Service{{Termination: c.termination}},
			Findings: []status.Finding{{Kind: c.finding}},
			Protection: []status.ServiceProtection{
				{Server: status.Protection{Survives: c.server}, Gateway: status.Protection{Survives: c.gateway}},
			},
		})
		if got.state != c.want {
			t.Errorf("%s: got %v (%s), want %v", name, got.state, got.text, c.want)
		}
	}
}
