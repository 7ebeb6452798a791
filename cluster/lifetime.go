package cluster

import (
	"time"

	"sttcp/configs"
)

// An address usually stays on its host when the process dies, because the plane still forwards. In two cases another
// gateway must get it instead: the plane needs a lease, or the gateway was isolated and may have a successor. Then the
// address has a lifetime, which the process renews.

// Unlimited is the lifetime of an address that stays without a process.
const Unlimited time.Duration = 0

// expiryDelay is how much later than requested the kernel may remove an address.
const expiryDelay = 2 * time.Second

// lifetime returns the limited lifetime of an address. It leaves time for a restart of the process.
func lifetime(timing configs.Timing) time.Duration { return timing.Lease + time.Second }

// ReleaseTime returns the longest time for which a gateway that has noticed its isolation keeps a virtual IP after its
// return, whether its process runs or not.
func ReleaseTime(timing configs.Timing) time.Duration {
	withProcess := arpInterval + timing.Heartbeat + timing.Lease
	withoutProcess := lifetime(timing) + expiryDelay
	return max(withProcess, withoutProcess)
}

// applyLifetime limits, renews or lifts the lifetime of the address. Only run calls it.
func (v *virtualIP) applyLifetime() {
	v.m.mu.Lock()
	needsLimit := v.lease != nil || v.machine.WasIsolated()
	v.m.mu.Unlock()
	hasLimit := !v.limitedAt.IsZero()
	switch {
	case !v.serving:
		v.limitedAt = time.Time{}
	case needsLimit && time.Since(v.limitedAt) >= v.m.timing().Heartbeat:
		v.limitedAt = time.Now()
		v.m.gateway.SetLifetime(v.number, lifetime(v.m.timing()))
	case !needsLimit && hasLimit:
		v.limitedAt = time.Time{}
		v.m.gateway.SetLifetime(v.number, Unlimited)
	}
}

// inheritLifetime continues after a process that has limited the lifetime of a stateless virtual IP: it was isolated.
func (v *virtualIP) inheritLifetime() {
	if v.serving && v.lease == nil && v.m.gateway.HasLifetime(v.number) {
		v.machine.SetIsolated()
		v.limitedAt = time.Now().Add(-v.m.timing().Heartbeat) // due for renewal
	}
}
