package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"sttcp/cluster/role"
)

// Switchover makes another gateway active for a virtual IP that this gateway serves. If to is "", it chooses the best one. It returns when
// the other gateway serves the virtual IP. An error is either a refusal, after which nothing moves, or says that the outcome is unknown.
func (l *LocalNode) Switchover(shard, to string) error {
	e := l.Election(shard)
	if e == nil {
		return fmt.Errorf("virtual IP %q is not configured", shard)
	}
	return e.switchOver(to)
}

func (e *ShardElection) switchOver(to string) error {
	m, shard := e.node, e.cfg.Name
	e.switching.Lock()
	defer e.switching.Unlock()
	if _, err := e.chooseSuccessor(to); err != nil { // first, so that a refusal disturbs no client
		return err
	}
	admitClients := sync.OnceFunc(e.localShard.DisconnectClients(m.ctx, func() {}))
	defer admitClients()
	e.readDecisions() // the successor must not miss a command that was just issued
	successor, err := e.chooseSuccessor(to)
	if err != nil {
		return err
	}
	e.notify(func(machine *role.StateMachine) { machine.RequestSwitchover(now(), successor) })
	ctx, cancel := context.WithTimeout(m.ctx, m.timing().Lease)
	defer cancel()
	if !e.waitForStandby(ctx) {
		admitClients() // new clients must not wait for a successor that may be dead
	}
	ctx, cancel = context.WithTimeout(m.ctx, serveWithin)
	defer cancel()
	if e.await(ctx, (*role.StateMachine).IsServedElsewhere) != nil {
		return fmt.Errorf("the outcome is unknown: %s does not serve virtual IP %s yet, but may still take it over; see sttcp status",
			successor, shard)
	}
	return nil
}

// serveWithin limits the wait until a successor has received the connections and the lease. No wait is long enough to report a failure,
// because a stalled successor takes over whenever it reads the request.
const serveWithin = 10 * time.Second

// syncWithin limits the wait of a switchover for a standby that is not in sync. After a reload of either gateway, the standby receives all
// connections again.
const syncWithin = 3 * time.Second

// awaitSuccessor waits, for a limited time, until a gateway is ready to take over: to, or any gateway if to is "".
func (e *ShardElection) awaitSuccessor(to string) {
	ctx, cancel := context.WithTimeout(e.node.ctx, syncWithin)
	defer cancel()
	isWanted := func(name string) bool { return to == "" || name == to }
	_ = e.await(ctx, func(machine *role.StateMachine) bool { // chooseSuccessor explains a failure
		return !machine.IsServing() || slices.ContainsFunc(machine.Successors(), isWanted)
	})
}

// chooseSuccessor returns the gateway for a switchover: to, or the best one if to is "".
func (e *ShardElection) chooseSuccessor(to string) (string, error) {
	e.awaitSuccessor(to)
	e.mu.Lock()
	defer e.mu.Unlock()
	shard, self := e.cfg.Name, e.node.cfg.Node.Name
	ready := e.machine.Successors()
	if !e.machine.IsServing() {
		return "", fmt.Errorf("virtual IP %s is served by %s, not by this gateway", shard, cmp.Or(e.machine.Active(), "no gateway"))
	}
	if len(ready) == 0 {
		return "", fmt.Errorf("no other gateway knows the connections of virtual IP %s", shard)
	}
	to = cmp.Or(to, ready[0])
	if !slices.Contains(ready, to) {
		return "", fmt.Errorf("%s cannot take over virtual IP %s; candidates: %v", to, shard, ready)
	}
	ranking := candidates(e.cfg.Prefer, e.node.cfg.Cluster.Voters)
	prefersSelf := slices.Index(ranking, to) > slices.Index(ranking, self)
	if e.cfg.Preempt && prefersSelf {
		return "", fmt.Errorf("virtual IP %s prefers %s to %s and would move back (preempt: true): "+
			"stop this gateway, or set preempt: false", shard, self, to)
	}
	return to, nil
}

// preempt begins the switchover to a preferred gateway that has returned, unless one is already in progress.
func (e *ShardElection) preempt() {
	to := query(e, func(machine *role.StateMachine) string { return machine.Preemptor(now()) })
	if to == "" || !query(e, (*role.StateMachine).IsServing) {
		return
	}
	if e.isPreempting.Swap(true) {
		return
	}
	go func() {
		var pause time.Duration
		if err := e.switchOver(to); err != nil {
			pause = preemptPause
			e.log.Warn("the preferred gateway has not taken over yet", "error", err, "retry_after", pause)
		}
		time.AfterFunc(pause, func() { e.isPreempting.Store(false) })
	}()
}

// preemptPause is the delay before a failed preemption is retried. It is long because each attempt closes the TLS
// connections.
const preemptPause = 10 * time.Second

// waitForStandby waits until this gateway has stopped serving the virtual IP, and returns false if ctx ends first.
func (e *ShardElection) waitForStandby(ctx context.Context) bool {
	return e.await(ctx, func(machine *role.StateMachine) bool { return !machine.IsServing() }) == nil
}

// HandOver hands all virtual IPs over to other gateways and returns the names of those that have moved. It waits at most
// limit for a successor, which may first have to receive all connections. Cancelling ctx only cuts short the wait for clients
// (see LocalShard.DisconnectClients).
func (l *LocalNode) HandOver(ctx context.Context, limit time.Duration) (moved []string) {
	defer l.disconnectClients(ctx)()
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	moving := l.electionsWhere(canHandOver)
	l.notifyAll(func(machine *role.StateMachine) { machine.Resign(now()) })
	for _, e := range moving {
		if e.waitForStandby(ctx) {
			moved = append(moved, e.cfg.Name)
		}
	}
	return moved
}

// canHandOver reports whether this gateway serves a shard, and another gateway could.
func canHandOver(machine *role.StateMachine) bool {
	return machine.IsServing() && machine.HasEligiblePeer()
}

// disconnectClients calls LocalShard.DisconnectClients for all virtual IPs that can move, concurrently.
func (l *LocalNode) disconnectClients(ctx context.Context) (end func()) {
	moving := l.electionsWhere(canHandOver)
	// The virtual IPs move together, so none disconnects its clients until all are ready. Otherwise the clients of one virtual
	// IP would be locked out while a download finishes at another.
	var quietShards, dismissing sync.WaitGroup
	quietShards.Add(len(moving))
	awaitOthersQuiet := func() {
		quietShards.Done()
		quietShards.Wait()
	}
	ends := make(chan func(), len(moving))
	for _, e := range moving {
		dismissing.Go(func() { ends <- e.localShard.DisconnectClients(ctx, awaitOthersQuiet) })
	}
	dismissing.Wait()
	close(ends)
	return func() {
		for end := range ends {
			end()
		}
	}
}
