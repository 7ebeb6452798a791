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
func (w *routeProber) resumeRouteWait() {
	if w.role.convergence.isPaused() && !w.role.isStandby.Load() {
		w.role.convergence.changeRole(true, w.role.cfg.RouteTimeout)
		w.role.convergence.startAsking()
	}
}

// run awaits the route to the shard after each takeover, until ctx ends.
func (w *routeProber) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.role.convergence.due:
		}
		if wait, _ := w.role.convergence.current(); wait != nil {
			w.awaitRoute(ctx, wait)
		}
	}
}

// awaitRoute probes the servers until their packets arrive, or this gateway's role changes. If the route is missing for only some servers,
// the wait times out. If it is missing for all, the wait continues: the gateway could not serve anyone, so it hands the shard over (see
// lacksRoute).
func (w *routeProber) awaitRoute(ctx context.Context, current *routeWait) {
	began := time.Now()
	var stragglersEnd time.Time
	var wasLate, wasOverdue bool
	for ; ; wait.Sleep(ctx, askRouteEvery) {
		found := w.askServers(ctx)
		now := time.Now()
		if found.someArrive && stragglersEnd.IsZero() {
			stragglersEnd = now.Add(w.role.cfg.RouteTimeout / stragglersShare)
		}
		isOverdue := now.After(current.deadline)
		if found.someArrive {
			isOverdue = now.After(stragglersEnd)
		}
		isOver := found.isComplete() || isOverdue && !found.isMissing()
		if ctx.Err() != nil || !w.role.convergence.recordRound(current, found, isOver) {
			return
		}
		isLate := len(found.late) > 0
		switch {
		case isLate && !wasLate:
			w.log.Warn("waiting for the route to the virtual IP", "virtual_ip", w.role.cfg.Name, "servers", found.lateServers())
		case isLate && isOverdue && !wasOverdue:
			w.log.Error("the route to the virtual IP has not followed", "virtual_ip", w.role.cfg.Name, "servers", found.lateServers())
			wasOverdue = true
		case found.isComplete() && wasLate:
			w.log.Info("the route to the virtual IP has followed", "virtual_ip", w.role.cfg.Name, "waited", now.Sub(began))
		}
		wasLate = wasLate || isLate
		if isOver {
			break
		}
	}
	if w.role.election != nil {
		w.role.election.Wake() // if this gateway dies while it seems to await the route, the standbys take over late
	}
	w.services.takeOverHealth()
	if wasLate { // the replies to the first probes went elsewhere
		w.recheck()
	}
}

// askServers checks concurrently whether each server's packets to the legs' source addresses arrive.
func (w *routeProber) askServers(ctx context.Context) probeRound {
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
	for _, p := range w.legPaths() {
		asking.Go(func() { ask(p) })
	}
	asking.Wait()
	return found
}

// lacksRoute reports whether the servers can reach this active gateway at the host's own address, but none can at the virtual
// IP. Either the route has not moved within route_timeout, or it was withdrawn later.
func (w *routeProber) lacksRoute() bool {
	if wait, last := w.role.convergence.current(); wait != nil {
		return last.isMissing() && time.Now().After(wait.deadline)
	}
	isMisrouted := false
	for _, s := range w.services {
		for server := range s.Servers {
			if !s.health.IsDown(server) {
				return false
			}
			isMisrouted = isMisrouted || s.health.IsMisrouted(server)
		}
	}
	return isMisrouted && !w.role.isStandby.Load()
}

// mayLackRoute is like lacksRoute. With a shared address, it stays true after the shards were handed over, until a router
// sends this gateway a packet again. Otherwise a gateway whose routing daemon has died would reclaim its shards again and
// again.
func (w *routeProber) mayLackRoute() bool {
	lacksIt := w.lacksRoute()
	passedThen := w.passedWithoutRoute.Load()
	if !w.role.cfg.Of.Spread || !lacksIt && passedThen == nil {
		return lacksIt
	}
	counters, err := w.plane.Counters()
	switch {
	case err != nil:
	case lacksIt:
		w.passedWithoutRoute.Store(&counters.Passed)
	case counters.Passed == *passedThen:
		return w.role.isStandby.Load()
	default:
		w.passedWithoutRoute.CompareAndSwap(passedThen, nil)
	}
	return lacksIt
}

// recheck makes the data plane look at all connections of the shard.
// Otherwise each one would continue only at its next packet.
func (w *routeProber) recheck() {
	var ids []uint16
	for _, s := range w.services {
		ids = append(ids, s.ID)
	}
	if err := w.plane.Recheck(ids...); err != nil {
		w.log.Error("some connections will resume only on their next packet", "virtual_ip", w.role.cfg.Name, "error", err)
	}
}

// findings returns a finding if the clients wait for the route.
func (w *routeProber) findings() []status.Finding {
	_, last := w.role.convergence.current()
	if len(last.late) == 0 {
		return nil
	}
	const text = "clients of virtual IP %s are waiting, because packets from server %s to %s do not reach this gateway: " +
		"give the server a route to that address, or give the virtual IP an address in the server's network. " +
		"If routers must move that route at a takeover, check that they have"
	p := last.late[slices.Min(slices.Collect(maps.Keys(last.late)))]
	return []status.Finding{status.Findingf(status.RouteLate, text, w.role.cfg.Of.Name, p.service.FullName(p.server), p.from)}
}
