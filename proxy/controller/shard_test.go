package controller

import (
	"slices"
	"sync/atomic"
	"testing"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

const twoShards = `
node: {name: g1, run_dir: RUN, state_dir: RUN}
cluster: {voters: [g1, g2], secret_file: /key}
virtual_ips:
  - name: front
    addresses: [{address: 10.6.0.100, interface: eth0}]
    spread: true
    prefer: [g1, g2]
    source_addresses: [10.6.1.0/31]
    services: [{name: web, ports: [7000], legs: 2, stateful: false, servers: [{name: s1, address: 10.9.0.11}, {name: s2, address: 10.9.0.12}]}]
`

// shardKernel is a fakeKernel that passes packets on, and records each state that a server gets.
type shardKernel struct {
	*fakeKernel
	passed uint64
	states []conn.ServerState
}

func (k *shardKernel) Counters() (datapath.Counters, error) {
	return datapath.Counters{Dropped: k.dropped, Passed: k.passed}, nil
}

func (k *shardKernel) SetServer(id uint16, to conn.ServerState) error {
	k.states = append(k.states, to)
	return k.fakeKernel.SetServer(id, to)
}

// startShards returns a gateway that serves two shards, and knows that its servers are up.
func startShards(t *testing.T) (*Controller, *shardKernel) {
	t.Helper()
	unused, fake := newFake(t, t.TempDir())
	unused.finish(t)
	k := &shardKernel{fakeKernel: fake}
	dir := t.TempDir()
	start(t, twoShards, dir, k).finish(t)
	p := start(t, twoShards, dir, k)
	t.Cleanup(func() { p.finish(t) })
	return p, k
}

// The first shard's gateway has lost its path to a server. The connections of other gateways must not notice that.
func TestShardKeepsOwnHealth(t *testing.T) {
	first, _ := startShards(t)
	first.groups[0].events.report(servers.HealthChanged{Reason: "no response", DropsLegs: true})
	first.loop.catchUp()
	second, k := startShards(t)
	labtest.Must(t, second.Shard("front").SetStandby(true), second.Shard("front").ApplyDecisions(first.Shard("front").Decisions()))
	if slices.ContainsFunc(k.states, func(s conn.ServerState) bool { return s != conn.ServerUp }) {
		t.Errorf("the data plane has got the states %v", k.states)
	}
}

// A gateway whose routes have not followed wants no shard until a router sends it packets.
func TestShardRemembersMissingRoute(t *testing.T) {
	p, k := startShards(t)
	first, second := p.Shard("front"), p.Shard("front@10.6.1.1")
	check := func(shard *Shard, when string, want int) {
		t.Helper()
		if names, _ := shard.Unreached(); len(names) != want {
			t.Errorf("%s: unreached: %q", when, names)
		}
	}
	first.role.convergence.wait = &routeWait{last: probeRound{late: map[uint16]shardServerPath{p.services[0].ID: {service: p.services[0]}}}}
	check(first, "after route_timeout", 1)
	labtest.Must(t, first.SetStandby(true), second.SetStandby(true))
	check(second, "after the handover", 1)
	k.passed++
	check(second, "after a packet", 0)
}

// pausingKernel is a fakeKernel that notices a takeover outside a pause.
type pausingKernel struct {
	*fakeKernel
	isPaused, hasServedAtOnce atomic.Bool
}

func (k *pausingKernel) Pause(_ conn.ServiceShard, until uint64) { k.isPaused.Store(until > 0) }

func (k *pausingKernel) SetStandby(_ conn.ServiceShard, isStandby bool) error {
	k.hasServedAtOnce.Store(!isStandby && !k.isPaused.Load())
	return nil
}

// Packets to a shared address arrive during a takeover, and must not meet a connection whose exact state is still to come.
func TestTakeOverPauses(t *testing.T) {
	first, fake := newFake(t, t.TempDir())
	first.finish(t)
	k := &pausingKernel{fakeKernel: fake}
	p := start(t, twoShards, t.TempDir(), k)
	defer p.finish(t)
	labtest.Must(t, p.Shard("front").SetStandby(true), p.Shard("front").TakeOver(nil, 0, replica.TrustAll))
	if k.hasServedAtOnce.Load() {
		t.Error("the data plane has served the shard before the handover was applied")
	}
	if k.isPaused.Load() {
		t.Error("the pause outlasts the takeover")
	}
}
