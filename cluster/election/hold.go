package election

import "time"

// An active gateway that is cut off may be replaced without noticing. When its network returns, its ARP requests draw packets back to it.
// If it forwarded them, the successor would find bytes acknowledged that it has never compared, and would drop healthy backups. So the
// gateway holds its packets from the moment at which it finds itself cut off, until it knows that nobody has taken over.
//
// A hold needs two signs: a standby has fallen silent, and no server replies. If a server replies, only the standby has failed.
//
// A hold is cheap, and ends with the first answer, so it may begin before a takeover can. Giving up the address needs the slower
// evidence of isolationTracker.

// hold is the state of an active gateway that may have been replaced.
type hold struct {
	rivals     map[string]time.Time // the standbys that may have taken over, and when each fell silent
	since      time.Time            // when no server replied either; zero if the gateway still forwards
	returnedAt time.Time            // since when the servers have replied again, or zero
}

// SetPeerLate records that a gateway's regular messages have stopped. A gateway that reaches no server is no rival, because it would
// not take over.
func (m *StateMachine) SetPeerLate(now time.Time, name string) {
	p := m.peers[name]
	if _, isRival := m.hold.rivals[name]; isRival || !m.self.Active || p == nil || p.Eligibility != Eligible {
		return
	}
	if m.hold.rivals == nil {
		m.hold.rivals = map[string]time.Time{}
	}
	m.hold.rivals[name] = now
}

// Rivals returns the gateways that may have replaced this gateway, and since when each has been silent. While there are any, the caller
// must ask them for their terms (SetPeerTerm), and must check the servers (SetServersReached). It must not change the result.
func (m *StateMachine) Rivals() map[string]time.Time { return m.hold.rivals }

// MustHold reports whether this gateway must forward no packets, because it was cut off and another gateway may have taken over.
func (m *StateMachine) MustHold() bool { return !m.hold.since.IsZero() }

// MayBeTakingOver reports whether this gateway could take over without another check. It must not tell its term then.
func (m *StateMachine) MayBeTakingOver() bool { return m.unanswered >= maxUnanswered-1 }

// SetPeerTerm applies a gateway's answer to a question that was sent at askedAt. A state is not enough, because it may have waited in
// its stream since before a takeover.
func (m *StateMachine) SetPeerTerm(now, askedAt time.Time, name string, term uint64) {
	silentSince, isRival := m.hold.rivals[name]
	switch {
	case !isRival || askedAt.Before(silentSince):
	case term <= m.self.Term:
		delete(m.hold.rivals, name)
	case m.MustHold():
		m.standBy()
		m.self.Term = max(m.self.Term, term)
		m.self.Synced = false
	}
	m.decide(now)
}

// SetServersReached records whether any server has replied to a check that started at began.
func (m *StateMachine) SetServersReached(now, began time.Time, hasReply bool) {
	h := &m.hold
	switch {
	case m.MustHold() && !hasReply:
		h.returnedAt = time.Time{}
	case m.MustHold() && h.returnedAt.IsZero():
		h.returnedAt = now
	case !m.MustHold():
		for name, silentSince := range h.rivals {
			switch {
			case began.Before(silentSince): // the check may have met another outage, or none
			case hasReply:
				delete(h.rivals, name)
			default:
				h.since = now
			}
		}
	}
	m.decide(now)
}

// updateHold ends a hold when all rivals have answered, or have had Config.Timeout to answer. It also ends if the health checks
// continue to pass, because a firewall may drop only the checks from the host's own address.
func (m *StateMachine) updateHold(now time.Time) {
	h := m.hold
	hasWaited := !h.returnedAt.IsZero() && now.Sub(h.returnedAt) >= m.c.Timeout
	isFalseAlarm := m.MustHold() && !m.WasIsolated() && m.self.Eligibility == Eligible && now.Sub(h.since) >= m.c.CheckTime+m.c.Timeout
	if len(h.rivals) == 0 || hasWaited || isFalseAlarm {
		m.hold = hold{}
	}
}
