package operator

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestAlerts gives the packaged alert rules to a real Prometheus. Switchovers must page nobody, and the loss of all gateways must.
func TestAlerts(t *testing.T) {
	if !labtest.Full() {
		t.Skip("it waits for the rules' own delays; set STTCP_FULL=1")
	}
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	w.Serve(world.TestServer(7))
	w.MustStart(rig.Config{
		Voters: []string{"g1", "g2"}, Extra: `admin: {metrics: "0.0.0.0:9780"}`,
		Services: []rig.Service{{Name: "svc", Ports: "7", Extra: "legs: 1"}},
	})
	p := startPrometheus(w)
	p.await(`count(sttcp_virtual_ip_active) == 2 and sum(sttcp_virtual_ip_active) == 1`)
	p.await(`absent(ALERTS)`)

	// If the standby is scraped just before a switchover, and the other gateway after it, then neither seems active.
	for range 2 {
		p.await(`time() - timestamp(sttcp_virtual_ip_active) < 1 and sttcp_virtual_ip_active == 0`)
		next := w.Standby().Host
		w.Operate("switchover", "front4")
		w.FindActive()
		p.await(fmt.Sprintf(`sttcp_virtual_ip_active{instance="%v:9780"} == 1 and on () sum(sttcp_virtual_ip_active) == 1`, next.Addr4()))
	}
	if fired := p.query(`max_over_time(ALERTS{alertstate="firing"}[1h])`); len(fired) > 0 {
		t.Errorf("alerts have fired although all is well: %s", fired)
	}

	for _, g := range w.Gateways {
		w.Must(g.Host.KillAll())
	}
	p.await(`count(ALERTS{alertname="SttcpDown", alertstate="firing"}) == 2`)
	p.await(`count(ALERTS{alertname="SttcpNoGateway", alertstate="firing", severity="critical"}) == 1`)
}

// prometheus is a Prometheus server that scrapes all gateways. Its methods end the test after an unexpected error.
type prometheus struct {
	*world.World
	host *lab.Host
}

func startPrometheus(w *world.World) prometheus {
	w.Helper()
	rules, err := filepath.Abs("../../../configs/package/alerts.yaml")
	w.Must(err)
	var targets []string
	for _, g := range w.Gateways {
		targets = append(targets, fmt.Sprintf(`"%v:9780"`, g.Host.Addr4()))
	}
	const config = `global: {scrape_interval: 5s, evaluation_interval: 200ms}
rule_files: [%q]
scrape_configs: [{job_name: sttcp, static_configs: [{targets: [%s]}]}]
`
	h := w.Lab.Host("s1")
	w.Must(os.WriteFile(h.File("prometheus.yml"), fmt.Appendf(nil, config, rules, strings.Join(targets, ", ")), 0o644))
	_, err = h.Start("prometheus", exec.Command("prometheus", "--config.file", h.File("prometheus.yml"), "--storage.tsdb.path", h.File("tsdb")))
	w.Must(err)
	w.Until("Prometheus to be ready", func() error {
		_, err := h.Run(w.Ctx, "curl", "-sSf", "http://127.0.0.1:9090/-/ready")
		return err
	})
	return prometheus{w, h}
}

// query returns the series that a PromQL expression gives now.
func (p prometheus) query(expression string) []json.RawMessage {
	p.Helper()
	out, err := p.host.Run(p.Ctx, "curl", "-sSf", "http://127.0.0.1:9090/api/v1/query", "--data-urlencode", "query="+expression)
	var response struct {
		Data struct{ Result []json.RawMessage }
	}
	p.Must(err, json.Unmarshal([]byte(out), &response))
	return response.Data.Result
}

// await waits until a PromQL expression gives a series.
func (p prometheus) await(expression string) {
	p.Helper()
	p.Until(expression, func() error {
		if len(p.query(expression)) == 0 {
			return fmt.Errorf("it gives nothing, and the alerts are %s", p.query("ALERTS"))
		}
		return nil
	})
}
