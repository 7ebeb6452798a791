package controller

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"sttcp/proxy/servers/health"
	"sttcp/proxy/support/wait"
)

// With `spread`, a gateway's health checks come from the address of only one shard, but a firewall or a missing route can
// block any other shard. So each shard also probes the servers. A blocked path is only reported: a handover would not help,
// because the fault would move with the shard's address.

// probePathsEvery is the pause between two rounds of probes. A path is considered blocked if it is silent in two rounds in a row.
const probePathsEvery = 4 * time.Second

// shardServerPath is the network path from a shard's address to a server of a service.
type shardServerPath struct {
	service *service
	server  int
	from    netip.Addr
}

// pathProber probes the paths from a shard to the servers.
type pathProber struct {
	role     *shardRole
	services serviceList // the services that the shard carries
	config   *dataplaneConfig
	log      *slog.Logger
	blocked  atomic.Pointer[[]shardServerPath] // written by run
}

// run probes the paths of a shard with a shared address while this gateway serves it, until ctx ends.
func (pp *pathProber) run(ctx context.Context) {
	var silent []shardServerPath
	for pp.role.cfg.Of.Spread && wait.Sleep(ctx, probePathsEvery) {
		wereSilent := silent
		silent = pp.silentPaths(ctx)
		blocked := slices.DeleteFunc(wereSilent, func(p shardServerPath) bool { return !slices.Contains(silent, p) })
		for _, p := range blocked {
			if !slices.Contains(pp.blockedPaths(), p) {
				pp.log.Error("a server does not reply to a shard", "virtual_ip", pp.role.cfg.Name, "server", p.service.FullName(p.server))
			}
		}
		pp.blocked.Store(&blocked)
	}
}

// legPaths returns a path for each route that the shard's legs need, if the daemon can use the route's source address.
func (pp *pathProber) legPaths() (all []shardServerPath) {
	for _, s := range pp.services {
		for i, server := range s.Latest().Servers {
			for _, source := range pp.config.routedSources(s.Service, pp.role.cfg, server.Address) {
				all = append(all, shardServerPath{s, i, source})
			}
		}
	}
	return all
}

// silentPaths runs one round of probes. It skips the servers that are down.
func (pp *pathProber) silentPaths(ctx context.Context) (silent []shardServerPath) {
	for _, p := range pp.legPaths() {
		mustReply := pp.role.isReached() && !p.service.health.IsDown(p.server)
		if mustReply && p.service.health.CheckArrival(ctx, p.server, p.from) != health.Arrived {
			silent = append(silent, p)
		}
	}
	return silent
}

// blockedPaths returns the last result of run, unless the shard has left this gateway.
func (pp *pathProber) blockedPaths() []shardServerPath {
	if blocked := pp.blocked.Load(); blocked != nil && pp.role.isReached() {
		return *blocked
	}
	return nil
}
