package membership

import (
	"context"
	"net/netip"
	"time"

	"sttcp/takeover/dns"
)

// joinEvery is the interval between attempts to join missing nodes, and between lookups of their names.
const joinEvery = 500 * time.Millisecond

// sleep waits for some time, and returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// lacksVoters reports whether this node must keep looking for other nodes.
func (g *Gossip) lacksVoters() bool {
	list := g.list.Load()
	return list == nil || list.NumMembers() < len(g.cfg.Cluster.Voters)
}

// keepResolving looks up a name until ctx ends, whenever voters are missing or the last lookup has failed.
func (g *Gossip) keepResolving(ctx context.Context, name string) {
	host := &dns.Host{Name: name}
	hasAnswer := g.seeds.resolve(ctx, host)
	for sleep(ctx, joinEvery) {
		if !hasAnswer || g.lacksVoters() {
			hasAnswer = g.seeds.resolve(ctx, host)
		}
	}
}

// awaitSeeds gives the name server a heartbeat to correct the stored addresses. If this node's own address depends on the names, it then
// starts memberlist as soon as that address is known. It returns false if ctx ends first.
func (g *Gossip) awaitSeeds(ctx context.Context) bool {
	for began := time.Now(); !g.seeds.all(g.seeds.wasLookedUp) && time.Since(began) < g.cfg.Cluster.Timing.Heartbeat; {
		if !sleep(ctx, time.Millisecond) {
			return false
		}
	}
	for isLogged := false; g.list.Load() == nil; {
		isFinal := g.seeds.all(g.seeds.hasAddress)
		own, err := findAddress(g.cfg, g.seeds.addresses())
		if err == nil && (isFinal || !own.IsUnspecified()) {
			err = g.startMemberlist(own)
		}
		if err != nil && !isLogged {
			g.opt.Log.Warn("waiting for the network", "error", err)
			isLogged = true
		}
		if g.list.Load() == nil && !sleep(ctx, networkPause) {
			return false
		}
	}
	return true
}

// keepJoining contacts the seeds while some voters are missing, until ctx ends.
func (g *Gossip) keepJoining(ctx context.Context) {
	tick := time.NewTicker(joinEvery)
	defer tick.Stop()
	for {
		areAllKnown := g.seeds.all(g.seeds.isKnown)
		if g.lacksVoters() {
			if _, err := g.list.Load().Join(g.seeds.addresses()); err != nil {
				g.opt.Log.Debug("some nodes in cluster.join are unreachable", "error", err)
			}
		}
		if areAllKnown {
			g.awaitsNames.Store(false)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// AwaitsNames reports whether this node may be alone only because it has never had the addresses for the names in cluster.join.
func (g *Gossip) AwaitsNames() bool { return g.awaitsNames.Load() }

// Suggest tells gossip that an authenticated node has connected from an IP address. While voters are missing, this node looks for them
// there too, at its own gossip port. So it finds a node that knows it, even without DNS.
func (g *Gossip) Suggest(node string, from netip.Addr) {
	g.seeds.suggest(node, netip.AddrPortFrom(from, uint16(g.sockets.port())).String())
}
