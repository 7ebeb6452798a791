package datapath

import (
	"sync/atomic"
	"time"
)

// Heartbeater tells the data plane whether a daemon is running. Only one goroutine at a time may call Heartbeat.
type Heartbeater struct {
	globals    *planeGlobals
	replicates bool  // see Config
	isolatedAt int64 // ms
}

// Heartbeat tells the data plane that the daemon is alive. Call it every 200 ms: after a second without a heartbeat, the data
// plane stops waiting for the daemon's checks.
//
// isolated means that no server is reachable. In that case, or after a gap in the heartbeats (the host was suspended), another gateway may
// have taken over. For a while, packets for unknown connections are then dropped silently, because a RST could kill that gateway's
// connections.
func (h *Heartbeater) Heartbeat(isolated bool) error {
	now := monotonic()
	if before := atomic.SwapInt64(&h.globals.AliveAt, now); isolated || before > 0 && now-before > 500 {
		h.isolatedAt = now
	}
	if h.replicates && now-h.isolatedAt < 2000 {
		atomic.StoreInt64(&h.globals.MovedAt, now)
	}
	return nil
}

// LastHeartbeat returns the time of the last Heartbeat, which may have come from a previous daemon. It is zero if there has been none.
func (h *Heartbeater) LastHeartbeat() time.Time {
	if at := atomic.LoadInt64(&h.globals.AliveAt); at != 0 {
		return timeOf(at)
	}
	return time.Time{}
}
