package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// Switchover makes another gateway active for a virtual IP that this gateway serves. If to is "", it chooses the best
// one. It returns when the other gateway serves the virtual IP, or with an error if none has taken over after the time of a lease.
func (m *Member) Switchover(vip, to string) error {
	e := m.Election(vip)
	if e == nil {
		return fmt.Errorf("virtual IP %q is not configured", vip)
	}
	return e.switchOver(to)
}

func (e *Election) switchOver(to string) error {
	m, vip := e.m, e.cfg.Name
	e.switching.Lock()
	defer e.switching.Unlock()
	if _, err := e.chooseSuccessor(to); err != nil { // first, so that a refusal disturbs no client
		return err
	}
	defer e.gateway.DismissClients(m.ctx, func() {})()
	e.readDecisions() // the successor must not miss a command that has just been given
	successor, err := e.chooseSuccessor(to)
	if err != nil {
		return err
	}
	m.mu.Lock()
	e.machine.RequestSwitchover(time.Now(), successor)
	m.notify()
	m.mu.Unlock()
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

// chooseSuccessor returns the gateway for a switchover: to, or the best one if to is "".
func (e *Election) chooseSuccessor(to string) (string, error) {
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
	ranking := candidates(e.cfg.Prefer, e.m.cfg.Cluster.Voters)
	prefersSelf := slices.Index(ranking, to) > slices.Index(ranking, self)
	if e.cfg.Preempt && prefersSelf {
		return "", fmt.Errorf("virtual IP %s prefers %s to %s and would return (preempt: true): "+
			"stop this gateway, or set preempt: false", vip, self, to)
	}
	return to, nil
}

// preempt begins the switchover to a preferred gateway that has returned, unless one runs. The caller holds Member.mu.
func (e *Election) preempt() {
	to := e.machine.Preemptor(time.Now())
	if to == "" || !e.serving || time.Now().Before(e.preemptsAt) {
		return
	}
	e.preemptsAt = time.Now().Add(time.Hour)
	go func() {
		var pause time.Duration
		if err := e.switchOver(to); err != nil {
			pause = preemptPause
			e.m.log.Warn("the preferred gateway has not taken over", "virtual_ip", e.cfg.Name, "error", err, "retry_after", pause)
		}
		e.m.mu.Lock()
		defer e.m.mu.Unlock()
		e.preemptsAt = time.Now().Add(pause)
	}()
}

// preemptPause is the time after a failed preemption. Each attempt closes the TLS connections.
const preemptPause = 10 * time.Second

// waitForStandby waits until this gateway has stopped serving the virtual IP, and returns false if ctx ends first.
func (e *Election) waitForStandby(ctx context.Context) bool {
	return e.m.await(ctx, func() bool { return !e.serving }) == nil
}

// HandOver hands all virtual IPs over to other gateways. It returns the names of those that this
// gateway served before and serves no longer. If another gateway is eligible but does not know all
// connections yet, HandOver waits for it for at most limit. The end of ctx ends the wait for clients, see Gateway.DismissClients.
func (m *Member) HandOver(ctx context.Context, limit time.Duration) (moved []string) {
	defer m.dismissClients(ctx)()
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	m.mu.Lock()
	var wait []*Election
	for _, e := range m.elections {
		e.machine.Resign(time.Now())
		if e.canHandOver() {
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

// canHandOver reports whether this gateway serves the virtual IP, and another one could. The caller holds Member.mu.
func (e *Election) canHandOver() bool { return e.serving && e.machine.HasEligiblePeer() }

// dismissClients calls Gateway.DismissClients for all virtual IPs that can move, at the same time.
func (m *Member) dismissClients(ctx context.Context) (end func()) {
	m.mu.Lock()
	moving := slices.DeleteFunc(slices.Clone(m.elections), func(e *Election) bool { return !e.canHandOver() })
	m.mu.Unlock()
	// The virtual IPs move together. Clients that were dismissed early would wait for a download at another virtual IP.
	var lulls, dismissing sync.WaitGroup
	lulls.Add(len(moving))
	awaitOtherLulls := func() {
		lulls.Done()
		lulls.Wait()
	}
	ends := make(chan func(), len(moving))
	for _, e := range moving {
		dismissing.Go(func() { ends <- e.gateway.DismissClients(ctx, awaitOtherLulls) })
	}
	dismissing.Wait()
	close(ends)
	return func() {
		for end := range ends {
			end()
		}
	}
}
