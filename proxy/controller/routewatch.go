package controller

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers/health"
	"sttcp/proxy/support/wait"
)

const (
	askRouteEvery = 50 * time.Millisecond // between two rounds of probes
	// Once one server's packets arrive, the wait for the other servers is limited to route_timeout / stragglersShare, because
	// one of them may never get the route.
	stragglersShare = 4
)

// routeProber finds out whether the route to a shard leads to this gateway. convergence.go explains why.
type routeProber struct {
	role     *shardRole
	services serviceList // the services that the shard carries
	legPaths func() []shardServerPath
	plane    interface {
		recheckQueue
		counterReader
	}
	log *slog.Logger
	// passedWithoutRoute is datapath.Counters.Passed as it was when a shard of the virtual IP was last missing its route. These shards
	// share the value, see mayLackRoute.
	passedWithoutRoute *atomic.Pointer[uint64]
}

// resumeRouteWait resumes a wait for the route that a restart interrupted. The sign of such a wait is a paused data plane on an active
// gateway.
func (r *routeProber) resumeRouteWait() {
	if r.role.convergence.isPaused() && !r.role.isStandby.Load() {
		r.role.convergence.changeRole(true, r.role.cfg.RouteTimeout)
		r.role.convergence.startAsking()
	}
}

// run awaits the route to the shard after each takeover, until ctx ends.
func (r *routeProber) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.role.convergence.due:
		}
		if wait, _ := r.role.convergence.current(); wait != nil {
			r.awaitRoute(ctx, wait)
		}
	}
}

// awaitRoute probes the servers until their packets arrive, or this gateway's role changes. If the route is missing for only some servers,
// the wait times out. If it is missing for all, the wait continues: the gateway could not serve anyone, so it hands the shard over (see
// lacksRoute).
func (r *routeProber) awaitRoute(ctx context.Context, current *routeWait) {
	began := time.Now()
	var stragglersEnd time.Time
	var wasLate, wasOverdue bool
	for ; ; wait.Sleep(ctx, askRouteEvery) {
		found := r.askServers(ctx)
		now := time.Now()
		if found.someArrive && stragglersEnd.IsZero() {
			stragglersEnd = now.Add(r.role.cfg.RouteTimeout / stragglersShare)
		}
		isOverdue := now.After(current.deadline)
		if found.someArrive {
			isOverdue = now.After(stragglersEnd)
		}
		isOver := found.isComplete() || isOverdue && !found.isMissing()
		if ctx.Err() != nil || !r.role.convergence.recordRound(current, found, isOver) {
			return
		}
		isLate := len(found.late) > 0
		switch {
		case isLate && !wasLate:
			r.log.Warn("waiting for the route to the virtual IP", "virtual_ip", r.role.cfg.Name, "servers", found.lateServers())
		case isLate && isOverdue && !wasOverdue:
			r.log.Error("the route to the virtual IP has not followed", "virtual_ip", r.role.cfg.Name, "servers", found.lateServers())
			wasOverdue = true
		case found.isComplete() && wasLate:
			r.log.Info("the route to the virtual IP has followed", "virtual_ip", r.role.cfg.Name, "waited", now.Sub(began))
		}
		wasLate = wasLate || isLate
		if isOver {
			break
		}
	}
	if r.role.election != nil {
		r.role.election.Wake() // if this gateway dies while it seems to await the route, the standbys take over late
	}
	r.services.takeOverHealth()
	if wasLate { // the replies to the first probes went elsewhere
		r.recheck()
	}
}

// askServers checks concurrently whether each server's packets to the legs' source addresses arrive.
func (r *routeProber) askServers(ctx context.Context) probeRound {
	found := probeRound{late: map[uint16]shardServerPath{}}
	var mu sync.Mutex
	var asking sync.WaitGroup
	ask := func(p shardServerPath) {
		result := p.service.health.CheckArrival(ctx, p.server, p.from)
		mu.Lock()
		defer mu.Unlock()
		switch result {
		case health.Arrived:
			found.someArrive = true
		case health.Late:
			found.late[p.service.ID] = p
		case health.Unknown:
			found.someSilent = true
		}
	}
	for _, p := range r.legPaths() {
		asking.Go(func() { ask(p) })
	}
	asking.Wait()
	return found
}

// lacksRoute reports whether the servers can reach this active gateway at the host's own address, but none can at the virtual
// IP. Either the route has not moved within route_timeout, or it was withdrawn later.
func (r *routeProber) lacksRoute() bool {
	if wait, last := r.role.convergence.current(); wait != nil {
		return last.isMissing() && time.Now().After(wait.deadline)
	}
	isMisrouted := false
	for _, s := range r.services {
		for server := range s.Servers {
			if !s.health.IsDown(server) {
				return false
			}
			isMisrouted = isMisrouted || s.health.IsMisrouted(server)
		}
	}
	return isMisrouted && !r.role.isStandby.Load()
}

// mayLackRoute is like lacksRoute. With a shared address, it stays true after the shards were handed over, until a router
// sends this gateway a packet again. Otherwise a gateway whose routing daemon has died would reclaim its shards again and
// again.
func (r *routeProber) mayLackRoute() bool {
	lacksIt := r.lacksRoute()
	passedThen := r.passedWithoutRoute.Load()
	if !r.role.cfg.Of.Spread || !lacksIt && passedThen == nil {
		return lacksIt
	}
	counters, err := r.plane.Counters()
	switch {
	case err != nil:
	case lacksIt:
		r.passedWithoutRoute.Store(&counters.Passed)
	case counters.Passed == *passedThen:
		return r.role.isStandby.Load()
	default:
		r.passedWithoutRoute.CompareAndSwap(passedThen, nil)
	}
	return lacksIt
}

// recheck makes the data plane look at all connections of the shard.
// Otherwise each one would continue only at its next packet.
func (r *routeProber) recheck() {
	var ids []uint16
	for _, s := range r.services {
		ids = append(ids, s.ID)
	}
	if err := r.plane.Recheck(ids...); err != nil {
		r.log.Error("some connections will resume only on their next packet", "virtual_ip", r.role.cfg.Name, "error", err)
	}
}

// findings returns a finding if the clients wait for the route.
func (r *routeProber) findings() []status.Finding {
	_, last := r.role.convergence.current()
	if len(last.late) == 0 {
		return nil
	}
	const text = "clients of virtual IP %s are waiting, because packets from server %s to %s do not reach this gateway: " +
		"give the server a route to that address, or give the virtual IP an address in the server's network. " +
		"If routers must move that route at a takeover, check that they have"
	p := last.late[slices.Min(slices.Collect(maps.Keys(last.late)))]
	return []status.Finding{status.Findingf(status.RouteLate, text, r.role.cfg.Of.Name, p.service.FullName(p.server), p.from)}
}
