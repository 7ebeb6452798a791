package role

import (
	"time"

	"sttcp/cluster/election"
	"sttcp/cluster/lease"
)

// Config describes a shard on one node.
type Config struct {
	election.Config
	Lease       lease.Config  // only used with NeedsLease
	LeaseLength time.Duration // at most Timeout
}

// InheritedState is what the previous daemon left on the host.
type InheritedState struct {
	HasAddress bool
	Lifetime   time.Duration // the address's remaining lifetime, or Unlimited
	Term       uint64        // from the last SaveTerm
}

// StateMachine decides whether one gateway serves one shard. Events that concern only the election go directly to the embedded
// election.StateMachine.
type StateMachine struct {
	*election.StateMachine
	c Config

	steppedAt      time.Time
	inProgress     Effect    // the effect that Step last returned
	isServing      bool      // the host has the address
	expiresAt      time.Time // when the kernel removes the address; zero: never
	relinquishedAt time.Time // when this gateway last stopped serving
	heldAt         time.Time // time of the last Hold; zero if the data plane is not held
	savedTerm      uint64

	peers           map[string]peerAddressState // by the peer's name; kept when the peer's stream closes
	announcement    *Announce                   // the pending Announce, or nil
	decisions       []byte                      // the active gateway's decisions about servers
	hasNewDecisions bool                        // decisions came from another gateway and has not been applied yet

	candidate   *lease.Candidate // nil if the shard needs no lease
	leaseLength time.Duration    // what the candidate asks for
	requestedAt time.Time        // time of the last request; zero if the next request is urgent
	leasePeriod leasePeriod
	candidacy   candidacy

	handover handoverState
}

// New returns the state machine for a starting daemon.
func New(c Config, left InheritedState, now time.Time) *StateMachine {
	m := &StateMachine{
		StateMachine: election.New(c.Config, left.HasAddress, left.Term, now), c: c,
		isServing: left.HasAddress, savedTerm: left.Term, peers: map[string]peerAddressState{}, leaseLength: c.LeaseLength,
	}
	if left.HasAddress && left.Lifetime != Unlimited {
		m.expiresAt = now.Add(left.Lifetime)
	}
	if c.NeedsLease {
		m.candidate = lease.NewCandidate(c.Lease)
	} else if m.hasLifetime() { // without a lease, only an isolated gateway limits the lifetime
		m.SetIsolated()
	}
	return m
}

// rules are tried in order, and the first rule that returns an effect wins. The order matters:
var rules = []func(*StateMachine, time.Time) Effect{
	(*StateMachine).standBy,
	(*StateMachine).relinquishLease, // after standBy, or the next holder could serve while this data plane still does
	(*StateMachine).saveTerm,        // between standBy and activate, or a restart could find the address with another gateway's term
	(*StateMachine).applyHold,
	(*StateMachine).applyDecisions,
	(*StateMachine).requestHandover,
	(*StateMachine).lead,
	(*StateMachine).applyLease, // after lead, or the data plane could use a server that the voters know to be stale
	(*StateMachine).activate,
	(*StateMachine).announce,
	(*StateMachine).requestLease,
	(*StateMachine).applyLifetime,
}

// Step returns the next effect to carry out, or nil. The caller must have finished the previous effect. Effects are computed
// one at a time instead of queued, so a daemon that has stalled does not work through outdated effects.
func (m *StateMachine) Step(now time.Time) Effect {
	m.finishEffect(now)
	m.followLease(now)
	m.steppedAt = now
	for _, rule := range rules {
		if m.inProgress = rule(m, now); m.inProgress != nil {
			break
		}
	}
	return m.inProgress
}

// finishEffect records that the previous effect is done. isServing changes only now, so that other gateways do not learn of a
// new role before the address has really been added or removed.
func (m *StateMachine) finishEffect(now time.Time) {
	switch m.inProgress.(type) {
	case Activate:
		m.isServing = true
	case StandBy:
		m.isServing = false
		m.relinquishedAt = now
		m.expiresAt = time.Time{}
	}
}

func (m *StateMachine) isActive() bool { return m.State().Active }

// hasBegunToServe reports whether there is anything for StandBy to undo.
func (m *StateMachine) hasBegunToServe() bool { return m.isServing || m.leasePeriod.leads }

func (m *StateMachine) standBy(time.Time) Effect {
	if m.isActive() && m.leasePeriod.whyEnded == "" {
		return nil
	}
	var effect Effect
	if m.hasBegunToServe() {
		effect = StandBy{Reason: m.leasePeriod.whyEnded}
	}
	m.endLeasePeriod()
	return effect
}

func (m *StateMachine) saveTerm(time.Time) Effect {
	if m.savedTerm == m.State().Term {
		return nil
	}
	m.savedTerm = m.State().Term
	return SaveTerm{Term: m.savedTerm}
}

func (m *StateMachine) activate(now time.Time) Effect {
	if m.isServing || !m.mayServe(now) {
		return nil
	}
	return Activate{Term: m.State().Term, Handover: m.takeHandover(now)}
}

// mayServe reports whether the election, the handover and the lease all permit this gateway to serve now.
func (m *StateMachine) mayServe(now time.Time) bool {
	if !m.isActive() || m.awaitsHandover() {
		return false
	}
	return m.candidate == nil || m.holdsLease(now)
}

// IsServing reports whether this gateway's host has the address.
func (m *StateMachine) IsServing() bool { return m.isServing }

// HasServedSince reports whether this gateway is serving, has not stood by since the given time, and has not begun to give the shard up.
func (m *StateMachine) HasServedSince(since time.Time) bool {
	isLeaving := !m.isActive() || m.State().Successor != ""
	return m.isServing && !isLeaving && m.relinquishedAt.Before(since)
}

// Holder returns the name of the active gateway, or "" if none is known or this gateway does not serve yet.
func (m *StateMachine) Holder() string {
	if m.isActive() && !m.isServing {
		return ""
	}
	return m.Active()
}
