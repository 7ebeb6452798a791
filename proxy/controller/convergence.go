package controller

import (
	"slices"
	"sync"
	"time"

	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// After a takeover in a routed network, the servers' packets reach the new gateway only once the routers have moved the route to the
// shard's address. Until then healthy servers would seem dead, or worse, only some of them would. The gateway therefore waits for the
// route. During the wait, its health checks come from the host's own address, and the data plane pauses each service that has a server
// whose packets do not arrive yet. This file holds the state of that wait, and routewatch.go contains the probes.
//
// After a crash, the replies to the data plane's first probes follow the old route. If the wait is shorter than a second, an idle
// connection may therefore be recovered only after lag.limit, or when its client sends.

// pauseFor is how long the data plane pauses for a late route unless the daemon renews the pause. It outlasts a round and a reload.
const pauseFor = 4 * time.Second

// routeWait is one wait for the route to the shard.
type routeWait struct {
	deadline time.Time
	last     probeRound // guarded by routeConvergence.mu
}

// probeRound is the result of probing each server once from each source address.
type probeRound struct {
	late       map[uint16]shardServerPath // by the ID of each service that must pause: a path whose replies go elsewhere
	someArrive bool
	someSilent bool // a server does not reply to the gateway's own address either
}

// isComplete reports whether the route has moved to this gateway, as far as probing the servers can tell.
func (r probeRound) isComplete() bool { return len(r.late) == 0 && (r.someArrive || !r.someSilent) }

// isMissing reports whether some servers are alive, but no server's packets to the shard arrive here.
func (r probeRound) isMissing() bool { return len(r.late) > 0 && !r.someArrive }

func (r probeRound) pauses(service uint16) bool {
	_, isLate := r.late[service]
	return isLate
}

func (r probeRound) lateServers() (names []string) {
	for _, p := range r.late {
		names = append(names, p.service.FullName(p.server))
	}
	slices.Sort(names)
	return names
}

// routeConvergence tracks the state of the route to a shard. It pauses the shard in the data plane.
type routeConvergence struct {
	plane    dataplaneRoleSetter
	shard    uint8
	services []*catalog.Service // all of the shard's virtual IP
	due      chan struct{}      // signals the routeProber that the host has the address

	mu       sync.Mutex // also held while the data plane's pause changes
	wait     *routeWait // nil if this gateway does not await the route
	yielding uint64     // end of the pause in favour of another gateway, in nanoseconds of CLOCK_BOOTTIME; 0: none
}

// changeRole cancels the current wait for the route and starts a new wait if this gateway has become active.
func (c *routeConvergence) changeRole(isActive bool, timeout time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wait = nil
	if !isActive {
		return
	}
	c.yielding = 0
	if timeout > 0 {
		c.wait = &routeWait{deadline: time.Now().Add(timeout)}
	}
}

// current returns the wait with its last round, or nil.
func (c *routeConvergence) current() (*routeWait, probeRound) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.wait == nil {
		return nil, probeRound{}
	}
	return c.wait, c.wait.last
}

func (c *routeConvergence) isAwaited() bool {
	wait, _ := c.current()
	return wait != nil
}

func (c *routeConvergence) startAsking() { wake(c.due) }

// yield pauses the data plane in favour of another gateway. See Shard.Pause.
func (c *routeConvergence) yield(until uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.yielding = until
	c.applyPause()
}

// recordRound records a round's result and pauses or resumes the data plane. It returns false if the wait is no longer current.
func (c *routeConvergence) recordRound(wait *routeWait, found probeRound, isOver bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.wait != wait {
		return false
	}
	wait.last = found
	if isOver {
		c.wait = nil
	}
	c.applyPause()
	return true
}

// applyPause tells the data plane how long it must pause. The caller holds mu.
func (c *routeConvergence) applyPause() {
	for _, s := range c.services {
		until := c.yielding
		if wait := c.wait; wait != nil && wait.last.pauses(s.ID) {
			until = max(until, datapath.BootTime()+uint64(pauseFor))
		}
		c.plane.Pause(conn.ServiceShardIn(s.ID, c.shard), until)
	}
}

// isPaused reports whether the data plane pauses any of the services.
func (c *routeConvergence) isPaused() bool {
	return slices.ContainsFunc(c.services, func(s *catalog.Service) bool { return c.plane.IsPaused(conn.ServiceShardIn(s.ID, c.shard)) })
}
