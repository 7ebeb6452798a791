package role

import (
	"cmp"
	"time"
)

// returnTime is how long, beyond one lease period, a gateway that is not in sync waits for the previous active gateway. That gateway
// may only be slow, and a takeover without its connections makes the backups of stateful services stale.
const returnTime = 5 * time.Second

// candidacy is what a standby needs to know to leave an abandoned address to another gateway.
type candidacy struct {
	lastHolder  string    // the last active gateway that this daemon knows of, whose table has the connections
	abandonedAt time.Time // since when no host has replied at the address, or zero
}

// SetAddressReply is election.StateMachine.SetAddressReply, except that the address counts as taken while this gateway leaves the lease to
// another gateway.
func (m *StateMachine) SetAddressReply(now time.Time, yes bool) {
	if yes {
		m.candidacy.abandonedAt = time.Time{}
	} else if m.candidacy.abandonedAt.IsZero() {
		m.candidacy.abandonedAt = now
	}
	m.StateMachine.SetAddressReply(now, yes || m.awaitsLastHolder(now))
}

// awaitsLastHolder reports whether a takeover by this gateway would make the backups stale, and the previous gateway may still return.
func (m *StateMachine) awaitsLastHolder(now time.Time) bool {
	c := m.candidacy
	hasHolder := c.lastHolder != "" && c.lastHolder != m.c.Self
	return hasHolder && !m.State().Synced && now.Sub(c.abandonedAt) < m.c.Timeout+returnTime
}

// followHolder updates the candidacy of a shard that needs a lease.
func (m *StateMachine) followHolder() {
	m.candidacy.lastHolder = cmp.Or(m.Holder(), m.candidacy.lastHolder)
	if !m.MustCheckAddress() {
		m.candidacy.abandonedAt = time.Time{}
	}
}
