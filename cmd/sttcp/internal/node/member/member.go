// Package member makes a gateway a member of its cluster. Package cluster decides which gateway is active for each shard,
// which is a whole virtual IP, or with spread a share of its connections. This package applies that decision to the data
// plane and the host's addresses, and runs the notify commands.
package member

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"sttcp/cluster"
	"sttcp/cmd/sttcp/internal/node/host"
	"sttcp/cmd/sttcp/internal/node/runstate"
	"sttcp/configs"
	"sttcp/proxy/controller"
	"sttcp/proxy/servers"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/termination/keys"
	"sttcp/takeover/guard"
	"sttcp/takeover/notify"
	"sttcp/takeover/vip"
)

const (
	handOverLimit     = 2 * time.Second // how long a clean stop waits until other gateways have taken over
	checkRoutersEvery = time.Second
)

// Gateway is a gateway's membership in its cluster.
type Gateway struct {
	Member *cluster.LocalNode

	log                 *slog.Logger
	shards              []*shard
	shared              *sharedAddresses
	stopCheckingRouters func()
}

// Options holds the other parts of the gateway that are affected when its roles change.
type Options struct {
	Proxy     *controller.Controller
	Addresses *host.Addresses
	Notifiers host.Notifiers
	Prev      runstate.State
	Version   string
	Log       *slog.Logger
}

// SuspendGuard pauses package guard, which resolves address conflicts while no daemon runs, until the result is closed. It
// also tells the guard which virtual IPs other gateways may take over.
func SuspendGuard(cfg *configs.Config) (io.Closer, error) {
	var guarded []guard.VirtualIP
	if cfg.Cluster != nil {
		for _, v := range cfg.Shards() {
			guarded = append(guarded, guard.VirtualIP{
				Addrs: vip.AddrsOf(v), Timeout: cluster.RelinquishTime(cfg.Cluster.Timing), Grace: cluster.RestartGrace(cfg.Cluster.Timing),
			})
		}
	}
	return guard.Suspend(cfg.Node.RunDir, guarded)
}

// InheritRoles tells the data plane for which shards this gateway is a standby. Call it before the data plane receives the new services and
// shards, or the data plane would reset clients that other gateways serve. onHost holds the host's virtual IPs from before the start.
func InheritRoles(cfg *configs.Config, p *controller.Controller, prev runstate.State, onHost []netip.Addr) (err error) {
	for _, s := range cfg.Shards() {
		wasActive := prev.WasActive(&s.VirtualIP, onHost)
		err = errors.Join(err, p.Shard(s.Name).SetStandby(!wasActive))
	}
	return err
}

// New returns a Gateway that keeps the previous daemon's roles. It contacts no other node before Join. The caller must call Close.
func New(cfg *configs.Config, o Options) (*Gateway, error) {
	if err := host.CheckNotForeign(cfg); err != nil {
		return nil, err
	}
	expired, err := o.Addresses.Vanished()
	if err != nil {
		return nil, err
	}
	g := &Gateway{log: o.Log}
	gateways := map[string]cluster.LocalShard{}
	for i, s := range cfg.Shards() {
		v := newShard(s, o.Notifiers[i], o)
		v.matchAddresses(o.Addresses.Inherited, expired)
		g.shards = append(g.shards, v)
		gateways[s.Name] = v
	}
	g.Member, err = cluster.New(cfg, cluster.Options{
		Version: o.Version, Log: o.Log, Gateways: gateways, Replication: o.Proxy.Replication(),
		Decisions: o.Proxy.StoredDecisions(), Merge: servers.Merge, Certificates: keys.HashCertificates(cfg),
	})
	if err != nil {
		return nil, err
	}
	o.Proxy.Replication().SetStandbys(g.Member)
	for _, v := range g.shards {
		v.SetElection(g.Member.Election(v.cfg.Name))
	}
	g.shared = &sharedAddresses{cfg: cfg, log: o.Log, shards: g.shards, counters: o.Proxy.Reporter().Counters}
	g.stopCheckingRouters = wait.Go(func(ctx context.Context) {
		for wait.Sleep(ctx, checkRoutersEvery) {
			checkRouters(g.shards)
		}
	})
	return g, nil
}

func newShard(cfg *configs.Shard, notifier *notify.Notifier, o Options) *shard {
	v := &shard{
		Shard: o.Proxy.Shard(cfg.Name), cfg: cfg, addrs: vip.AddrsOf(cfg),
		log: o.Log.With("virtual_ip", cfg.Name), announcer: o.Addresses.Announcer, notifier: notifier,
	}
	v.resetLost = func() { o.Proxy.ResetFrom(o.Addresses.Lost) }
	v.isActive = o.Prev.WasActive(&cfg.VirtualIP, o.Addresses.Inherited)
	v.needed = slices.Clone(v.addrs)
	for _, a := range cfg.Of.Addresses {
		if !slices.Contains(v.needed, vip.Addr(a)) {
			v.needed = append(v.needed, vip.Addr(a))
		}
	}
	return v
}

// Join passes the first roles to the notify commands and starts the elections. Call it when the gateway can serve.
func (g *Gateway) Join(ctx context.Context) error {
	for _, v := range g.shards {
		if v.HasAddress() {
			v.notifier.Begin(notify.Active)
		} else {
			v.notifier.Begin(notify.Standby)
		}
	}
	return g.Member.Start(ctx)
}

// StartSharing adds the addresses that all gateways share, so that routers begin to send packets here. Until stop is called,
// it removes such an address whenever this gateway is cut off, and can neither serve packets nor pass them on. Otherwise the
// routers might still learn the route over another interface.
func (g *Gateway) StartSharing() (stop func()) {
	return g.shared.start(func(s *shard) bool { return !g.Member.Election(s.cfg.Name).IsCutOff() })
}

// HandOver gives the shards to other gateways before a clean stop. This gateway keeps the shards that no other gateway takes.
func (g *Gateway) HandOver(drain context.Context) error {
	if moved := g.Member.HandOver(drain, handOverLimit); len(moved) > 0 {
		g.log.Info("virtual IPs handed over", "virtual_ips", moved)
	}
	return g.shared.withdraw(drain)
}

// Close closes the connections to other nodes.
func (g *Gateway) Close() error {
	g.stopCheckingRouters()
	return g.Member.Close()
}

// WithWanted implements host.DesiredAddresses.
func (g *Gateway) WithWanted(restore func([]vip.Addr)) {
	var wanted []vip.Addr
	for _, v := range g.shards {
		v.mu.Lock()
		defer v.mu.Unlock() // so that StandBy removes the addresses afterwards
		if v.isActive && !v.hasExpired() {
			wanted = append(wanted, v.addrs...)
		}
	}
	g.shared.mu.Lock()
	defer g.shared.mu.Unlock()
	restore(slices.Concat(wanted, g.shared.present))
}
