package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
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

// shard implements cluster.Gateway: it serves a configs.Shard while this gateway is active for it.
type shard struct {
	*proxy.Shard
	cfg       *configs.Shard
	log       *slog.Logger
	announcer announcer
	notifier  *notify.Notifier // nil without a command
	addrs     []vip.Addr       // those for clients, then the source addresses; on the interfaces that they had at the start
	needed    []vip.Addr       // these and the shared ones, on the interfaces that must work
	resetLost func()           // resets the connections of addresses that an edit has removed

	mu       sync.Mutex // guards the fields below
	isActive bool       // the host must have addrs
	silent   []string   // routers that do not reply, see announce.SilentRouters
}

// handOverLimit limits how long a clean stop waits until other gateways have taken over.
const handOverLimit = 2 * time.Second

// suspendGuard stops the guard while this daemon runs, and tells it which virtual IPs other gateways may take over.
func (g *gateway) suspendGuard() error {
	var guarded []guard.VirtualIP
	if g.cfg.Cluster != nil {
		for _, v := range g.cfg.Shards() {
			guarded = append(guarded, guard.VirtualIP{Addrs: vip.AddrsOf(v), Patience: cluster.RelinquishTime(g.cfg.Cluster.Timing)})
		}
	}
	suspension, err := guard.Suspend(g.cfg.Node.RunDir, guarded)
	if err == nil {
		g.done.add("resume the guard", func(context.Context) error { return suspension.Close() })
	}
	return err
}

// inheritRoles tells the data plane which shards other gateways serve. It must know that before it gets new services or shards,
// because it would reset their clients.
func (g *gateway) inheritRoles() (err error) {
	p, isGateway := g.proxy.(controlled)
	if g.cfg.Cluster == nil || !isGateway {
		return nil
	}
	for _, cfg := range g.cfg.Shards() {
		wasActive := g.record.wasActive(&cfg.VirtualIP, g.inheritedAddrs)
		err = errors.Join(err, p.Shard(cfg.Name).SetStandby(!wasActive))
	}
	return err
}

// newCluster creates the cluster member if the configuration has a cluster.
func (g *gateway) newCluster() error {
	p, isGateway := g.proxy.(controlled)
	switch {
	case g.cfg.Cluster == nil:
		return nil
	case !isGateway: // a witness
		g.member = cluster.New(g.cfg, cluster.Options{Version: g.opt.Version, Log: g.log})
		return nil
	}
	if err := checkNotForeign(g.cfg); err != nil {
		return err
	}
	gateways := map[string]cluster.Gateway{}
	for i, cfg := range g.cfg.Shards() {
		v := &shard{
			Shard: p.Shard(cfg.Name), cfg: cfg, addrs: vip.AddrsOf(cfg),
			log: g.log.With("virtual_ip", cfg.Name), announcer: g.announcer, notifier: g.notifiers[i],
		}
		v.resetLost = func() { g.proxy.ResetFrom(g.lostAddrs) }
		v.isActive = g.record.wasActive(&cfg.VirtualIP, g.inheritedAddrs)
		v.needed = slices.Clone(v.addrs)
		for _, a := range cfg.Of.Addresses {
			if !slices.Contains(v.needed, vip.Addr(a)) {
				v.needed = append(v.needed, vip.Addr(a))
			}
		}
		v.matchAddresses(g.inheritedAddrs)
		g.shards = append(g.shards, v)
		gateways[cfg.Name] = v
	}
	g.member = cluster.New(g.cfg, cluster.Options{Version: g.opt.Version, Log: g.log, Gateways: gateways, Replication: p.Replication()})
	p.Replication().SetStandbys(g.member)
	for _, v := range g.shards {
		v.SetElection(g.member.Election(v.cfg.Name))
	}
	return g.member.BeginVotes(p.Stored())
}

// checkNotForeign returns an error if something else than the gateway has added an address of a virtual IP to this host.
func checkNotForeign(cfg *configs.Config) error {
	foreign, err := vip.Foreign(allAddrs(cfg))
	if len(foreign) > 0 {
		return fmt.Errorf("virtual IP %v is in this host's network configuration: remove it there, "+
			"because the gateway must decide when the host has the address", foreign[0])
	}
	return err
}

// joinCluster starts the election for the virtual IPs. A clean stop first hands them over. If no
// other gateway takes over, this one remains a member until its connections have ended.
func (g *gateway) joinCluster() error {
	if g.member == nil {
		return lease.RemoveVotes(g.cfg.Node.StateDir)
	}
	if err := g.member.Start(g.starting); err != nil {
		return err
	}
	g.done.add("hand over", func(drain context.Context) error {
		if g.detached || g.proxy == nil {
			return nil
		}
		if moved := g.member.HandOver(drain, handOverLimit); len(moved) > 0 {
			g.log.Info("virtual IPs handed over", "virtual_ips", moved)
		}
		return g.withdrawShared(drain)
	})
	return nil
}

// deferLeave adds the clean-up step that closes the connections to other nodes.
func (g *gateway) deferLeave() error {
	if g.member != nil {
		g.done.add("leave the cluster", func(context.Context) error { return g.member.Close() })
	}
	return nil
}

// matchAddresses gives the host all addresses if it is active, and removes all otherwise. A reload may have added
// some, or the previous daemon was killed during a move. onHost has those that the host had before the start.
func (v *shard) matchAddresses(onHost []netip.Addr) {
	var err error
	if v.isActive {
		var added []vip.Addr
		added, err = vip.Ensure(v.addrs) // after an error, restore tries again
		v.announcer.Announce(added)
	} else if slices.ContainsFunc(v.addrs, func(a vip.Addr) bool { return slices.Contains(onHost, a.IP()) }) {
		_, err = vip.Remove(v.addrs)
	}
	if err != nil {
		v.log.Error("cannot give the host the addresses of its role", "error", err)
	}
}

// HasAddress reports whether the host has the virtual IP.
func (v *shard) HasAddress() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.isActive
}

// Activate makes the data plane take over the connections, then adds the addresses to the host and announces them.
func (v *shard) Activate(handover [][]byte) {
	err := v.TakeOver(handover)
	if err == nil {
		err = vip.EnsureFor(v.addrs, vip.Forever) // Ensure would list all addresses of the host for each virtual IP
	}
	if err != nil {
		v.log.Error("cannot activate virtual IP completely", "error", err)
	}
	v.announcer.Announce(v.addrs)
	v.notifier.Set(notify.Active)
	go func() {
		v.resetLost() // the former gateway may have had the former configuration
		v.Resume()
	}()
	v.mu.Lock()
	defer v.mu.Unlock()
	v.isActive = true
}

// StandBy removes the addresses from the host, and makes the data plane a standby.
func (v *shard) StandBy() {
	v.mu.Lock()
	defer v.mu.Unlock() // so that restore does not add the addresses again
	v.isActive = false
	v.announcer.Stop(v.addrs)
	leaseErr := v.SetLease(0)
	_, removeErr := vip.Remove(v.addrs)
	standbyErr := v.SetStandby(true)
	if v.cfg.Of.Spread { // the host has ignored the successor's announcement, and must pass packets on to it now
		v.RemoveNeighbours()
	}
	v.notifier.Set(notify.Standby)
	if err := errors.Join(leaseErr, removeErr, standbyErr); err != nil {
		v.log.Error("cannot remove virtual IP completely", "error", err)
	}
}

// Announce announces the addresses again. Unless the overlap was planned, it also repeats the notify command, because the
// other gateway's may have run later, and that gateway may have forwarded packets.
func (v *shard) Announce(wasPlanned bool) {
	v.announcer.Repeat(v.addrs)
	if !wasPlanned {
		v.NoteOverlap()
	}
	v.mu.Lock()
	defer v.mu.Unlock() // so that StandBy sets its role afterwards
	if !wasPlanned && v.isActive {
		v.notifier.Set(notify.Active)
	}
}

// RemoveNeighbours removes the host's neighbour entries for the addresses.
func (v *shard) RemoveNeighbours() {
	if err := announce.RemoveNeighbours(v.addrs); err != nil {
		v.log.Error("the check of the virtual IP may miss the active gateway", "error", err)
	}
}

// HasLifetime reports whether the kernel will remove the addresses.
func (v *shard) HasLifetime() bool {
	expires, err := vip.Expires(v.addrs)
	if err != nil {
		v.log.Error("cannot read the lifetime of the virtual IP", "error", err)
	}
	return expires
}

// SetLifetime makes the kernel remove the addresses after a time, or never.
func (v *shard) SetLifetime(lifetime time.Duration) {
	if lifetime == cluster.Unlimited {
		lifetime = vip.Forever
	}
	v.mu.Lock()
	defer v.mu.Unlock() // so that restore does not add the addresses at the same time
	if err := vip.EnsureFor(v.addrs, lifetime); err != nil {
		v.log.Error("cannot set the lifetime of the virtual IP", "error", err)
	}
}

// Eligibility returns how well this gateway could serve the virtual IP now, and the hosts that it does not reach.
func (v *shard) Eligibility() (election.Eligibility, []string) {
	if !v.announcer.Up(v.needed) {
		return election.Ineligible, nil
	}
	unreached, others := v.Unreached()
	v.mu.Lock()
	defer v.mu.Unlock()
	unreached = append(unreached, v.silent...)
	if !others {
		return election.Impaired, unreached
	}
	return election.Eligible, unreached
}

// checkRouters finds the routers that do not reply, for Eligibility. Virtual IPs on the same interfaces share the result.
func checkRouters(all []*shard) {
	byInterfaces := map[string][]string{}
	for _, v := range all {
		var key string
		for _, a := range v.needed {
			key += fmt.Sprintln(a.Interface, a.IP().Is4())
		}
		if _, isKnown := byInterfaces[key]; !isKnown {
			byInterfaces[key] = announce.SilentRouters(v.needed) // before the lock, because a takeover waits for it
		}
		v.mu.Lock()
		v.silent = byInterfaces[key]
		v.mu.Unlock()
	}
}
