package proxy

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"sttcp/proxy/health"
	"sttcp/proxy/status"
	"sttcp/proxy/wait"
)

// A gateway's health checks come from only one of its shards, but a firewall or a route can block any other. So each shard of a
// shared address also probes the servers. It only reports what it finds, because the fault would follow the shard to another gateway.

// probePathsEvery is the pause between two rounds of probes. A path counts as blocked if it is silent in two rounds in a row.
const probePathsEvery = 4 * time.Second

// legPath is the way from a shard's address to a server of a service.
type legPath struct {
	service *service
	server  int
	from    netip.Addr
}

// watchPaths probes the paths of a shard with a shared address while this gateway serves it, until ctx ends.
func (v *Shard) watchPaths(ctx context.Context) {
	var silent []legPath
	for v.cfg.Of.Spread && wait.Sleep(ctx, probePathsEvery) {
		wereSilent := silent
		silent = v.silentPaths(ctx)
		blocked := slices.DeleteFunc(wereSilent, func(p legPath) bool { return !slices.Contains(silent, p) })
		for _, p := range blocked {
			if !slices.Contains(v.blockedPaths(), p) {
				v.c.log.Error("a server does not reply to a shard", "virtual_ip", v.cfg.Name, "server", p.service.FullName(p.server))
			}
		}
		v.blocked.Store(&blocked)
	}
}

// legPaths returns a path for each route that the shard's legs need, if the daemon can use the route's source address.
func (v *Shard) legPaths() (all []legPath) {
	for _, s := range v.carried() {
		for i, server := range s.Latest().Servers {
			for _, source := range v.routedSources(s, server.Address) {
				all = append(all, legPath{s, i, source})
			}
		}
	}
	return all
}

// silentPaths makes one round of probes. It skips the servers that are down.
func (v *Shard) silentPaths(ctx context.Context) (silent []legPath) {
	for _, p := range v.legPaths() {
		mustReply := v.isReached() && !p.service.health.IsDown(p.server)
		if mustReply && p.service.health.CheckArrival(ctx, p.server, p.from) != health.Arrived {
			silent = append(silent, p)
		}
	}
	return silent
}

// blockedPaths returns the last result of watchPaths, unless the shard has left this gateway.
func (v *Shard) blockedPaths() []legPath {
	if blocked := v.blocked.Load(); blocked != nil && v.isReached() {
		return *blocked
	}
	return nil
}

// pathFindings returns a finding for each blocked path.
func (v *Shard) pathFindings() (all []status.Finding) {
	const text = "server %s does not reply to the shard %v, whose clients cannot use it: " +
		"check that routes and firewalls cover all source_addresses"
	for _, p := range v.blockedPaths() {
		s := p.service
		all = append(all, status.Finding{Kind: status.ShardBlocked, Service: s.Name, Text: fmt.Sprintf(text, s.FullName(p.server), p.from)})
	}
	return all
}
