package backend

import (
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/configs"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/operator/ops"
	"sttcp/proxy/operator/status"
)

var errBroken = errors.New("broken for the test")

type fakeDaemon struct {
	Daemon
	hasStarted bool
}

func (d fakeDaemon) HasStarted() bool { return d.hasStarted }

type fakeProxy struct{ Proxy }

func (fakeProxy) DiskProblem() error { return nil }

func (p *fakeProxy) Services() []status.Service {
	return []status.Service{{Name: "web", Connections: 5, Accepted: 7}, {Name: "ssh", Frozen: true, FreezeID: "7"}}
}

func (p *fakeProxy) Servers() []status.Server { return make([]status.Server, 1) }

func (p *fakeProxy) Counters() (datapath.Counters, error) {
	return datapath.Counters{Packets: 9}, nil
}

func (*fakeProxy) Workers() *status.Workers { return nil }

func (p *fakeProxy) Findings() []status.Finding {
	return []status.Finding{{Kind: status.Unprotected, Service: "web", Text: "service web would not survive"}}
}

func testConfig() *configs.Config {
	return &configs.Config{
		Node:       configs.Node{Name: "g1", Role: configs.RoleGateway},
		VirtualIPs: []configs.VirtualIP{{Name: "front", Services: []configs.Service{{Name: "web"}, {Name: "ssh"}}}},
		Warnings:   []string{"service web: shared state not verified"},
	}
}

func TestBackendStatus(t *testing.T) {
	cfg := testConfig()
	at := time.Unix(99, 0)
	b := &Backend{Proxy: &fakeProxy{}, Config: cfg, Version: "v1", Started: at, Daemon: fakeDaemon{}, LogLost: func() uint64 { return 0 }}
	st := b.Status()
	if !st.Starting {
		t.Error("it counts as ready before it is")
	}
	b.Daemon = fakeDaemon{hasStarted: true}
	if st = b.Status(); st.Starting || st.Node != "g1" || st.Role != "gateway" || st.Version != "v1" || st.Started != at || st.PID != os.Getpid() {
		t.Errorf("node: %+v", st)
	}
	vips := []cluster.VirtualIP{{Name: "front", Active: "g1", Term: 1, Synced: []string{"g1"}}}
	if !reflect.DeepEqual(st.VirtualIPs, vips) {
		t.Errorf("virtual IPs: %+v", st.VirtualIPs)
	}
	if len(st.Services) != 2 || len(st.Servers) != 1 || st.Plane.Packets != 9 {
		t.Errorf("services %+v, servers %+v, data plane %+v", st.Services, st.Servers, st.Plane)
	}
	want := []string{
		"service web: shared state not verified",
		"no second gateway: connections survive a restart of this daemon, but not of this host",
		"service ssh is frozen until `sttcp service thaw ssh`; the ID of the freeze is 7",
		"service web would not survive",
	}
	if !slices.EqualFunc(st.Findings, want, func(f status.Finding, text string) bool { return f.Text == text }) {
		t.Errorf("findings %q", st.Findings)
	}
	if len(cfg.Warnings) != 1 {
		t.Error("the configuration was changed")
	}
}

// fakeCluster has two gateways and two other nodes. It records switchovers.
type fakeCluster struct {
	diskProblem error
	vips        []cluster.VirtualIP
	nodes       []cluster.Node
	moved       []string
}

func (c *fakeCluster) VirtualIPs() []cluster.VirtualIP { return c.vips }
func (c *fakeCluster) DiskProblem() error              { return c.diskProblem }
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
func clustered(c *fakeCluster) *Backend {
	cfg := testConfig()
	cfg.Warnings = nil
	cfg.Cluster = &configs.Cluster{Voters: []string{"g1", "g2", "w1"}}
	return &Backend{Proxy: &quietProxy{}, Config: cfg, Daemon: fakeDaemon{hasStarted: true}, Cluster: c, LogLost: func() uint64 { return 0 }}
}

// quietProxy has no findings.
type quietProxy struct{ fakeProxy }

func (*quietProxy) Services() []status.Service { return []status.Service{{Name: "web"}} }

func (*quietProxy) Findings() []status.Finding { return nil }

func TestStatusInACluster(t *testing.T) {
	c := newFakeCluster()
	st := clustered(c).Status()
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
		"virtual IP front: no gateway is active":           func(c *fakeCluster) { c.vips[0].Active = "" },
		"virtual IP front: no second gateway is in sync":   func(c *fakeCluster) { c.vips[0].Synced = []string{"g2"} },
		"of the daemon on g2, but not of that host":        func(c *fakeCluster) { c.nodes[0].Alive = false },
		"cannot write to its disk (read-only file system)": func(c *fakeCluster) { c.diskProblem = syscall.EROFS },
		"node g2: its configuration differs":               func(c *fakeCluster) { c.nodes[1].ConfigMatches = false },
		"the node at 10.9.0.3:7946 is also called g2":      func(c *fakeCluster) { c.nodes[1].Namesake = "10.9.0.3:7946" },
		"node g2 has no connection to this node":           func(c *fakeCluster) { c.nodes[1].Connected = false },
	} {
		c := newFakeCluster()
		change(c)
		if findings := clustered(c).Status().Findings; len(findings) != 1 || !strings.Contains(findings[0].Text, want) {
			t.Errorf("findings %q, want %q", findings, want)
		}
	}
}

// TestLastMajority checks that the status warns if stateful services need each of the voters that are alive.
func TestLastMajority(t *testing.T) {
	c := newFakeCluster()
	b := clustered(c)
	b.Config.VirtualIPs[0].Services[0].Stateful = true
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
	cfg := testConfig()
	cfg.Node.Role, cfg.Cluster = configs.RoleWitness, &configs.Cluster{}
	c := newFakeCluster()
	b := &Backend{Config: cfg, Daemon: fakeDaemon{}, Cluster: c, LogLost: func() uint64 { return 0 }}
	if st := b.Status(); st.Role != admin.RoleWitness || st.Services != nil || st.Servers != nil || !reflect.DeepEqual(st.VirtualIPs, c.vips) {
		t.Errorf("role %s, status %+v", b.Role(), st)
	}
}

func TestSwitchover(t *testing.T) {
	c := newFakeCluster()
	m := clustered(c)
	if err := errors.Join(m.Switchover(admin.SwitchoverRequest{VIP: "front", To: "g1"}), m.Switchover(admin.SwitchoverRequest{VIP: "front"})); err != nil {
		t.Error(err)
	}
	if err := m.Switchover(admin.SwitchoverRequest{VIP: "front", To: "g9"}); !errors.Is(err, errBroken) {
		t.Errorf("refused: %v", err)
	}
	if got := fmt.Sprint(c.moved); got != "[front to g1 front to  front to g9]" {
		t.Errorf("moved %s", got)
	}
	alone := clustered(c)
	alone.Cluster = nil
	for _, b := range []*Backend{m, alone} {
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
	b := clustered(c)
	check := func(what string, confirmed, wantRefusal bool) {
		t.Helper()
		c.moved = nil
		err := b.Switchover(admin.SwitchoverRequest{VIP: "front", Confirmed: confirmed})
		asks := err != nil && strings.Contains(err.Error(), "(5 of service web)")
		if asks != wantRefusal || (len(c.moved) == 0) != wantRefusal {
			t.Errorf("%s: moved %q, error %v", what, c.moved, err)
		}
	}
	idle, busy := b.Proxy, &fakeProxy{}
	c.vips[0].Active, b.Proxy = "g1", busy
	check("without TLS or SSH termination", false, false)
	b.Config.VirtualIPs[0].Services[0].TLS = &configs.ServiceTLS{}
	check("with connections", false, true)
	check("confirmed", true, false)
	b.Proxy = idle
	check("without connections", false, false)
	c.vips[0].Active, b.Proxy = "g2", busy
	check("on a standby", false, false)
}
