package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/configs"
	"sttcp/proxy/ops"
	"sttcp/proxy/status"
)

// fakeCluster has two gateways and two other nodes. It records switchovers.
type fakeCluster struct {
	vips  []cluster.VirtualIP
	nodes []cluster.Node
	moved []string
}

func (c *fakeCluster) VirtualIPs() []cluster.VirtualIP { return c.vips }
func (c *fakeCluster) Nodes() []cluster.Node           { return c.nodes }

func (c *fakeCluster) Switchover(vip, to string) error {
	c.moved = append(c.moved, vip+" to "+to)
	if to == "g9" {
		return errBroken
	}
	return nil
}

func newFakeCluster() *fakeCluster {
	return &fakeCluster{
		vips: []cluster.VirtualIP{{Name: "front", Active: "g2", Term: 3, Synced: []string{"g1", "g2"}}},
		nodes: []cluster.Node{
			{Name: "g1", Role: "gateway", Alive: true, Version: "v1", ConfigMatches: true, Self: true, Connected: true},
			{Name: "g2", Role: "gateway", Alive: true, Version: "v1", ConfigMatches: true, Connected: true},
			{Name: "w1", Role: "witness", Alive: true, Connected: true}, // without readable metadata
			{Name: "g3", Role: "gateway", Version: "v0"},
		},
	}
}

// clustered returns a node in cluster c without connections or warnings.
func clustered(t *testing.T, c *fakeCluster) *backend {
	cfg := testConfig(t)
	cfg.Warnings = nil
	cfg.Cluster = &configs.Cluster{Voters: []string{"g1", "g2", "w1"}}
	served := new(atomic.Bool)
	served.Store(true)
	return &backend{controller: &quietProxy{}, cfg: cfg, served: served, cluster: c, logLost: func() uint64 { return 0 }}
}

// quietProxy has no findings.
type quietProxy struct{ fakeProxy }

func (*quietProxy) Services() []status.Service { return []status.Service{{Name: "web"}} }
func (*quietProxy) Workers() *status.Workers   { return nil }
func (*quietProxy) ResetFrom([]netip.Addr)     {}

func (*quietProxy) AwaitWorker(context.Context) {}
func (*quietProxy) AwaitChecks(context.Context) {}
func (*quietProxy) Findings() []status.Finding  { return nil }

func TestStatusInACluster(t *testing.T) {
	c := newFakeCluster()
	st := clustered(t, c).Status()
	if !reflect.DeepEqual(st.VirtualIPs, c.vips) || !reflect.DeepEqual(st.Nodes, c.nodes) {
		t.Errorf("virtual IPs %+v, nodes %+v", st.VirtualIPs, st.Nodes)
	}
	if len(st.Services) != 1 || len(st.Servers) != 1 {
		t.Errorf("services %+v, servers %+v", st.Services, st.Servers)
	}
	if len(st.Findings) > 0 {
		t.Errorf("findings %q", st.Findings)
	}
}

// TestFindingsInACluster checks that the status has a finding for each gap in the protection of connections.
func TestFindingsInACluster(t *testing.T) {
	for want, change := range map[string]func(*fakeCluster){
		"virtual IP front: no gateway is active":         func(c *fakeCluster) { c.vips[0].Active = "" },
		"virtual IP front: no second gateway is in sync": func(c *fakeCluster) { c.vips[0].Synced = []string{"g2"} },
		"of the daemon on g2, but not of that host":      func(c *fakeCluster) { c.nodes[0].Alive = false },
		"node g2: its configuration differs":             func(c *fakeCluster) { c.nodes[1].ConfigMatches = false },
		"the node at 10.9.0.3:7946 is called g2 too":     func(c *fakeCluster) { c.nodes[1].Namesake = "10.9.0.3:7946" },
		"node g2 cannot connect to this node":            func(c *fakeCluster) { c.nodes[1].Connected = false },
	} {
		c := newFakeCluster()
		change(c)
		if findings := clustered(t, c).Status().Findings; len(findings) != 1 || !strings.Contains(findings[0].Text, want) {
			t.Errorf("findings %q, want %q", findings, want)
		}
	}
}

// TestLastMajority checks that the status warns if stateful services need each of the voters that are alive.
func TestLastMajority(t *testing.T) {
	c := newFakeCluster()
	b := clustered(t, c)
	b.cfg.VirtualIPs[0].Services[0].Stateful = true
	if findings := b.Status().Findings; len(findings) > 0 {
		t.Errorf("all voters are alive: findings %q", findings)
	}
	c.nodes[2].Alive = false
	if findings := b.Status().Findings; len(findings) != 1 || !strings.Contains(findings[0].Text, "only 2 of 3 voters are alive") {
		t.Errorf("a voter is dead: findings %q", findings)
	}
}

// TestStatusOfAWitness checks that a witness lists virtual IPs, but no services.
func TestStatusOfAWitness(t *testing.T) {
	cfg := testConfig(t)
	cfg.Node.Role, cfg.Cluster = configs.RoleWitness, &configs.Cluster{}
	c := newFakeCluster()
	b := &backend{cfg: cfg, served: new(atomic.Bool), cluster: c, logLost: func() uint64 { return 0 }}
	if st := b.Status(); st.Role != admin.RoleWitness || st.Services != nil || st.Servers != nil || !reflect.DeepEqual(st.VirtualIPs, c.vips) {
		t.Errorf("role %s, status %+v", b.Role(), st)
	}
}

func TestSwitchover(t *testing.T) {
	c := newFakeCluster()
	m := clustered(t, c)
	if err := errors.Join(m.Switchover(admin.SwitchoverRequest{VIP: "front", To: "g1"}), m.Switchover(admin.SwitchoverRequest{VIP: "front"})); err != nil {
		t.Error(err)
	}
	if err := m.Switchover(admin.SwitchoverRequest{VIP: "front", To: "g9"}); !errors.Is(err, errBroken) {
		t.Errorf("refused: %v", err)
	}
	if got := fmt.Sprint(c.moved); got != "[front to g1 front to  front to g9]" {
		t.Errorf("moved %s", got)
	}
	alone := *m
	alone.cluster = nil
	for _, b := range []*backend{m, &alone} {
		if err := b.Switchover(admin.SwitchoverRequest{VIP: "back"}); !errors.Is(err, ops.ErrUnknown) {
			t.Errorf("unknown virtual IP: %v", err)
		}
	}
	if err := alone.Switchover(admin.SwitchoverRequest{VIP: "front", To: "g1"}); err == nil || !strings.Contains(err.Error(), "this node has no cluster") {
		t.Errorf("alone: %v", err)
	}
}

// TestSwitchoverAsksFirst checks that only the open TLS and SSH connections, on the active gateway, need a confirmation.
func TestSwitchoverAsksFirst(t *testing.T) {
	c := newFakeCluster()
	b := clustered(t, c)
	check := func(what string, confirmed, wantRefusal bool) {
		t.Helper()
		c.moved = nil
		err := b.Switchover(admin.SwitchoverRequest{VIP: "front", Confirmed: confirmed})
		asks := err != nil && strings.Contains(err.Error(), "(5 of service web)")
		if asks != wantRefusal || (len(c.moved) == 0) != wantRefusal {
			t.Errorf("%s: moved %q, error %v", what, c.moved, err)
		}
	}
	idle, busy := b.controller, &fakeProxy{}
	c.vips[0].Active, b.controller = "g1", busy
	check("without TLS or SSH termination", false, false)
	b.cfg.VirtualIPs[0].Services[0].TLS = &configs.ServiceTLS{}
	check("with connections", false, true)
	check("confirmed", true, false)
	b.controller = idle
	check("without connections", false, false)
	c.vips[0].Active, b.controller = "g2", busy
	check("on a standby", false, false)
}
