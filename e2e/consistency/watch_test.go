package consistency

import (
	"context"
	"sync/atomic"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/rig"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
)

// watch samples the status, to show how much of the time a service is protected.
type watch struct {
	all       atomic.Int64
	healthy   atomic.Int64 // samples in which both servers were up, without a fresh fault; with replication, the writable one
	protected atomic.Int64 // those in which the service and all its connections had the protection of their configuration
	// incomplete counts the samples in which a gateway with a shard was down or reloading. Without spread, such a time has
	// no samples.
	incomplete atomic.Int64
	// hasFreshFault is true while the operator keeps a server out of order that the gateway may still list as up.
	hasFreshFault atomic.Bool

	logf func(format string, args ...any) // logs why a service with healthy servers is not protected
}

func (w *watch) run(ctx context.Context, gateways []*rig.Gateway, s subject) {
	const sampleEvery = 500 * time.Millisecond
	for ; ctx.Err() == nil; time.Sleep(sampleEvery) {
		for _, g := range gateways {
			if st, err := g.Admin.Status(ctx); err == nil && isActive(st) {
				w.add(st, s)
			}
		}
	}
}

func isActive(st admin.Status) bool {
	return !st.Starting && len(st.Protection) > 0 && st.VirtualIPs[0].Active == st.Node
}

func (w *watch) add(st admin.Status, s subject) {
	w.all.Add(1)
	up := 0
	for _, server := range st.Servers {
		if server.Incomplete {
			w.incomplete.Add(1)
			return
		}
		if server.State == servers.Up {
			up++
		}
	}
	if isHealthy := up == 2 || up == 1 && s.replication != nil; !isHealthy || w.hasFreshFault.Load() {
		return
	}
	w.healthy.Add(1)
	survives := st.Protection[0].Server.Survives
	protectsAllItCan := s.getsNoBackups && survives == status.SurvivalPartly
	if !survives.IsAsConfigured() && !protectsAllItCan {
		w.logf("%s says %q: %s", st.Node, survives, st.Protection[0].Server.Reason)
		return
	}
	w.protected.Add(1)
}
