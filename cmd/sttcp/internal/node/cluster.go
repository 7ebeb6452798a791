package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"sttcp/cluster"
	"sttcp/cluster/election"
	"sttcp/cluster/lease"
	"sttcp/configs"
	"sttcp/proxy"
	"sttcp/takeover/announce"
	"sttcp/takeover/guard"
	"sttcp/takeover/notify"
	"sttcp/takeover/vip"
)

// clusterGateway implements cluster.Gateway: it serves virtual IPs while this gateway is active for them.
type clusterGateway struct {
	*proxy.Controller
	cfg       *configs.Config
	log       *slog.Logger
	announcer announcer
	notifiers notifiers
	member    *cluster.Member
	placed    [][]vip.Addr // for each virtual IP: its addresses, on the interfaces that they had at the start

	mu          sync.Mutex
	activeAddrs []vip.Addr // addresses of the virtual IPs for which this gateway is active; guarded by mu
	silent      [][]string // for each virtual IP: routers that do not reply, see announce.SilentRouters; guarded by mu
}

// handOverLimit limits how long a clean stop waits until other gateways have taken over.
const handOverLimit = 2 * time.Second

// suspendGuard stops the guard while this process runs, and tells it which virtual IPs other gateways may take over.
func (g *gateway) suspendGuard() error {
	var guarded []guard.VirtualIP
	if g.cfg.Cluster != nil {
		for _, v := range g.cfg.VirtualIPs {
			guarded = append(guarded, guard.VirtualIP{Addrs: addrsOf(v), Patience: cluster.ReleaseTime(g.cfg.Cluster.Timing)})
		}
	}
	suspension, err := guard.Suspend(g.cfg.Node.RunDir, guarded)
	if err == nil {
		g.done.add("resume the guard", func(context.Context) error { return suspension.Close() })
	}
	return err
}

// newCluster creates the cluster member if the configuration has a cluster.
func (g *gateway) newCluster() error {
	p, isGateway := g.proxy.(*proxy.Controller)
	switch {
	case g.cfg.Cluster == nil:
		return nil
	case !isGateway: // a witness
		g.clustered = &clusterGateway{member: cluster.New(g.cfg, cluster.Options{Version: g.opt.Version, Log: g.log})}
		return nil
	}
	c := &clusterGateway{
		Controller: p, cfg: g.cfg, log: g.log, announcer: g.announcer, notifiers: g.notifiers,
		silent: make([][]string, len(g.cfg.VirtualIPs)),
	}
	foreign, err := vip.Foreign(vipAddrs(g.cfg))
	if len(foreign) > 0 {
		err = fmt.Errorf("virtual IP %v is in this host's network configuration: remove it there, "+
			"because only the active gateway may have the address", foreign[0])
	}
	if err != nil {
		return err
	}
	for i, v := range g.cfg.VirtualIPs {
		c.placed = append(c.placed, addrsOf(v))
		active := c.HasAddress(i) // the previous process was active
		if active {
			c.activeAddrs = append(c.activeAddrs, c.addrs(i)...)
		}
		if err := errors.Join(c.matchSources(i, active), p.SetStandby(v.Name, !active)); err != nil {
			return err
		}
	}
	index := func(name string) int {
		return slices.IndexFunc(g.cfg.VirtualIPs, func(v configs.VirtualIP) bool { return v.Name == name })
	}
	p.SetCluster(proxy.Cluster{
		Store: func(ctx context.Context, vip string, decisions []byte) error {
			return c.member.Write(ctx, index(vip), decisions)
		},
		IsReachedElsewhere: func(vip, server string) bool { return c.member.ReachedElsewhere(index(vip), server) },
		Active:             func(vip string) string { return c.member.VirtualIPs()[index(vip)].Active },
		AwaitStandbys:      func(ctx context.Context) []string { return c.member.AwaitStandbys(ctx) },
	})
	c.member = cluster.New(g.cfg, cluster.Options{Version: g.opt.Version, Gateway: c, Log: g.log})
	g.clustered = c
	return c.member.BeginVotes(p.Stored())
}

// joinCluster starts the election for the virtual IPs. A clean stop first hands them over. If no
// other gateway takes over, this one remains a member until its connections have ended.
func (g *gateway) joinCluster() error {
	if g.clustered == nil {
		return lease.RemoveVotes(g.cfg.Node.StateDir)
	}
	m := g.clustered.member
	if err := m.Start(g.starting); err != nil {
		return err
	}
	g.done.add("hand over", func(context.Context) error {
		if g.detached || g.proxy == nil {
			return nil
		}
		soon, cancel := context.WithTimeout(context.Background(), handOverLimit)
		defer cancel()
		if moved := m.HandOver(soon); len(moved) > 0 {
			g.log.Info("virtual IPs handed over", "virtual_ips", moved)
		}
		return nil
	})
	return nil
}

// leaveCluster adds the clean-up step that closes the connections to other nodes.
func (g *gateway) leaveCluster() error {
	if g.clustered != nil {
		g.done.add("leave the cluster", func(context.Context) error { return g.clustered.member.Close() })
	}
	return nil
}

func (c *clusterGateway) addrs(i int) []vip.Addr { return c.placed[i] }

// clientAddrs returns the addresses of a virtual IP without its source addresses.
func (c *clusterGateway) clientAddrs(i int) []vip.Addr {
	return c.placed[i][:len(c.cfg.VirtualIPs[i].Addresses)]
}

// matchSources gives the host the source addresses of a virtual IP if it is active for it, and removes them otherwise. A
// reload may have added some, or the previous process was killed during a move.
func (c *clusterGateway) matchSources(i int, isActive bool) error {
	sources := c.addrs(i)[len(c.clientAddrs(i)):]
	if len(sources) == 0 {
		return nil
	}
	if !isActive {
		_, err := vip.Remove(sources)
		return err
	}
	added, err := vip.Ensure(sources)
	c.announcer.Announce(added)
	return err
}

// HasAddress reports whether the host has the virtual IP's addresses for clients.
func (c *clusterGateway) HasAddress(i int) bool {
	has, err := vip.Has(c.clientAddrs(i))
	if err != nil {
		c.log.Error("cannot check whether the host has the virtual IP", "virtual_ip", c.cfg.VirtualIPs[i].Name, "error", err)
	}
	return has
}

// Activate makes the plane take over the connections, then adds the virtual IP to the host and announces it.
func (c *clusterGateway) Activate(i int, handover [][]byte) {
	err := c.SetStandby(c.cfg.VirtualIPs[i].Name, false)
	var inexact error
	for _, batch := range handover {
		inexact = cmp.Or(inexact, c.ApplyHandover(batch))
	}
	if inexact != nil {
		c.log.Warn("digests begin anew after the handover", "virtual_ip", c.cfg.VirtualIPs[i].Name, "error", inexact)
	}
	c.ContinueSessions(c.cfg.VirtualIPs[i].Name)
	if err == nil {
		_, err = vip.Ensure(c.addrs(i))
	}
	if err != nil {
		c.log.Error("cannot activate virtual IP completely", "virtual_ip", c.cfg.VirtualIPs[i].Name, "error", err)
	}
	c.announcer.Announce(c.addrs(i))
	c.notifiers[i].Set(notify.Active)
	go c.Resume(c.cfg.VirtualIPs[i].Name)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.activeAddrs = append(c.activeAddrs, c.addrs(i)...)
}

// HandOver pauses the connections of a virtual IP, and yields their exact state.
func (c *clusterGateway) HandOver(i int, until uint64, yield func(batch []byte) bool) {
	c.Controller.HandOver(c.cfg.VirtualIPs[i].Name, until, yield)
}

// AwaitsRoute reports whether this gateway waits for the route to a virtual IP.
func (c *clusterGateway) AwaitsRoute(i int) bool {
	return c.Controller.AwaitsRoute(c.cfg.VirtualIPs[i].Name)
}

// Pause pauses the connections of a virtual IP.
func (c *clusterGateway) Pause(i int, until uint64) {
	c.Controller.Pause(c.cfg.VirtualIPs[i].Name, until)
}

// StandBy removes the virtual IP from the host, and makes the plane standby for it.
func (c *clusterGateway) StandBy(i int) {
	c.mu.Lock()
	defer c.mu.Unlock() // so that restore does not add the addresses again
	c.activeAddrs = slices.DeleteFunc(c.activeAddrs, func(a vip.Addr) bool { return slices.Contains(c.addrs(i), a) })
	c.announcer.Stop(c.addrs(i))
	err := c.Controller.SetLease(c.cfg.VirtualIPs[i].Name, 0)
	_, e := vip.Remove(c.addrs(i))
	err = errors.Join(err, e, c.SetStandby(c.cfg.VirtualIPs[i].Name, true))
	c.notifiers[i].Set(notify.Standby)
	if err != nil {
		c.log.Error("cannot remove virtual IP completely", "virtual_ip", c.cfg.VirtualIPs[i].Name, "error", err)
	}
}

// Announce announces a virtual IP again. Unless the overlap was planned, it also repeats the notify command, because the
// other gateway's may have run later.
func (c *clusterGateway) Announce(i int, wasPlanned bool) {
	c.announcer.Repeat(c.addrs(i))
	c.mu.Lock()
	defer c.mu.Unlock() // so that StandBy sets its role afterwards
	if !wasPlanned && slices.Contains(c.activeAddrs, c.addrs(i)[0]) {
		c.notifiers[i].Set(notify.Active)
	}
}

// RemoveNeighbours removes the host's neighbour entries for a virtual IP.
func (c *clusterGateway) RemoveNeighbours(i int) {
	if err := announce.RemoveNeighbours(c.addrs(i)); err != nil {
		c.log.Error("the check of the virtual IP may miss the active gateway", "virtual_ip", c.cfg.VirtualIPs[i].Name, "error", err)
	}
}

// Decisions returns this gateway's decisions about the servers of a virtual IP.
func (c *clusterGateway) Decisions(i int) []byte {
	return c.Controller.Decisions(c.cfg.VirtualIPs[i].Name)
}

// ApplyDecisions applies the active gateway's decisions about the servers of a virtual IP.
func (c *clusterGateway) ApplyDecisions(i int, decisions []byte) error {
	return c.Controller.ApplyDecisions(c.cfg.VirtualIPs[i].Name, decisions)
}

// Lead makes this gateway decide about the servers of stateful services.
func (c *clusterGateway) Lead(i int, ballot uint64, decisions []byte, inSync bool) {
	if err := c.Controller.Lead(c.cfg.VirtualIPs[i].Name, ballot, decisions, inSync); err != nil {
		c.log.Error("cannot serve stateful services", "virtual_ip", c.cfg.VirtualIPs[i].Name, "error", err)
	}
}

// SetLease lets the plane answer clients of stateful services until the lease expires.
func (c *clusterGateway) SetLease(i int, until uint64) {
	if err := c.Controller.SetLease(c.cfg.VirtualIPs[i].Name, until); err != nil {
		c.log.Error("cannot extend lease", "virtual_ip", c.cfg.VirtualIPs[i].Name, "error", err)
	}
}

// HasLifetime reports whether the kernel will remove the virtual IP's addresses.
func (c *clusterGateway) HasLifetime(i int) bool {
	expires, err := vip.Expires(c.addrs(i))
	if err != nil {
		c.log.Error("cannot read the lifetime of the virtual IP", "virtual_ip", c.cfg.VirtualIPs[i].Name, "error", err)
	}
	return expires
}

// SetLifetime makes the kernel remove the virtual IP's addresses after a time, or never.
func (c *clusterGateway) SetLifetime(i int, lifetime time.Duration) {
	if lifetime == cluster.Unlimited {
		lifetime = vip.Forever
	}
	c.mu.Lock()
	defer c.mu.Unlock() // so that restore does not add the addresses at the same time
	if err := vip.EnsureFor(c.addrs(i), lifetime); err != nil {
		c.log.Error("cannot set the lifetime of the virtual IP", "virtual_ip", c.cfg.VirtualIPs[i].Name, "error", err)
	}
}

// Eligibility returns how well this gateway could serve a virtual IP now, and the hosts that it does not reach.
func (c *clusterGateway) Eligibility(i int) (election.Eligibility, []string) {
	if !c.announcer.Up(c.addrs(i)) {
		return election.Ineligible, nil
	}
	unreached, others := c.Unreached(c.cfg.VirtualIPs[i].Name)
	c.mu.Lock()
	defer c.mu.Unlock()
	unreached = append(unreached, c.silent[i]...)
	if !others {
		return election.Impaired, unreached
	}
	return election.Eligible, unreached
}
