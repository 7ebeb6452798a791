package role

import "time"

// The virtual IP normally stays on its host when the daemon dies, because the data plane keeps forwarding. In two cases it
// must disappear instead: if the data plane needs a lease, which nobody would renew, and if the gateway was cut off and may
// have been replaced. The address then gets a lifetime in the kernel, which the daemon keeps renewing. So if the daemon
// dies while its gateway is cut off, the host loses the address even if no other gateway has taken over.

// Two special lifetimes of an address.
const (
	Unlimited time.Duration = 0  // the address stays even if the daemon dies
	Expired   time.Duration = -1 // the kernel removed the address while this daemon was starting
)

// Lifetime returns the address's lifetime for a lease of the given length. The extra second lets a crashed daemon restart
// before the address disappears.
func Lifetime(lease time.Duration) time.Duration { return lease + time.Second }

func (m *StateMachine) hasLifetime() bool { return !m.expiresAt.IsZero() }

// mustAwaitLease reports whether the address has expired while this gateway has no lease. Another gateway may have taken over, and renewing
// the lifetime would then put the address on two hosts.
func (m *StateMachine) mustAwaitLease(now time.Time) bool {
	hasExpired := m.hasLifetime() && !now.Before(m.expiresAt)
	return hasExpired && m.c.NeedsLease && !m.holdsLease(now)
}

// applyLifetime limits, renews or lifts the lifetime of the address.
func (m *StateMachine) applyLifetime(now time.Time) Effect {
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

// renewLifetime extends the address's lifetime, at most once per heartbeat. The address always outlasts the lease.
func (m *StateMachine) renewLifetime(now time.Time) Effect {
	wanted := Lifetime(max(m.c.Timeout, m.leasePeriod.until.Sub(now)))
	expiresAt := now.Add(wanted)
	if expiresAt.Sub(m.expiresAt) < m.c.Heartbeat {
		return nil
	}
	m.expiresAt = expiresAt
	return SetLifetime{wanted}
}
