package role

import "time"

// An address usually stays on its host when the daemon dies, because the data plane still forwards. In two cases another
// gateway must get it instead: the data plane needs a lease, or the gateway was isolated and may have a successor. Then the
// address has a lifetime, which the daemon renews.

// Two special lifetimes of an address.
const (
	Unlimited time.Duration = 0  // it stays without a daemon
	Expired   time.Duration = -1 // the kernel has removed it while this daemon started
)

// Lifetime returns the lifetime of an address for a lease of some length. It leaves time for a restart after a crash.
func Lifetime(lease time.Duration) time.Duration { return lease + time.Second }

func (m *Machine) hasLifetime() bool { return !m.expiresAt.IsZero() }

// mustAwaitLease reports whether the address has expired, and a successor may have it by now. A renewal would add the address
// here too, so it waits until the lease shows that there is no successor.
func (m *Machine) mustAwaitLease(now time.Time) bool {
	hasExpired := m.hasLifetime() && !now.Before(m.expiresAt)
	return hasExpired && m.c.NeedsLease && !m.holdsLease(now)
}

// applyLifetime limits, renews or lifts the lifetime of the address.
func (m *Machine) applyLifetime(now time.Time) Effect {
	if !m.isServing || m.mustAwaitLease(now) {
		return nil
	}
	if m.c.NeedsLease || m.WasIsolated() {
		return m.renewLifetime(now)
	}
	if !m.hasLifetime() {
		return nil
	}
	m.expiresAt = time.Time{}
	return SetLifetime{Unlimited}
}

// renewLifetime prolongs the lifetime once in a heartbeat. The address always outlasts the lease.
func (m *Machine) renewLifetime(now time.Time) Effect {
	wanted := Lifetime(max(m.c.Timeout, m.tenure.until.Sub(now)))
	expiresAt := now.Add(wanted)
	if expiresAt.Sub(m.expiresAt) < m.c.Heartbeat {
		return nil
	}
	m.expiresAt = expiresAt
	return SetLifetime{wanted}
}
