package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"
)

// Switchover makes another gateway active for a virtual IP that this gateway serves. If to is "", it chooses the best
// one. It returns when the other gateway serves the virtual IP, or with an error if none has taken over after the time of a lease.
func (m *Member) Switchover(vip, to string) error {
	e := m.Election(vip)
	if e == nil {
		return fmt.Errorf("virtual IP %q is not configured", vip)
	}
	e.readDecisions() // the successor must not miss a command that has just been given
	successor, err := e.nameSuccessor(to)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(m.ctx, m.timing().Lease)
	defer cancel()
	if !e.waitForStandby(ctx) {
		return fmt.Errorf("%s has not taken over virtual IP %s within %s", successor, vip, m.timing().Lease)
	}
	ctx, cancel = context.WithTimeout(m.ctx, serveWithin)
	defer cancel()
	if m.await(ctx, func() bool { return e.peers[e.machine.Active()].hasAddress() }) != nil {
		return fmt.Errorf("this gateway has relinquished virtual IP %s, but %s does not serve it yet; see sttcp status there",
			vip, successor)
	}
	return nil
}

// serveWithin limits the wait until a successor has got the connections and the lease.
const serveWithin = 10 * time.Second

// nameSuccessor begins a switchover to a gateway, or to the best one if to is "". It returns that gateway's name.
func (e *Election) nameSuccessor(to string) (string, error) {
	e.m.mu.Lock()
	defer e.m.mu.Unlock()
	vip, self := e.cfg.Name, e.m.cfg.Node.Name
	ready := e.machine.Successors()
	if !e.serving {
		return "", fmt.Errorf("virtual IP %s is served by %s, not by this gateway", vip, cmp.Or(e.machine.Active(), "no gateway"))
	}
	if len(ready) == 0 {
		return "", fmt.Errorf("no other gateway knows the connections of virtual IP %s", vip)
	}
	to = cmp.Or(to, ready[0])
	if !slices.Contains(ready, to) {
		return "", fmt.Errorf("%s cannot take over virtual IP %s; candidates: %v", to, vip, ready)
	}
	prefersSelf := slices.Index(candidates(e.cfg.Prefer, e.m.cfg.Cluster.Voters), to) > slices.Index(e.cfg.Prefer, self)
	if e.cfg.Preempt && prefersSelf {
		return "", fmt.Errorf("virtual IP %s prefers %s to %s and would return (preempt: true): "+
			"stop this gateway, or set preempt: false", vip, self, to)
	}
	e.machine.RequestSwitchover(time.Now(), to)
	e.m.notify()
	return to, nil
}

// waitForStandby waits until this gateway has stopped serving the virtual IP, and returns false if ctx ends first.
func (e *Election) waitForStandby(ctx context.Context) bool {
	return e.m.await(ctx, func() bool { return !e.serving }) == nil
}

// HandOver hands all virtual IPs over to other gateways. It returns the names of those that this
// gateway served before and serves no longer. If another gateway is eligible but does not know all
// connections yet, HandOver waits for it until ctx ends.
func (m *Member) HandOver(ctx context.Context) (moved []string) {
	m.mu.Lock()
	var wait []*Election
	for _, e := range m.elections {
		e.machine.Resign(time.Now())
		if e.serving && e.machine.HasEligiblePeer() {
			wait = append(wait, e)
		}
	}
	m.notify()
	m.mu.Unlock()
	for _, e := range wait {
		if e.waitForStandby(ctx) {
			moved = append(moved, e.cfg.Name)
		}
	}
	return moved
}
