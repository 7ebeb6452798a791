package join

import (
	"context"
	"maps"
	"math"
	"net/netip"
	"slices"
	"sync"
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/streams/join/resume"
	"sttcp/proxy/support/panics"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/types/conn"
)

// Joiner adds servers to the open connections of a gateway. Its methods may be called concurrently. Methods without a time
// argument only record what has happened; the next Tick acts on it.
type Joiner struct {
	config *Config

	mu        sync.Mutex // guards everything that the fields below point to
	table     *trackedConnTable
	scheduler *follow.Scheduler
	http      *resume.SharedState
}

// New returns a Joiner. All servers are considered down until UpdateService reports otherwise.
func New(config Config) *Joiner {
	if config.Budget == nil {
		config.Budget = &MemoryBudget{Limit: math.MaxInt}
	}
	j := &Joiner{config: &config, scheduler: follow.NewScheduler()}
	j.http = &resume.SharedState{Scheduler: j.scheduler, StandbysKnow: config.StandbysKnow, OnFailover: j.countFailover}
	j.table = newTable(j.config, j.scheduler, j.http)

	// The result of a port check arrives on another goroutine and modifies a connection, so the callback must take the lock.
	checkPort := config.CheckPort
	j.config.CheckPort = func(service uint16, addr netip.AddrPort, answer func(conn.PortState)) {
		checkPort(service, addr, func(port conn.PortState) {
			j.mu.Lock()
			defer j.mu.Unlock()
			answer(port)
		})
	}
	return j
}

// Run calls Tick whenever it is due, until ctx ends.
func (j *Joiner) Run(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	var next time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		case <-j.scheduler.Alarm():
		}
		if wait.HasOverslept(time.Now(), next) && j.config.FlushTaps != nil {
			j.config.FlushTaps() // the daemon stalled, so a connection that seems idle may have an unread request
		}
		if next = j.Tick(time.Now()); !next.IsZero() {
			timer.Reset(time.Until(next))
		}
	}
}

// maxBatch is the number of connections after which Tick yields the lock to other callers.
const maxBatch = 128

// Tick advances the connections that are due. It returns the time of the next timeout, or zero if there is none.
func (j *Joiner) Tick(now time.Time) (next time.Time) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.scheduler.ExpireTimers(now)
	next = j.http.Tick(now)
	for n := 0; n < maxBatch && j.scheduler.HasDue(); n++ {
		if id, isFollowed := j.scheduler.PopDue(); isFollowed {
			j.advanceAndAccount(now, j.table.find(id))
		}
	}
	for _, r := range j.table.connSets {
		again, hasWorsened := r.service.WaitQueue.CheckOverload(now, len(r.conns))
		if hasWorsened {
			r.markAllDue()
		}
		next = follow.Earliest(next, again)
		for _, server := range r.service.ServerStates {
			next = follow.Earliest(next, server.Admit(now, j.scheduler))
		}
	}
	if j.scheduler.HasDue() {
		return now
	}
	return follow.Earliest(next, j.scheduler.NextTimer())
}

// advanceAndAccount calls advance, and then updates the budget, the counters and the checkpoint.
func (j *Joiner) advanceAndAccount(now time.Time, c *trackedConn) {
	defer panics.Contain(func() { j.table.giveUpAfterPanic(c) })
	c.awaitsBoundary = false
	prevObstacle := c.conn.Session.Obstacle()
	if st, exists := j.config.Plane.Progress(c.conn.ID); exists {
		c.advance(now, &st)
	} else {
		j.table.awaitEndEvent(c)
	}
	if c.conn.IsRemoved() {
		return
	}
	j.table.keepWithinBudget(c)
	c.updateStateCounts()
	if len(c.choice.Retry.NoRetry) != c.exportedNoRetry || c.conn.Session.Obstacle() != prevObstacle {
		j.table.recordChange(c)
	}
}

// countFailover implements resume.SharedState.OnFailover.
func (j *Joiner) countFailover(f conn.Failover, requests int) {
	j.table.connSets[f.Service].counters.SavedRequests[f.From] += uint64(requests)
	if f.From != f.To && j.config.OnFailover != nil {
		j.config.OnFailover(f)
	}
}

// change calls do on a service under the lock. If do returns true, all connections of the service are checked again.
func (j *Joiner) change(id uint16, do func(*serviceConns) (hasChanged bool)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if r := j.table.connSets[id]; r != nil && do(r) {
		r.markAllDue()
	}
}

// UpdateService gives the Joiner a new state of a service. It ignores a service without a session. Call it from a single
// goroutine, after the data plane has been updated. Do not skip any state, or the Joiner could miss that a server went down and
// came back.
func (j *Joiner) UpdateService(now *state.Service) {
	r := j.table.connSets[now.ID]
	if r == nil || !hasNews(r.service.Service, now) { // checked without the lock, because most states change nothing relevant
		return
	}
	j.change(now.ID, func(r *serviceConns) bool {
		was := r.service.Service
		r.follow(now)
		if now.StopsClients() != was.StopsClients() {
			j.config.Plane.SetHolding(now.ID, now.StopsClients())
		}
		return true
	})
}

// SetStandby sets whether another gateway serves one shard of a service. If so, the Joiner forgets that shard's connections and
// ignores their taps.
func (j *Joiner) SetStandby(serviceShard conn.ServiceShard, isStandby bool) {
	j.change(serviceShard.Service(), func(r *serviceConns) bool {
		r.isStandby[serviceShard.Shard()] = isStandby
		for c := range r.conns {
			if isStandby && c.shard == serviceShard.Shard() {
				c.isExported = false // the connection has not ended, so other gateways keep their checkpoints
				j.table.remove(c)
			}
		}
		return false
	})
}

// CloseIdle begins a graceful stop: from now on, each HTTP connection is closed as soon as it is between two requests.
func (j *Joiner) CloseIdle() {
	for id := range j.table.connSets {
		j.change(id, func(r *serviceConns) bool {
			r.service.ClosesIdle = r.service.Config.Traits().RetriesReads
			return r.service.ClosesIdle
		})
	}
}

// Counters returns the counters of a service. It reports whether the service has a session. Its cost does not
// depend on the number of connections.
func (j *Joiner) Counters(serviceID uint16) (Counters, bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	r := j.table.connSets[serviceID]
	if r == nil {
		return Counters{}, false
	}
	counters := r.counters
	counters.Sessions = len(r.conns)
	counters.Failed = maps.Clone(counters.Failed)
	counters.SavedRequests = maps.Clone(counters.SavedRequests)
	counters.ConnsByStage = maps.Clone(counters.ConnsByStage)
	counters.Responses = slices.Clone(counters.Responses)
	return counters, true
}

// Followed returns the connections that the Joiner follows.
func (j *Joiner) Followed() []conn.ID {
	j.mu.Lock()
	defer j.mu.Unlock()
	ids := make([]conn.ID, 0, len(j.table.conns))
	for _, c := range j.table.conns {
		ids = append(ids, c.conn.ID)
	}
	return ids
}

// Report describes a connection. It returns false if the Joiner does not follow it: its service has no session, or its
// first tap has not arrived.
func (j *Joiner) Report(id conn.ID) (Report, bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if c := j.table.find(id); c != nil {
		return c.report()
	}
	return Report{}, false
}

// Activity returns what the servers are doing for a connection, given that the client's bytes were forwarded up to
// requestEnd (see follow.Conn.Activity).
func (j *Joiner) Activity(id conn.ID, requestEnd uint32) session.ServerActivity {
	j.mu.Lock()
	defer j.mu.Unlock()
	if c := j.table.find(id); c != nil {
		return c.conn.Activity(requestEnd)
	}
	return session.Unframed
}

// MayAwaitResponse reports whether an HTTP client is waiting for a response, or whether that is unknown. The client's bytes
// were forwarded up to requestEnd.
func (j *Joiner) MayAwaitResponse(id conn.ID, requestEnd uint32) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	c := j.table.find(id)
	if c == nil {
		return true
	}
	hasUnreadRequest := c.conn.Session.Position() != session.Unknown && c.conn.Lacks(session.Requests, requestEnd)
	return hasUnreadRequest || c.conn.HasHeldRequest() || c.conn.Session.MayAwaitHTTPResponse()
}
