package backend

import (
	"strings"
	"testing"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/configs"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
)

// TestProtection changes one thing at a time in a cluster whose service would survive both losses.
func TestProtection(t *testing.T) {
	var st admin.Status
	var vip *cluster.VirtualIP
	var web *status.Service
	var standby, witness *cluster.Node
	var neighbour *configs.Service // another service of the virtual IP
	var s1, s2, s3 *status.Server  // s3 is a backup server
	var keysOfS3 *configs.Server
	level := func(l status.ProtectionLevel) { web.Protection = status.Protection{Survives: l, Reason: "why"} }
	const alsoRuns = ": its machine also runs server "
	for _, c := range []struct {
		name            string
		change          func()
		server, gateway string // the beginning of "SURVIVAL: REASON"
	}{
		{"nothing", func() {}, "yes", "yes"},
		{"no backup", func() { web.Protection = status.Protection{Survives: status.SurvivalNo, Reason: "s2 is down"} }, "no: s2 is down", "yes"},
		{"tls", func() { web.Termination = "tls" }, "yes", "no: its TLS is terminated by the gateway"},
		{"no cluster", func() { st.Nodes, vip.Synced = nil, []string{"g1"} }, "yes", "no: there is no second gateway"},
		{"standby not in sync", func() { vip.Synced = []string{"g1"} }, "yes", "no: no second gateway is in sync"},
		{"standby dead", func() { standby.Alive = false }, "yes", "no: no second gateway is in sync"},
		{"standby unplugged", func() { vip.LessEligible = []string{"g2"} }, "yes", "unknown: the standby g2 has no link"},
		{"other configuration", func() { standby.ConfigMatches = false }, "yes", "unknown: the standby g2 has a different"},
		{"smaller table", func() { standby.MaxConnections = 1 }, "yes", "unknown: the standby g2 has a different"},
		{"witness dead", func() { witness.Alive = false }, "yes", "yes"},
		{"stateful", func() { neighbour.Stateful = true }, "yes", "yes"},
		{"stateful, witness dead", func() { neighbour.Stateful, witness.Alive = true, false }, "yes", "no: its virtual IP has a stateful"},
		{"one of two legs is local", func() { s1.IsLocal = true }, "yes", "yes"},
		{"both legs can be local", func() { s1.IsLocal, s2.IsLocal = true, true }, "yes", "partly" + alsoRuns + "s1, s2"},
		{"only a sorry server is remote", func() { s1.IsLocal, s2.IsLocal, keysOfS3.Check = true, true, false }, "yes", "no" + alsoRuns + "s1, s2"},
		{"all are local", func() { s1.IsLocal, s2.IsLocal, s3.IsLocal = true, true, true }, "yes", "no" + alsoRuns + "s1, s2, s3"},
		{"local without a backup", func() { s1.IsLocal = true; level(status.SurvivalNo) }, "no", "no" + alsoRuns + "s1, and why"},
		{"the only leg is local", func() { s1.IsLocal = true; level(status.SurvivalOneLeg) }, "one_leg", "one_leg" + alsoRuns + "s1"},
		{"local with resume", func() { s1.IsLocal = true; level(status.SurvivalSafeRequests) }, "safe_requests", "one_leg"},
		{"local but down", func() { s1.IsLocal, s1.State = true, servers.Down; level(status.SurvivalNo) }, "no", "yes"},
		{"idle local backup", func() { s3.IsLocal = true; level(status.SurvivalOneLeg) }, "one_leg", "yes"},
		{"busy local backup", func() { s3.IsLocal, s3.Legs = true, 1; level(status.SurvivalOneLeg) }, "one_leg", "one_leg"},
		{"local in another service", func() { s1.IsLocal, s1.Service = true, "db"; level(status.SurvivalOneLeg) }, "one_leg", "yes"},
		{"on a standby", func() { vip.Active = "g2" }, "unknown: only the active gateway, g2,", "unknown"},
		{"on a witness", func() { st.Node, st.Services = "w1", nil }, "unknown: only the active gateway, g1,", "unknown"},
		{"nobody active", func() { vip.Active = "" }, "unknown: this node knows of no active gateway", "unknown"},
		{"starting", func() { st.Starting = true }, "unknown: this gateway is starting", "unknown"},
	} {
		cfg := &configs.Config{
			Cluster:    &configs.Cluster{Voters: []string{"g1", "g2", "w1"}},
			VirtualIPs: []configs.VirtualIP{{Name: "front", Services: []configs.Service{{Name: "web"}, {Name: "db"}}}},
		}
		st = admin.Status{
			Node:       "g1",
			VirtualIPs: []cluster.VirtualIP{{Name: "front", Active: "g1", Synced: []string{"g1", "g2"}}},
			Services:   []status.Service{{Name: "web", VirtualIP: "front", Protection: status.Protection{Survives: status.SurvivalYes}}},
			Nodes: []cluster.Node{
				{Name: "g1", Alive: true, ConfigMatches: true, MaxConnections: 9, Self: true},
				{Name: "g2", Alive: true, ConfigMatches: true, MaxConnections: 9},
				{Name: "w1", Alive: true, ConfigMatches: true},
			},
		}
		vip, web, standby, witness, neighbour = &st.VirtualIPs[0], &st.Services[0], &st.Nodes[1], &st.Nodes[2], &cfg.VirtualIPs[0].Services[1]
		cfg.VirtualIPs[0].Services[0].Servers = []configs.Server{{Name: "s1"}, {Name: "s2"}, {Name: "s3", Backup: true, Check: true}}
		for _, server := range cfg.VirtualIPs[0].Services[0].Servers {
			st.Servers = append(st.Servers, status.Server{Service: "web", Name: server.Name, State: servers.Up})
		}
		s1, s2, s3 = &st.Servers[0], &st.Servers[1], &st.Servers[2]
		keysOfS3 = &cfg.VirtualIPs[0].Services[0].Servers[2]
		c.change()
		begins := func(p status.Protection, want string) bool {
			return strings.HasPrefix(string(p.Survives)+": "+p.Reason, want)
		}
		if got := protectionOfServices(cfg, st)[0]; !begins(got.Server, c.server) || !begins(got.Gateway, c.gateway) {
			t.Errorf("%s: got %+v, want %q and %q", c.name, got, c.server, c.gateway)
		}
	}
}
