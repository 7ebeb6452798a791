package proxy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"sttcp/proxy/datapath"
	"sttcp/proxy/health"
	"sttcp/proxy/status"
)

// In a routed network, packets reach a new active gateway only when the route to the virtual IP has followed. Until then all
// servers would seem silent, or worse, only some of them. So after a takeover the gateway awaits the route: its health
// checks still come from its own address, and the plane pauses each service with a server whose route is late.

const (
	askRouteEvery = 50 * time.Millisecond // between two rounds of questions to the servers
	// pauseFor is how long the plane pauses for a late route unless the process renews that. It outlasts a round and a reload.
	pauseFor = 4 * time.Second
	// Once one server's packets arrive, the others get this fraction of route_timeout. One of them may lack the route for good.
	stragglersShare = 4
)

// routeWait is one wait for the route to a virtual IP.
type routeWait struct {
	deadline time.Time
	last     round // guarded by arrival.mu
}

// round is the result of one question to each server from each source address.
type round struct {
	late       map[*service]string // for each service that must pause: a server whose packets go elsewhere
	someArrive bool
	someSilent bool // a server does not reply to the gateway's own address either
}

// isComplete reports whether the route has followed, as far as the servers can show that.
func (r round) isComplete() bool { return len(r.late) == 0 && (r.someArrive || !r.someSilent) }

// isMissing reports whether servers work, but the packets of none arrive.
func (r round) isMissing() bool { return len(r.late) > 0 && !r.someArrive }

func (r round) lateServers() []string { return slices.Sorted(maps.Values(r.late)) }

// arrival is what a gateway knows about the route to a virtual IP.
type arrival struct {
	due chan struct{} // signals followRoute that the host has the address

	mu       sync.Mutex // also held while the plane's pause changes
	wait     *routeWait // nil if this gateway does not await the route
	yielding uint64     // end of the pause in favour of another gateway, in nanoseconds of CLOCK_BOOTTIME; 0: none
}

// changeRole begins a wait if this gateway has become active. Otherwise it only ends the current one.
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

// AwaitsRoute reports whether this gateway has taken a virtual IP over, but does not know yet that the servers' packets arrive.
func (c *Controller) AwaitsRoute(vip string) bool {
	wait, _ := c.vips[vip].arrival.current()
	return wait != nil
}

// Pause makes the plane drop a virtual IP's packets until a time, in nanoseconds of CLOCK_BOOTTIME, or until this gateway takes
// it over. The connections then stay as the next active gateway knows them.
func (c *Controller) Pause(vip string, until uint64) {
	v := c.vips[vip]
	v.arrival.mu.Lock()
	defer v.arrival.mu.Unlock()
	v.arrival.yielding = until
	c.applyPause(v)
}

// applyPause tells the plane until when it must pause. The caller holds arrival.mu.
func (c *Controller) applyPause(v *virtualIP) {
	for _, s := range v.services {
		until := v.arrival.yielding
		if wait := v.arrival.wait; wait != nil && wait.last.late[s] != "" {
			until = max(until, datapath.BootTime()+uint64(pauseFor))
		}
		c.datapath.Pause(s.ID, until)
	}
}

// inheritRouteWait goes on waiting if the former process has left the plane of an active gateway paused.
func (c *Controller) inheritRouteWait(v *virtualIP) {
	isPaused := slices.ContainsFunc(v.services, func(s *service) bool { return c.datapath.IsPaused(s.ID) })
	if isPaused && !v.isStandby.Load() {
		v.arrival.changeRole(true, v.routeTimeout)
		v.arrival.startAsking()
	}
}

// followRoute awaits the route to a virtual IP after each takeover, until ctx ends.
func (c *Controller) followRoute(ctx context.Context, v *virtualIP) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-v.arrival.due:
		}
		if wait, _ := v.arrival.current(); wait != nil {
			c.awaitRoute(ctx, v, wait)
		}
	}
}

// awaitRoute asks the servers until their packets arrive, or this gateway's role changes. The deadline ends the wait for some
// servers, but not for all: a gateway without the route can serve nobody, and hands over (see lacksRoute).
func (c *Controller) awaitRoute(ctx context.Context, v *virtualIP, wait *routeWait) {
	began, stragglersEnd := time.Now(), time.Time{}
	var wasLate, wasOverdue bool
	for ; ; sleep(ctx, askRouteEvery) {
		found, now := c.askServers(ctx, v), time.Now()
		if found.someArrive && stragglersEnd.IsZero() {
			stragglersEnd = now.Add(v.routeTimeout / stragglersShare)
		}
		isOverdue := now.After(wait.deadline)
		if found.someArrive {
			isOverdue = now.After(stragglersEnd)
		}
		isOver := found.isComplete() || isOverdue && !found.isMissing()
		if ctx.Err() != nil || !c.noteRound(v, wait, found, isOver) {
			return
		}
		isLate := len(found.late) > 0
		switch {
		case isLate && !wasLate:
			c.log.Warn("waiting for the route to the virtual IP", "virtual_ip", v.name, "servers", found.lateServers())
		case isLate && isOverdue && !wasOverdue:
			c.log.Error("the route to the virtual IP has not followed", "virtual_ip", v.name, "servers", found.lateServers())
			wasOverdue = true
		case found.isComplete() && wasLate:
			c.log.Info("the route to the virtual IP has followed", "virtual_ip", v.name, "waited", now.Sub(began))
		}
		wasLate = wasLate || isLate
		if isOver {
			break
		}
	}
	v.takeOverHealth()
	if wasLate { // the answers to the first probes went elsewhere
		c.recheck(v)
	}
}

// noteRound records a round's result, and pauses the plane or lets it go on. It returns false if the wait is no longer current.
func (c *Controller) noteRound(v *virtualIP, wait *routeWait, found round, isOver bool) bool {
	v.arrival.mu.Lock()
	defer v.arrival.mu.Unlock()
	if v.arrival.wait != wait {
		return false
	}
	if wait.last = found; isOver {
		v.arrival.wait = nil
	}
	c.applyPause(v)
	return true
}

// askServers checks for all servers at once whether their packets to the legs' source addresses arrive.
func (c *Controller) askServers(ctx context.Context, v *virtualIP) round {
	found := round{late: map[*service]string{}}
	var mu sync.Mutex
	var asking sync.WaitGroup
	ask := func(s *service, server int, source netip.Addr) {
		result := s.health.CheckArrival(ctx, server, source)
		mu.Lock()
		defer mu.Unlock()
		switch result {
		case health.Arrived:
			found.someArrive = true
		case health.Late:
			found.late[s] = s.FullName(server)
		case health.Unknown:
			found.someSilent = true
		}
	}
	for _, s := range v.services {
		for i, server := range s.Servers {
			for _, source := range c.routedSources(s, server.Address) {
				asking.Go(func() { ask(s, i, source) })
			}
		}
	}
	asking.Wait()
	return found
}

// routedSources returns one source address for each route that a server's legs need, if the process can use these addresses.
func (c *Controller) routedSources(s *service, server netip.Addr) []netip.Addr {
	first := c.sourceOfLegs(s, server)
	if !first.IsValid() {
		return nil
	}
	sources := []netip.Addr{first}
	for _, prefix := range s.VIP.SourceAddresses {
		if prefix.Addr().Is4() == server.Is4() {
			sources = append(sources, prefix.Addr())
		}
	}
	return sources
}

// lacksRoute reports whether no server's packets reach this active gateway at a virtual IP, although they reach its own address.
// The route has not followed within route_timeout, or it has been withdrawn since.
func (v *virtualIP) lacksRoute() bool {
	if wait, last := v.arrival.current(); wait != nil {
		return last.isMissing() && time.Now().After(wait.deadline)
	}
	isMisrouted := false
	for _, s := range v.services {
		for server := range s.Servers {
			if !s.health.IsDown(server) {
				return false
			}
			isMisrouted = isMisrouted || s.health.IsMisrouted(server)
		}
	}
	return isMisrouted && !v.isStandby.Load()
}

// recheck makes the plane look at all connections of a virtual IP. Otherwise each one would continue only at its next packet.
func (c *Controller) recheck(v *virtualIP) {
	var err error
	for _, s := range v.services {
		err = errors.Join(err, c.datapath.Recheck(s.ID))
	}
	if err != nil {
		c.log.Error("some connections will continue only at their next packet", "virtual_ip", v.name, "error", err)
	}
}

// routeFindings returns a finding for each virtual IP whose clients wait for its route.
func (c *Controller) routeFindings() (findings []status.Finding) {
	for _, cfg := range c.cfg.VirtualIPs {
		if _, last := c.vips[cfg.Name].arrival.current(); len(last.late) > 0 {
			findings = append(findings, status.Finding{Kind: status.RouteLate, Text: fmt.Sprintf(
				"clients of virtual IP %s wait, because the packets of server %s do not reach this gateway yet: "+
					"check that notify or BGP has moved the route", cfg.Name, last.lateServers()[0])})
		}
	}
	return findings
}
