package election

import "time"

// isolationTracker tracks whether this active gateway has been cut off, so that another gateway may have taken over unnoticed.
type isolationTracker uint8

const (
	inContact isolationTracker = iota // no sign of an isolation, or this gateway is not active
	isolated                          // this gateway reaches neither servers nor other gateways
	returned                          // the isolation has ended, but some gateways have not reported their state yet
)

// WasIsolated reports whether this active gateway is or was cut off, and does not know yet whether another gateway has taken over. Until it
// knows, the address must expire if the daemon dies. Otherwise two hosts could have it when the network returns.
func (m *StateMachine) WasIsolated() bool { return m.isolationTracker != inContact }

// IsCutOff reports whether this gateway's own network is the likely reason why it reaches no server. If the active gateway's
// health checks fail too, a standby assumes that the servers are down instead.
func (m *StateMachine) IsCutOff() bool {
	if m.self.Eligibility != Impaired {
		return m.self.Eligibility == Ineligible
	}
	if m.self.Active {
		return m.isolationTracker == isolated
	}
	active := m.activePeer()
	return active == nil || active.Eligibility == Eligible
}

// SetIsolated tells a new machine that the previous daemon exited while WasIsolated was true.
func (m *StateMachine) SetIsolated() { m.isolationTracker = isolated }

// SetWitness records whether a node in Config.Gateways is a witness, which never takes over. Until then the node is treated as a gateway.
func (m *StateMachine) SetWitness(name string, isWitness bool) { m.witnesses[name] = isWitness }

// MustCheckServers reports whether the caller must check if any server replies to the host's own address, and then call
// SetServerReply. Health checks may not show the end of an isolation: they come from the virtual IP, so their replies go
// to the successor.
func (m *StateMachine) MustCheckServers() bool { return m.isolationTracker == isolated }

// SetServerReply records that a server has replied to the check that MustCheckServers requested.
func (m *StateMachine) SetServerReply(now time.Time) {
	m.hasServerReplied = true
	m.decide(now)
}

// updateContact detects the beginning and the end of an isolation. The gateway is back in contact only when every other gateway has
// reported. A report from one standby is not enough: a third gateway may have taken the address, and its daemon may have died before
// telling anyone.
func (m *StateMachine) updateContact(now time.Time) {
	seemsIsolated := len(m.peers) == 0 && m.self.Eligibility == Impaired
	m.hasServerReplied = m.hasServerReplied && seemsIsolated
	reachesNobody := seemsIsolated && !m.hasServerReplied
	reachesSomebody := len(m.peers) > 0 || m.self.Eligibility == Eligible || m.hasServerReplied
	switch {
	case !m.self.Active || m.receivesAllGateways() && !m.hasMissedTakeover():
		m.isolationTracker = inContact
	case reachesNobody:
		m.isolationTracker = isolated
	case m.isolationTracker == isolated && reachesSomebody:
		m.isolationTracker = returned
		m.returnedAt = now
	}
}

// AreAllStandbys reports whether every gateway is known to be a standby, so that no host has the address.
func (m *StateMachine) AreAllStandbys() bool { return m.receivesAllGateways() && m.Active() == "" }

func (m *StateMachine) receivesAllGateways() bool {
	for _, name := range m.c.Gateways {
		if name != m.c.Self && !m.witnesses[name] && m.peers[name] == nil {
			return false
		}
	}
	return true
}

// hasMissedTakeover reports whether another gateway knows of a takeover that happened during the isolation.
func (m *StateMachine) hasMissedTakeover() bool { return m.WasIsolated() && m.isBehind() }

// mayHaveSuccessor reports whether this active gateway must stand by because another host may have the address, after an
// isolation or because a peer has a higher term. Only after giving the address up can it check whether another host replies
// there. Unless a takeover is known, it first gives the other gateways Config.Timeout to report.
func (m *StateMachine) mayHaveSuccessor(now time.Time) bool {
	hasWaited := m.isolationTracker == returned && now.Sub(m.returnedAt) >= m.c.Timeout
	return m.hasMissedTakeover() || hasWaited || m.staysBehind(now)
}
