package election

import "time"

// contact says whether another gateway may have taken over from this active one, unnoticed.
type contact uint8

const (
	inContact contact = iota // nothing suggests that, or this gateway is not active
	isolated                 // this gateway reaches neither servers nor other gateways
	returned                 // it was isolated, and has not received all other gateways since
)

// WasIsolated reports whether this active gateway is or was isolated, and does not know yet whether another one has taken
// over. Meanwhile its host must not keep the address without a daemon.
func (m *Machine) WasIsolated() bool { return m.contact != inContact }

// IsCutOff reports whether this gateway has probably lost its way to the servers. Failed health checks do not show that if
// the active gateway's fail too.
func (m *Machine) IsCutOff() bool {
	if m.self.Eligibility != Impaired {
		return m.self.Eligibility == Ineligible
	}
	if m.self.Active {
		return m.contact == isolated
	}
	active := m.activePeer()
	return active == nil || active.Eligibility == Eligible
}

// SetIsolated tells a new machine that the previous daemon has ended while WasIsolated was true.
func (m *Machine) SetIsolated() { m.contact = isolated }

// SetWitness records whether a node in Config.Gateways is a witness, which never takes over. An unknown node is none.
func (m *Machine) SetWitness(name string, isWitness bool) { m.witnesses[name] = isWitness }

// MustCheckServers reports whether the caller must check if any server replies to the host's own address, and then call
// SetServerReply. Health checks may not show the end of an isolation: they come from the virtual IP, so their replies go
// to the successor.
func (m *Machine) MustCheckServers() bool { return m.contact == isolated }

// SetServerReply records that a server has replied to such a check.
func (m *Machine) SetServerReply(now time.Time) {
	m.hasServerReplied = true
	m.decide(now)
}

// updateContact follows an isolation to its end. Only the states of all other gateways show that none has the address: a
// standby does not know about a successor whose daemon has died at once.
func (m *Machine) updateContact(now time.Time) {
	seemsIsolated := len(m.peers) == 0 && m.self.Eligibility == Impaired
	m.hasServerReplied = m.hasServerReplied && seemsIsolated
	reachesNobody := seemsIsolated && !m.hasServerReplied
	reachesSomebody := len(m.peers) > 0 || m.self.Eligibility == Eligible || m.hasServerReplied
	switch {
	case !m.self.Active || m.receivesAllGateways() && !m.hasMissedTakeover():
		m.contact = inContact
	case reachesNobody:
		m.contact = isolated
	case m.contact == isolated && reachesSomebody:
		m.contact = returned
		m.returnedAt = now
	}
}

func (m *Machine) receivesAllGateways() bool {
	for _, name := range m.c.Gateways {
		if name != m.c.Self && !m.witnesses[name] && m.peers[name] == nil {
			return false
		}
	}
	return true
}

// hasMissedTakeover reports whether another gateway knows of a takeover that has happened during the isolation.
func (m *Machine) hasMissedTakeover() bool { return m.WasIsolated() && m.isBehind() }

// mayHaveSuccessor reports whether this active gateway must stand by after an isolation or beside a later term, because only
// a standby checks whether the address replies. It first gives the other gateways Config.Timeout to connect.
func (m *Machine) mayHaveSuccessor(now time.Time) bool {
	hasWaited := m.contact == returned && now.Sub(m.returnedAt) >= m.c.Timeout
	return m.hasMissedTakeover() || hasWaited || m.staysBehind(now)
}
