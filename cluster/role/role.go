// Package role decides when a gateway serves a shard. Its Machine joins the election (package election) and, for a shard with
// stateful services, the lease (package lease). It also decides about the handover and the lifetime of the address.
//
// The caller reports what happens through the Machine's methods, and then calls Step until no Effect is left. A Machine does no
// I/O and reads no clock. Its times count from the host's boot, so Time.UnixNano is CLOCK_BOOTTIME, which the data plane reads too.
//
// A gateway that stands by resets its TLS and SSH clients, so mere lateness must not cause that. See whyStepDown, and
// docs/design/cluster.md.
package role

import (
	"time"

	"sttcp/cluster/election"
	"sttcp/cluster/lease"
)

// Config describes a shard on one node. Timeout is also the length of a lease.
type Config struct {
	election.Config
	Lease lease.Config // only used with NeedsLease
}

// Inheritance is what the former daemon has left on the host.
type Inheritance struct {
	HasAddress bool
	Lifetime   time.Duration // what is left of the address's lifetime, or Unlimited
	Term       uint64        // of the last SaveTerm
}

// Machine decides for one gateway about one shard. The embedded election takes the events that concern it alone.
type Machine struct {
	*election.Machine
	c Config

	steppedAt      time.Time
	inProgress     Effect    // what Step has returned last
	isServing      bool      // the host has the address
	expiresAt      time.Time // when the kernel removes the address; zero: never
	relinquishedAt time.Time // when this gateway last stopped serving
	savedTerm      uint64

	peers           map[string]peerPhase // by the name of the other gateway; it outlasts that gateway's stream
	announcement    *Announce            // not carried out yet
	decisions       []byte               // the active gateway's decisions about servers
	hasNewDecisions bool                 // they are another gateway's, and not applied yet

	candidate   *lease.Candidate // nil if the shard needs no lease
	leaseLength time.Duration    // what the candidate asks for
	requestedAt time.Time        // time of the last request; zero if the next request is urgent
	tenure      tenure

	handover handover
}

// New returns the machine of a daemon that starts.
func New(c Config, left Inheritance, now time.Time) *Machine {
	m := &Machine{
		Machine: election.New(c.Config, left.HasAddress, left.Term, now), c: c,
		isServing: left.HasAddress, savedTerm: left.Term, peers: map[string]peerPhase{}, leaseLength: c.Timeout,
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

// rules find the next effect. Each rule returns nil if it has nothing to do. Their order matters:
var rules = []func(*Machine, time.Time) Effect{
	(*Machine).standBy,
	(*Machine).relinquishLease, // only when the data plane has stopped
	(*Machine).saveTerm,        // between standBy and activate, so that no daemon finds the address with another gateway's term
	(*Machine).applyDecisions,
	(*Machine).requestHandover,
	(*Machine).lead,
	(*Machine).applyLease, // only with the voters' decisions
	(*Machine).activate,
	(*Machine).announce,
	(*Machine).requestLease,
	(*Machine).applyLifetime,
}

// Step returns what the gateway must do next, or nil. The caller must have finished the former effect. So effects never queue
// up, and a daemon that was late acts on what it knows now.
func (m *Machine) Step(now time.Time) Effect {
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

// finishEffect records that the last effect is done. Other gateways must not learn of a new role earlier.
func (m *Machine) finishEffect(now time.Time) {
	switch m.inProgress.(type) {
	case Activate:
		m.isServing = true
	case StandBy:
		m.isServing = false
		m.relinquishedAt = now
		m.expiresAt = time.Time{}
	}
}

func (m *Machine) isActive() bool { return m.State().Active }

// hasBegunToServe reports whether there is anything for StandBy to undo.
func (m *Machine) hasBegunToServe() bool { return m.isServing || m.tenure.leads }

func (m *Machine) standBy(time.Time) Effect {
	if m.isActive() && m.tenure.whyEnded == "" {
		return nil
	}
	var effect Effect
	if m.hasBegunToServe() {
		effect = StandBy{Reason: m.tenure.whyEnded}
	}
	m.endTenure()
	return effect
}

func (m *Machine) saveTerm(time.Time) Effect {
	if m.savedTerm == m.State().Term {
		return nil
	}
	m.savedTerm = m.State().Term
	return SaveTerm{Term: m.savedTerm}
}

func (m *Machine) activate(now time.Time) Effect {
	if m.isServing || !m.mayServe(now) {
		return nil
	}
	return Activate{Term: m.State().Term, Handover: m.takeHandover(now)}
}

// mayServe reports whether the election, the handover and the lease all permit this gateway to serve now.
func (m *Machine) mayServe(now time.Time) bool {
	if !m.isActive() || m.awaitsHandover() {
		return false
	}
	return m.candidate == nil || m.holdsLease(now)
}

// IsServing reports whether this gateway's host has the address.
func (m *Machine) IsServing() bool { return m.isServing }

// HasServedSince reports whether this gateway serves, has not stood by since a time, and has not begun to give the shard up.
func (m *Machine) HasServedSince(since time.Time) bool {
	isLeaving := !m.isActive() || m.State().Successor != ""
	return m.isServing && !isLeaving && m.relinquishedAt.Before(since)
}

// Holder returns the name of the active gateway, or "" if none is known or this gateway does not serve yet.
func (m *Machine) Holder() string {
	if m.isActive() && !m.isServing {
		return ""
	}
	return m.Active()
}
