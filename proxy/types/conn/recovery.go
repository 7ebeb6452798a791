package conn

import "time"

const (
	// RecoveryTimeout is how long the recovery after a takeover waits for a server that is down, and may return. It equals
	// PRIMARY_OUTAGE in limits.h.
	RecoveryTimeout = 2 * time.Minute

	// A server that works must ignore recoveryProbes probes, at least recoveryProbeEvery apart, before its connection is given up.
	recoveryProbes     = 4
	recoveryProbeEvery = time.Second
)

// RecoveryTimer ends a recovery that cannot complete (takeover.h). A server behind a firewall may send no RST for a connection that it
// has lost, so the probes get no reply, and the client would wait forever.
//
// The timer counts probes instead of time, so a daemon that has stalled gives up no connection. It also gives up only if the client
// has replied, because a firewall that tracks windows may drop all probes until the client has revealed the current numbers.
//
// Use one timer for each recovering connection. The zero value is ready.
type RecoveryTimer struct {
	probes          int
	probedAt        int64
	hasClientSpoken bool
}

// Next returns the command that is due for a recovering connection, or CommandNone. aliveAt has, for each leg, the last time at which
// its server has proven to reach this gateway. All times are those of the data plane's clock.
func (t *RecoveryTimer) Next(c *RawConn, aliveAt [2]int64, now int64) CommandKind {
	hasClientSpoken := c.Client.CheckedAt != 0
	if hasClientSpoken && !t.hasClientSpoken {
		t.hasClientSpoken, t.probes = true, 0
	}
	isOverdue := Elapsed(now, c.OpenedAt) >= RecoveryTimeout
	isIgnored := t.isIgnoredBy(c, 0, aliveAt[0]) || t.isIgnoredBy(c, 1, aliveAt[1])
	isTooSoon := t.probedAt != 0 && Elapsed(now, t.probedAt) < recoveryProbeEvery
	switch {
	case isTooSoon, !isIgnored && !isOverdue:
		return CommandNone
	case t.probes < recoveryProbes:
		t.probes, t.probedAt = t.probes+1, now
		return CommandProbe
	case hasClientSpoken:
		return CommandRecoveryTimeout
	}
	return CommandNone
}

// isIgnoredBy reports whether leg l's server has not answered the last probe, although it has been alive since.
func (t *RecoveryTimer) isIgnoredBy(c *RawConn, l int, aliveAt int64) bool {
	leg := &c.Leg[l]
	owesReply := leg.State == LegRecovering && leg.Awaited != 0 && leg.Close != CloseReset
	return owesReply && aliveAt > max(leg.AwaitedAt, t.probedAt)
}
