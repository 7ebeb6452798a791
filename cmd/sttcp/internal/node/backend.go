package node

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/cmd/sttcp/internal/spread"
	"sttcp/configs"
	"sttcp/proxy/front/keys"
	"sttcp/proxy/ops"
	"sttcp/proxy/status"
)

// backend implements the admin interface. Its fields are constant.
type backend struct {
	controller // nil for a witness
	cfg        *configs.Config
	version    string
	started    time.Time
	cluster    clusterView // nil without a cluster
	reload     func() error
	served     *atomic.Bool  // the node has started
	pageURL    *atomic.Value // see gateway; may be nil
	logLost    func() uint64
	problems   func() []string         // returns problems with this host's settings; may be nil
	unclaimed  func() []status.Finding // may be nil
	refusal    string                  // see Options

	certificates []keys.Validity
	notifiers    notifiers
}

// clusterView is the part of cluster.Member that the backend uses.
type clusterView interface {
	VirtualIPs() []cluster.VirtualIP // in the order of the configuration
	Nodes() []cluster.Node           // including this one
	Switchover(vip, to string) error
}

// clusterBackend returns the backend for commands and the status page. table is nil unless a virtual IP has spread.
func (g *gateway) clusterBackend() (b admin.Backend, table admin.Table) {
	if !spread.IsUsed(g.cfg) {
		return g.backend(), nil
	}
	all := g.spreadBackend()
	return all, all
}

func (g *gateway) spreadBackend() *spread.Backend {
	return spread.New(g.starting, g.cfg, g.backend(), g.member, g.log)
}

// acceptCalls lets other nodes give commands to this gateway, if it shares a virtual IP with them.
func (g *gateway) acceptCalls() {
	if spread.IsUsed(g.cfg) && g.proxy != nil {
		g.member.AcceptCalls(g.spreadBackend().Accept)
	}
}

// backend returns the backend that knows only this node's connections.
func (g *gateway) backend() *backend {
	b := &backend{
		cfg:        g.cfg,
		controller: g.proxy,
		version:    g.opt.Version,
		started:    g.started,
		reload:     g.reload,
		served:     &g.served,
		pageURL:    &g.pageURL,
		logLost:    g.opt.LogLost,
		problems:   g.problems,
		unclaimed:  g.unclaimed.findings,
		refusal:    g.opt.Refusal,

		certificates: g.certificates,
		notifiers:    g.notifiers,
	}
	if g.member != nil {
		b.cluster = g.member
	}
	return b
}

// Role returns the role in the configuration.
func (b *backend) Role() string { return string(b.cfg.Node.Role) }

// Reload starts a reload.
func (b *backend) Reload() error { return b.reload() }

// Status returns the node's status, including what it knows about the cluster.
func (b *backend) Status() admin.Status {
	st := admin.Status{
		Node: b.cfg.Node.Name, Role: b.Role(),
		Version: b.version, PID: os.Getpid(), Started: b.started, Starting: !b.served.Load(), LogLost: b.logLost(),
		Certificates: b.certificates, Notify: b.notifiers.statuses(),
	}
	if b.cluster != nil {
		st.VirtualIPs = b.cluster.VirtualIPs()
		st.Nodes = b.cluster.Nodes()
	} else if b.controller != nil {
		st.VirtualIPs = b.ownVirtualIPs()
	}
	st.Findings = slices.Concat(b.aboutHost(), expiring(b.certificates, time.Now()), b.aboutGateways(st), failedCommands(st.Notify))
	if b.controller != nil {
		if counters, err := b.Counters(); err == nil {
			st.Plane = &counters
		}
		st.StandbyOf = standbyOf(st)
		st.Servers = b.Servers()
		st.Services = b.Services()
		st.Workers = b.Workers()
		st.Findings = slices.Concat(st.Findings, frozen(st.Services), b.Findings())
	}
	st.Protection = protectionOfServices(b.cfg, st)
	if b.pageURL != nil {
		st.Page, _ = b.pageURL.Load().(string)
	}
	return st
}

// standbyOf returns the value of admin.Status.StandbyOf for a gateway.
func standbyOf(st admin.Status) map[string]string {
	others := map[string]string{}
	for _, v := range st.VirtualIPs {
		if v.ShardOf == "" && v.Active != "" && v.Active != st.Node {
			others[v.Name] = v.Active
		}
	}
	return others
}

// ownVirtualIPs returns the virtual IPs of a node without a cluster. It is always active for them.
func (b *backend) ownVirtualIPs() (out []cluster.VirtualIP) {
	self := b.cfg.Node.Name
	for _, v := range b.cfg.VirtualIPs {
		out = append(out, cluster.VirtualIP{Name: v.Name, Active: self, Term: 1, Synced: []string{self}})
	}
	return out
}

// Switchover hands a virtual IP over to another gateway.
func (b *backend) Switchover(o admin.SwitchoverRequest) error {
	shard := find(b.cfg.Shards(), func(s *configs.Shard) bool { return s.Name == o.VIP })
	switch {
	case shard == nil:
		return fmt.Errorf("virtual IP %q: %w", o.VIP, ops.ErrUnknown)
	case o.Rebalance:
		return fmt.Errorf("virtual IP %s has no spread, so there is nothing to rebalance; use --to", o.VIP)
	case b.cluster == nil:
		return fmt.Errorf("hand over virtual IP %s: this node has no cluster, so there is no other gateway", o.VIP)
	}
	if ending := b.terminatedConnections(shard); len(ending) > 0 && !o.Confirmed {
		return fmt.Errorf("a switchover of virtual IP %s ends the connections of services with tls, ssh or accept_proxy (%s); "+
			"wait until they are closed, or use --yes", o.VIP, strings.Join(ending, ", "))
	}
	return b.cluster.Switchover(o.VIP, o.To)
}

// terminatedConnections returns how many connections of a shard are open in this gateway's workers,
// such as "3 of service web".
func (b *backend) terminatedConnections(shard *configs.Shard) (counts []string) {
	isServedHere := func(v cluster.VirtualIP) bool { return v.Name == shard.Name && v.Active == b.cfg.Node.Name }
	if !slices.ContainsFunc(b.cluster.VirtualIPs(), isServedHere) {
		return nil
	}
	hasTermination := map[string]bool{}
	for v, s := range b.cfg.Services() {
		hasTermination[s.Name] = v.Name == shard.Of.Name && s.HasTermination()
	}
	for _, s := range b.Services() {
		if hasTermination[s.Name] && shard.Of.Spread {
			s.Connections = b.countInShard(s.Name, shard)
		}
		if hasTermination[s.Name] && s.Connections > 0 {
			counts = append(counts, fmt.Sprintf("%d of service %s", s.Connections, s.Name))
		}
	}
	return counts
}

// countInShard returns the number of a service's connections in one shard.
func (b *backend) countInShard(service string, shard *configs.Shard) (n int) {
	for c := range b.Connections {
		if c.Service == service && c.Shard == shard.Number {
			n++
		}
	}
	return n
}
