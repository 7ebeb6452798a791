package cluster

import (
	"time"

	"sttcp/configs"
)

// An address usually stays on its host when the daemon dies, because the data plane still forwards. In two cases another
// gateway must get it instead: the data plane needs a lease, or the gateway was isolated and may have a successor. Then the
// address has a lifetime, which the daemon renews.

// Unlimited is the lifetime of an address that stays without a daemon.
const Unlimited time.Duration = 0

// expiryDelay is how much later than requested the kernel may remove an address.
const expiryDelay = 2 * time.Second

// lifetime returns the limited lifetime of an address. It leaves time for a restart of the daemon.
func lifetime(timing configs.Timing) time.Duration { return timing.Lease + time.Second }

// RelinquishTime returns the longest time for which a gateway that has noticed its isolation keeps a virtual IP after its
// return, whether its daemon runs or not.
func RelinquishTime(timing configs.Timing) time.Duration {
	withDaemon := arpInterval + timing.Heartbeat + timing.Lease
	withoutDaemon := lifetime(timing) + expiryDelay
	return max(withDaemon, withoutDaemon)
}

// applyLifetime limits, renews or lifts the lifetime of the address. Only run calls it.
func (e *Election) applyLifetime() {
	e.m.mu.Lock()
	needsLimit := e.lease != nil || e.machine.WasIsolated()
	e.m.mu.Unlock()
	hasLimit := !e.limitedAt.IsZero()
	switch {
	case !e.serving:
		e.limitedAt = time.Time{}
	case needsLimit && time.Since(e.limitedAt) >= e.m.timing().Heartbeat:
		e.limitedAt = time.Now()
		e.gateway.SetLifetime(lifetime(e.m.timing()))
	case !needsLimit && hasLimit:
		e.limitedAt = time.Time{}
		e.gateway.SetLifetime(Unlimited)
	}
}

// inheritLifetime continues after a daemon that has limited the lifetime of a stateless virtual IP: it was isolated.
func (e *Election) inheritLifetime() {
	if e.serving && e.lease == nil && e.gateway.HasLifetime() {
		e.machine.SetIsolated()
		e.limitedAt = time.Now().Add(-e.m.timing().Heartbeat) // due for renewal
	}
}
