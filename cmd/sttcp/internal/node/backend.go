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
	"sttcp/proxy/status"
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
		cfg:      g.cfg,
		dataPath: g.proxy,
		version:  g.opt.Version,
		started:  g.started,
		reload:   g.reload,
		served:   &g.served,
		logLost:  g.opt.LogLost,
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
		Version: b.version, PID: os.Getpid(), Started: b.started, Starting: !b.served.Load(), LogLost: b.logLost(),
	}
	if b.cluster != nil {
		st.VirtualIPs, st.Nodes = b.cluster.VirtualIPs(), b.cluster.Nodes()
	} else if b.dataPath != nil {
		st.VirtualIPs = b.ownVirtualIPs()
	}
	st.Findings = slices.Concat(b.aboutHost(), b.aboutGateways(st))
	if b.dataPath != nil {
		if counters, err := b.Counters(); err == nil {
			st.Plane = &counters
		}
		st.Servers, st.Services = b.Servers(), b.Services()
		st.Findings = slices.Concat(st.Findings, frozen(st.Services), b.Findings())
	}
	st.Notes = status.Notes(st.Findings)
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
