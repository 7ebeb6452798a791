package proxy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"sttcp/proxy/datapath"
	"sttcp/proxy/health"
	"sttcp/proxy/status"
)

// In a routed network, packets reach a new active gateway only when the route to the virtual IP has followed. Until then all
// servers would seem silent, or worse, only some of them. So after a takeover the gateway awaits the route: its health
// checks still come from its own address, and its plane pauses while the route is late for any server.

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
	late     []string // servers whose packets go elsewhere; the plane pauses while there are some
}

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

func (a *arrival) current() *routeWait {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.wait
}

func (a *arrival) startAsking() {
	select {
	case a.due <- struct{}{}:
	default:
	}
}

// AwaitsRoute reports whether this gateway has taken a virtual IP over, but does not know yet that the servers' packets arrive.
func (c *Controller) AwaitsRoute(vip string) bool { return c.vips[vip].arrival.current() != nil }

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
	until := v.arrival.yielding
	if wait := v.arrival.wait; wait != nil && len(wait.late) > 0 {
		until = max(until, datapath.BootTime()+uint64(pauseFor))
	}
	for _, s := range v.services {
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
		if wait := v.arrival.current(); wait != nil {
			c.awaitRoute(ctx, v, wait)
		}
	}
}

// awaitRoute asks the servers until their packets arrive, the time is over, or this gateway's role changes.
func (c *Controller) awaitRoute(ctx context.Context, v *virtualIP, wait *routeWait) {
	began, deadline, wasLate := time.Now(), wait.deadline, false
	for {
		found := c.askServers(ctx, v)
		someArrive, late := len(found[health.Arrived]) > 0, found[health.Late]
		if soon := time.Now().Add(v.routeTimeout / stragglersShare); someArrive && soon.Before(deadline) {
			deadline = soon
		}
		hasArrived := len(late) == 0 && (someArrive || len(found[health.Unknown]) == 0)
		isOver := hasArrived || time.Now().After(deadline)
		if ctx.Err() != nil || !c.noteRound(v, wait, late, isOver) {
			return
		}
		switch {
		case isOver && len(late) > 0:
			c.log.Error("the route to the virtual IP has not followed", "virtual_ip", v.name, "servers", late, "waited", time.Since(began))
		case hasArrived && wasLate:
			c.log.Info("the route to the virtual IP has followed", "virtual_ip", v.name, "waited", time.Since(began))
		case len(late) > 0 && !wasLate:
			c.log.Warn("waiting for the route to the virtual IP", "virtual_ip", v.name, "servers", late)
		}
		wasLate = wasLate || len(late) > 0
		if isOver {
			break
		}
		sleep(ctx, askRouteEvery)
	}
	v.takeOverHealth()
	if wasLate { // the answers to the first probes went elsewhere
		c.recheck(v)
	}
}

// noteRound records a round's result, and pauses the plane or lets it go on. It returns false if the wait is no longer current.
func (c *Controller) noteRound(v *virtualIP, wait *routeWait, late []string, isOver bool) bool {
	v.arrival.mu.Lock()
	defer v.arrival.mu.Unlock()
	if v.arrival.wait != wait {
		return false
	}
	if wait.late = late; isOver {
		v.arrival.wait = nil
	}
	c.applyPause(v)
	return true
}

// askServers checks for all servers at once whether their packets to the legs' source address arrive, and returns their names
// by the result. It leaves out those for which the process cannot use that address.
func (c *Controller) askServers(ctx context.Context, v *virtualIP) map[health.Arrival][]string {
	found := map[health.Arrival][]string{}
	var mu sync.Mutex
	var asking sync.WaitGroup
	for _, s := range v.services {
		for i, server := range s.Servers {
			source := c.sourceOfLegs(s, server.Address)
			if !source.IsValid() {
				continue
			}
			asking.Go(func() {
				result := s.health.CheckArrival(ctx, i, source)
				mu.Lock()
				defer mu.Unlock()
				found[result] = append(found[result], s.FullName(i))
			})
		}
	}
	asking.Wait()
	slices.Sort(found[health.Late])
	return found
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
		a := &c.vips[cfg.Name].arrival
		a.mu.Lock()
		if a.wait != nil && len(a.wait.late) > 0 {
			findings = append(findings, status.Finding{Kind: status.RouteLate, Text: fmt.Sprintf(
				"clients of virtual IP %s wait, because the packets of server %s do not reach this gateway yet: "+
					"check that notify or BGP has moved the route", cfg.Name, a.wait.late[0])})
		}
		a.mu.Unlock()
	}
	return findings
}
