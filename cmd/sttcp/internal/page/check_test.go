package page

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/cmd/admin/events"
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

func TestReadCheck(t *testing.T) {
	read := func(h http.Handler) (Check, error) {
		server := httptest.NewServer(h)
		defer server.Close()
		return ReadCheck(t.Context(), server.Listener.Addr().String())
	}
	n := &node{}
	if got, err := read(New(n, events.NewBuffer())); err != nil || got != NewCheck(n.Status()) {
		t.Errorf("got %+v, %v", got, err)
	}
	for _, body := range []string{"", "<html>", "{}", `{"check": {}}`, `{"check": {"state": 4}}`} {
		if got, err := read(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, body) })); err == nil {
			t.Errorf("%q gives %+v", body, got)
		}
	}
}
