package controller

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers/health"
	"sttcp/proxy/support/wait"
)

// With `spread`, a gateway's health checks come from the address of only one shard, but a firewall or a missing route can
// block any other shard. So each shard also probes the servers. A blocked path is only reported: a handover would not help,
// because the fault would move with the shard's address.

// probePathsEvery is the pause between two rounds of probes. A path counts as blocked if it is silent in two rounds in a row.
const probePathsEvery = 4 * time.Second

// legPath is the way from a shard's address to a server of a service.
type legPath struct {
	service *service
	server  int
	from    netip.Addr
}

// watchPaths probes the paths of a shard with a shared address while this gateway serves it, until ctx ends.
func (shard *Shard) watchPaths(ctx context.Context) {
	var silent []legPath
	for shard.cfg.Of.Spread && wait.Sleep(ctx, probePathsEvery) {
		wereSilent := silent
		silent = shard.silentPaths(ctx)
		blocked := slices.DeleteFunc(wereSilent, func(p legPath) bool { return !slices.Contains(silent, p) })
		for _, p := range blocked {
			if !slices.Contains(shard.blockedPaths(), p) {
				shard.c.log.Error("a server does not reply to a shard", "virtual_ip", shard.cfg.Name, "server", p.service.FullName(p.server))
			}
		}
		shard.blocked.Store(&blocked)
	}
}

// legPaths returns a path for each route that the shard's legs need, if the daemon can use the route's source address.
func (shard *Shard) legPaths() (all []legPath) {
	for _, s := range shard.carried() {
		for i, server := range s.Latest().Servers {
			for _, source := range shard.routedSources(s, server.Address) {
				all = append(all, legPath{s, i, source})
			}
		}
	}
	return all
}

// silentPaths makes one round of probes. It skips the servers that are down.
func (shard *Shard) silentPaths(ctx context.Context) (silent []legPath) {
	for _, p := range shard.legPaths() {
		mustReply := shard.isReached() && !p.service.health.IsDown(p.server)
		if mustReply && p.service.health.CheckArrival(ctx, p.server, p.from) != health.Arrived {
			silent = append(silent, p)
		}
	}
	return silent
}

// blockedPaths returns the last result of watchPaths, unless the shard has left this gateway.
func (shard *Shard) blockedPaths() []legPath {
	if blocked := shard.blocked.Load(); blocked != nil && shard.isReached() {
		return *blocked
	}
	return nil
}

// blockedPaths implements status.Gateway.BlockedPaths.
func (c *Controller) blockedPaths() map[uint16][]status.BlockedPath {
	all := map[uint16][]status.BlockedPath{}
	for _, shard := range c.cfg.Shards() {
		for _, p := range c.shards[shard.Name].blockedPaths() {
			s := p.service
			all[s.ID] = append(all[s.ID], status.BlockedPath{Server: s.FullName(p.server), Shard: p.from})
		}
	}
	return all
}
