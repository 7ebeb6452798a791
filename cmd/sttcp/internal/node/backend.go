package node

import (
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/cmd/sttcp/internal/doctor"
	"sttcp/configs"
	"sttcp/proxy"
)

// backend implements the admin interface. Its fields are constant.
type backend struct {
	dataPath // nil for a witness
	cfg      *configs.Config
	version  string
	started  time.Time
	cluster  clusterView // nil without a cluster
	reload   func() error
	served   *atomic.Bool // the node has started
	logLost  func() uint64
	problems func() []string // returns problems with this host's settings; may be nil
}

// clusterView is the part of cluster.Member that the backend uses.
type clusterView interface {
	VirtualIPs() []cluster.VirtualIP // in the order of the configuration
	Nodes() []cluster.Node           // including this one
	Switchover(vip, to string) error
}

func (g *gateway) backend() admin.Backend {
	b := &backend{
		cfg: g.cfg, dataPath: g.proxy, version: g.opt.Version, started: g.started, reload: g.reload, served: &g.served, logLost: g.opt.LogLost,
		problems: func() []string { return doctor.Problems(g.cfg) },
	}
	if g.clustered != nil {
		b.cluster = g.clustered.member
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
		Version: b.version, PID: os.Getpid(), Started: b.started, Starting: !b.served.Load(),
		LogLost: b.logLost(), Notes: slices.Clone(b.cfg.Warnings),
	}
	if b.problems != nil {
		st.Notes = append(st.Notes, b.problems()...)
	}
	if b.cluster != nil {
		st.VirtualIPs, st.Nodes = b.cluster.VirtualIPs(), b.cluster.Nodes()
		st.Notes = slices.Concat(st.Notes, unprotected(st.VirtualIPs, st.Nodes), b.lastMajority(st.Nodes), differing(st.Nodes))
	}
	if b.dataPath == nil {
		return st
	}
	if b.cluster == nil {
		st.VirtualIPs = b.ownVirtualIPs()
		st.Notes = append(st.Notes, admin.NoteAlone)
	}
	if n, err := b.Counters(); err == nil {
		st.Plane = &n
	}
	st.Servers, st.Services = b.Servers(), b.Services()
	for _, s := range st.Services {
		if s.Frozen {
			st.Notes = append(st.Notes, fmt.Sprintf("service %s is frozen: its clients wait until `sttcp service thaw %s`", s.Name, s.Name))
		}
	}
	st.Notes = append(st.Notes, b.Notes()...)
	return st
}

// ownVirtualIPs returns the virtual IPs of a node without a cluster. It is always active for them.
func (b *backend) ownVirtualIPs() (out []cluster.VirtualIP) {
	self := b.cfg.Node.Name
	for _, v := range b.cfg.VirtualIPs {
		out = append(out, cluster.VirtualIP{Name: v.Name, Active: self, Term: 1, Synced: []string{self}})
	}
	return out
}

// unprotected returns notes about virtual IPs without an active gateway, or without a standby that
// knows all connections.
func unprotected(vips []cluster.VirtualIP, nodes []cluster.Node) (out []string) {
	for _, v := range vips {
		if v.Obstacle != "" {
			out = append(out, fmt.Sprintf("virtual IP %s: %s", v.Name, v.Obstacle))
		}
		switch {
		case v.Active == "":
			out = append(out, fmt.Sprintf("virtual IP %s: no gateway is active as far as this node knows; for stateful services a majority of cluster.voters must run, and in a new cluster all of them", v.Name))
		case len(v.Standby(nodes)) == 0:
			note := fmt.Sprintf("virtual IP %s: no second gateway is in sync: connections survive a restart of the process on %s, but not of that host", v.Name, v.Active)
			if slices.ContainsFunc(nodes, func(n cluster.Node) bool { return n.Alive && n.Role != admin.RoleWitness && n.Name != v.Active }) {
				note += ". If this lasts, see sttcp events on all nodes: a firewall may drop TCP to cluster.link"
			}
			out = append(out, note)
		}
	}
	return out
}

// lastMajority returns a note if the loss of one more voter would stop the virtual IPs with stateful services.
func (b *backend) lastMajority(nodes []cluster.Node) []string {
	alive, voters := 0, len(b.cfg.Cluster.Voters)
	for _, n := range nodes {
		alive += map[bool]int{true: 1}[n.Alive]
	}
	for _, s := range b.cfg.Services() {
		if s.Stateful && alive < voters && alive == voters/2+1 {
			return []string{fmt.Sprintf("only %d of %d voters are alive: if one more fails, no gateway serves service %s and its virtual IP", alive, voters, s.Name)}
		}
	}
	return nil
}

// differing returns notes about living nodes with another configuration, and about those that cannot connect to
// this node. It skips a node without a version, because its metadata could not be read.
func differing(nodes []cluster.Node) (out []string) {
	for _, n := range nodes {
		if !n.Connected && n.Alive {
			out = append(out, fmt.Sprintf("node %s cannot connect to this node: accept the TCP port of cluster.link in this host's firewall", n.Name))
		}
		if !n.ConfigMatches && n.Version != "" && n.Alive {
			out = append(out, fmt.Sprintf("node %s: its configuration differs from this node's", n.Name))
		}
	}
	return out
}

// Switchover hands a virtual IP over to another gateway.
func (b *backend) Switchover(vip, to string) error {
	switch {
	case !slices.ContainsFunc(b.cfg.VirtualIPs, func(v configs.VirtualIP) bool { return v.Name == vip }):
		return fmt.Errorf("virtual IP %q: %w", vip, proxy.ErrUnknown)
	case b.cluster == nil:
		return fmt.Errorf("hand over virtual IP %s: this node has no cluster, so there is no other gateway", vip)
	}
	return b.cluster.Switchover(vip, to)
}
