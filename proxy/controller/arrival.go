package controller

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"sttcp/proxy/operator/status"
	"sttcp/proxy/plane/datapath"
	"sttcp/proxy/servers/health"
	"sttcp/proxy/support/wait"
)

// After a takeover in a routed network, the servers' packets reach the new gateway only once the routers have moved the route
// to the shard's address. Until then healthy servers would seem dead, or worse, only some of them would. So the gateway waits
// for the route. Meanwhile its health checks come from the host's own address, and the data plane pauses each service that
// has a server whose packets do not arrive yet.

const (
	askRouteEvery = 50 * time.Millisecond // between two rounds of probes
	// pauseFor is how long the data plane pauses for a late route unless the daemon renews that.
	// It outlasts a round and a reload.
	pauseFor = 4 * time.Second
	// Once one server's packets arrive, the wait for the other servers is limited to route_timeout / stragglersShare, because
	// one of them may never get the route.
	stragglersShare = 4
)

// routeWait is one wait for the route to the shard.
type routeWait struct {
	deadline time.Time
	last     round // guarded by arrival.mu
}

// round is the result of probing each server once from each source address.
type round struct {
	late       map[*service]string // for each service that must pause: a server whose packets go elsewhere
	someArrive bool
	someSilent bool // a server does not reply to the gateway's own address either
}

// isComplete reports whether the route has followed, as far as the servers can show that.
func (r round) isComplete() bool { return len(r.late) == 0 && (r.someArrive || !r.someSilent) }

// isMissing reports whether some servers are alive, but no server's packets to the shard arrive here.
func (r round) isMissing() bool { return len(r.late) > 0 && !r.someArrive }

func (r round) lateServers() []string { return slices.Sorted(maps.Values(r.late)) }

// arrival is what a gateway knows about the route to the shard.
type arrival struct {
	due chan struct{} // signals followRoute that the host has the address

	mu       sync.Mutex // also held while the data plane's pause changes
	wait     *routeWait // nil if this gateway does not await the route
	yielding uint64     // end of the pause in favour of another gateway, in nanoseconds of CLOCK_BOOTTIME; 0: none
}

// changeRole cancels the current wait for the route, and starts a new wait if this gateway has become active.
func (a *arrival) changeRole(isActive bool, timeout time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.wait = nil
	if !isActive {
		return
	}
	a.yielding = 0
	if timeout > 0 {
		a.wait = &routeWait{deadline: time.Now().Add(timeout)}
	}
}

// current returns the wait with its last round, or nil.
func (a *arrival) current() (*routeWait, round) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.wait == nil {
		return nil, round{}
	}
	return a.wait, a.wait.last
}

func (a *arrival) startAsking() {
	select {
	case a.due <- struct{}{}:
	default:
	}
}

// AwaitsRoute reports whether this gateway has taken the shard over, but does not know yet that the servers' packets arrive.
func (shard *Shard) AwaitsRoute() bool {
	wait, _ := shard.arrival.current()
	return wait != nil
}

// isReached reports whether the servers' packets to the shard reach this gateway, as far as it knows.
func (shard *Shard) isReached() bool { return !shard.isStandby.Load() && !shard.AwaitsRoute() }

// Pause makes the data plane drop the shard's packets until a deadline, in nanoseconds of CLOCK_BOOTTIME, or until this
// gateway takes the shard over. This keeps the connections from advancing beyond the state that the next active gateway has.
func (shard *Shard) Pause(until uint64) {
	shard.arrival.mu.Lock()
	defer shard.arrival.mu.Unlock()
	shard.arrival.yielding = until
	shard.applyPause()
}

// applyPause tells the data plane until when it must pause. The caller holds arrival.mu.
func (shard *Shard) applyPause() {
	for _, s := range shard.services {
		until := shard.arrival.yielding
		if wait := shard.arrival.wait; wait != nil && wait.last.late[s] != "" {
			until = max(until, datapath.BootTime()+uint64(pauseFor))
		}
		shard.c.datapath.Pause(shard.part(s.ID), until)
	}
}

// inheritRouteWait resumes a wait for the route that a restart has interrupted. The sign of such a wait is a paused data
// plane on an active gateway.
func (shard *Shard) inheritRouteWait() {
	isPaused := slices.ContainsFunc(shard.services, func(s *service) bool { return shard.c.datapath.IsPaused(shard.part(s.ID)) })
	if isPaused && !shard.isStandby.Load() {
		shard.arrival.changeRole(true, shard.cfg.RouteTimeout)
		shard.arrival.startAsking()
	}
}

// followRoute awaits the route to the shard after each takeover, until ctx ends.
func (shard *Shard) followRoute(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-shard.arrival.due:
		}
		if wait, _ := shard.arrival.current(); wait != nil {
			shard.awaitRoute(ctx, wait)
		}
	}
}

// awaitRoute probes the servers until their packets arrive, or this gateway's role changes. If only some servers lack the
// route, the wait times out. If all lack it, the wait goes on: the gateway could serve nobody, and hands the shard over (see
// lacksRoute).
func (shard *Shard) awaitRoute(ctx context.Context, current *routeWait) {
	began := time.Now()
	var stragglersEnd time.Time
	var wasLate, wasOverdue bool
	for ; ; wait.Sleep(ctx, askRouteEvery) {
		found := shard.askServers(ctx)
		now := time.Now()
		if found.someArrive && stragglersEnd.IsZero() {
			stragglersEnd = now.Add(shard.cfg.RouteTimeout / stragglersShare)
		}
		isOverdue := now.After(current.deadline)
		if found.someArrive {
			isOverdue = now.After(stragglersEnd)
		}
		isOver := found.isComplete() || isOverdue && !found.isMissing()
		if ctx.Err() != nil || !shard.noteRound(current, found, isOver) {
			return
		}
		isLate := len(found.late) > 0
		switch {
		case isLate && !wasLate:
			shard.c.log.Warn("waiting for the route to the virtual IP", "virtual_ip", shard.cfg.Name, "servers", found.lateServers())
		case isLate && isOverdue && !wasOverdue:
			shard.c.log.Error("the route to the virtual IP has not followed", "virtual_ip", shard.cfg.Name, "servers", found.lateServers())
			wasOverdue = true
		case found.isComplete() && wasLate:
			shard.c.log.Info("the route to the virtual IP has followed", "virtual_ip", shard.cfg.Name, "waited", now.Sub(began))
		}
		wasLate = wasLate || isLate
		if isOver {
			break
		}
	}
	if shard.election != nil {
		shard.election.Wake() // if this gateway dies while it seems to await the route, the standbys take over late
	}
	shard.takeOverHealth()
	if wasLate { // the replies to the first probes went elsewhere
		shard.recheck()
	}
}

// noteRound records a round's result, and pauses the data plane or lets it go on.
// It returns false if the wait is no longer current.
func (shard *Shard) noteRound(wait *routeWait, found round, isOver bool) bool {
	shard.arrival.mu.Lock()
	defer shard.arrival.mu.Unlock()
	if shard.arrival.wait != wait {
		return false
	}
	wait.last = found
	if isOver {
		shard.arrival.wait = nil
	}
	shard.applyPause()
	return true
}

// askServers checks for all servers at once whether their packets to the legs' source addresses arrive.
func (shard *Shard) askServers(ctx context.Context) round {
	found := round{late: map[*service]string{}}
	var mu sync.Mutex
	var asking sync.WaitGroup
	ask := func(p legPath) {
		result := p.service.health.CheckArrival(ctx, p.server, p.from)
		mu.Lock()
		defer mu.Unlock()
		switch result {
		case health.Arrived:
			found.someArrive = true
		case health.Late:
			found.late[p.service] = p.service.FullName(p.server)
		case health.Unknown:
			found.someSilent = true
		}
	}
	for _, p := range shard.legPaths() {
		asking.Go(func() { ask(p) })
	}
	asking.Wait()
	return found
}

// routedSources returns one source address for each route that a server's legs need, if the daemon can use these addresses.
func (shard *Shard) routedSources(s *service, server netip.Addr) []netip.Addr {
	first := s.sourceOfLegs(shard, server)
	if !first.IsValid() {
		return nil
	}
	sources := []netip.Addr{first}
	for _, prefix := range shard.cfg.SourceAddresses {
		if prefix.Addr().Is4() == server.Is4() {
			sources = append(sources, prefix.Addr())
		}
	}
	return sources
}

// lacksRoute reports whether the servers can reach this active gateway at the host's own address, but none can at the virtual
// IP. Either the route has not moved within route_timeout, or it was withdrawn later.
func (shard *Shard) lacksRoute() bool {
	if wait, last := shard.arrival.current(); wait != nil {
		return last.isMissing() && time.Now().After(wait.deadline)
	}
	isMisrouted := false
	for _, s := range shard.carried() {
		for server := range s.Servers {
			if !s.health.IsDown(server) {
				return false
			}
			isMisrouted = isMisrouted || s.health.IsMisrouted(server)
		}
	}
	return isMisrouted && !shard.isStandby.Load()
}

// mayLackRoute is like lacksRoute. With a shared address, it stays true after the shards were handed over, until a router
// sends this gateway a packet again. Otherwise a gateway whose routing daemon has died would reclaim its shards again and
// again.
func (shard *Shard) mayLackRoute() bool {
	lacksIt := shard.lacksRoute()
	passedThen := shard.siblings.passedWithoutRoute.Load()
	if !shard.cfg.Of.Spread || !lacksIt && passedThen == nil {
		return lacksIt
	}
	counters, err := shard.c.datapath.Counters()
	switch {
	case err != nil:
	case lacksIt:
		shard.siblings.passedWithoutRoute.Store(&counters.Passed)
	case counters.Passed == *passedThen:
		return shard.isStandby.Load()
	default:
		shard.siblings.passedWithoutRoute.CompareAndSwap(passedThen, nil)
	}
	return lacksIt
}

// recheck makes the data plane look at all connections of the shard.
// Otherwise each one would continue only at its next packet.
func (shard *Shard) recheck() {
	var err error
	for _, s := range shard.carried() {
		err = errors.Join(err, shard.c.datapath.Recheck(s.ID))
	}
	if err != nil {
		shard.c.log.Error("some connections will continue only at their next packet", "virtual_ip", shard.cfg.Name, "error", err)
	}
}

// routeFindings returns a finding if the clients wait for the route.
func (shard *Shard) routeFindings() []status.Finding {
	_, last := shard.arrival.current()
	if len(last.late) == 0 {
		return nil
	}
	return []status.Finding{{Kind: status.RouteLate, Text: fmt.Sprintf(
		"clients of virtual IP %s wait, because the packets of server %s do not reach this gateway yet: "+
			"check that notify or BGP has moved the route", shard.cfg.Of.Name, last.lateServers()[0])}}
}
