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
	v := m.vipNamed(vip)
	if v == nil {
		return fmt.Errorf("virtual IP %q is not configured", vip)
	}
	v.readDecisions() // the successor must not miss an order that has just been given
	successor, err := v.nameSuccessor(to)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(m.ctx, m.timing().Lease)
	defer cancel()
	if !v.waitForStandby(ctx) {
		return fmt.Errorf("%s has not taken over virtual IP %s within %s", successor, vip, m.timing().Lease)
	}
	ctx, cancel = context.WithTimeout(m.ctx, serveWithin)
	defer cancel()
	if m.await(ctx, func() bool { return v.servingPeer != "" }) != nil {
		return fmt.Errorf("this gateway has released virtual IP %s, but %s does not serve it yet; see sttcp status there", vip, successor)
	}
	return nil
}

// serveWithin limits the wait until a successor has got the connections and the lease.
const serveWithin = 10 * time.Second

// nameSuccessor begins a switchover to a gateway, or to the best one if to is "". It returns that gateway's name.
func (v *virtualIP) nameSuccessor(to string) (string, error) {
	v.m.mu.Lock()
	defer v.m.mu.Unlock()
	vip, self := v.cfg.Name, v.m.cfg.Node.Name
	ready := v.machine.Successors()
	if !v.serving {
		return "", fmt.Errorf("virtual IP %s is served by %s, not by this gateway", vip, cmp.Or(v.machine.Active(), "no gateway"))
	}
	if len(ready) == 0 {
		return "", fmt.Errorf("no other gateway knows the connections of virtual IP %s", vip)
	}
	to = cmp.Or(to, ready[0])
	if !slices.Contains(ready, to) {
		return "", fmt.Errorf("%s cannot take over virtual IP %s; candidates: %v", to, vip, ready)
	}
	prefersSelf := slices.Index(candidates(v.cfg.Prefer, v.m.cfg.Cluster.Voters), to) > slices.Index(v.cfg.Prefer, self)
	if v.cfg.Preempt && prefersSelf {
		return "", fmt.Errorf("virtual IP %s prefers %s to %s and would return (preempt: true): "+
			"stop this gateway, or set preempt: false", vip, self, to)
	}
	v.machine.RequestSwitchover(time.Now(), to)
	v.m.notify()
	return to, nil
}

// waitForStandby waits until this gateway has stopped serving the virtual IP, and returns false if ctx ends first.
func (v *virtualIP) waitForStandby(ctx context.Context) bool {
	return v.m.await(ctx, func() bool { return !v.serving }) == nil
}

// HandOver hands all virtual IPs over to other gateways. It returns the names of those that this
// gateway served before and serves no longer. If another gateway is eligible but does not know all
// connections yet, HandOver waits for it until ctx ends.
func (m *Member) HandOver(ctx context.Context) (moved []string) {
	m.mu.Lock()
	var wait []*virtualIP
	for _, v := range m.vips {
		v.machine.Resign(time.Now())
		if v.serving && v.machine.HasEligiblePeer() {
			wait = append(wait, v)
		}
	}
	m.notify()
	m.mu.Unlock()
	for _, v := range wait {
		if v.waitForStandby(ctx) {
			moved = append(moved, v.cfg.Name)
		}
	}
	return moved
}
