package role

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"sttcp/cluster/lease"
)

var began = time.Unix(1000, 0)

// newStateless returns the machine of g1 for a shard without a lease.
func newStateless(left InheritedState) *StateMachine {
	return New(Config{Self: "g1", Gateways: []string{"g1", "g2"}, Heartbeat: heartbeat, Timeout: leaseTime}, left, began)
}

func wantEffects(t *testing.T, m *StateMachine, now time.Time, want ...Effect) {
	t.Helper()
	var got []Effect
	for effect := m.Step(now); effect != nil; effect = m.Step(now) {
		got = append(got, effect)
	}
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("effects: %#v, want %#v", got, want)
	}
}

// At the end of a split, the other gateway's first report can be from after it has relinquished the address.
func TestRelinquishBeforeFirstReport(t *testing.T) {
	m := newStateless(InheritedState{HasAddress: true})
	m.SetPeerReport(began, "g2", ShardReport{HasJustServed: true})
	wantEffects(t, m, began, Announce{WasPlanned: false})
}

// The report that names the successor can be the first with a decision. The successor uses the predecessor's connections only while
// the predecessor certainly still pauses.
func TestHandover(t *testing.T) {
	drained, batch := []byte("drained"), []byte("connections")
	begin := func() *StateMachine {
		m := newStateless(InheritedState{})
		m.SetPeerReport(began, "g2", ShardReport{Active: true, Term: 3, Successor: "g1", Serving: true, Decisions: drained})
		wantEffects(t, m, began, SaveTerm{4}, ApplyDecisions{drained}, RequestHandover{"g2", 4})
		m.AddHandoverPart(4, batch)
		return m
	}
	m := begin()
	m.AddHandoverPart(4, nil)
	wantEffects(t, m, began, Activate{4, [][]byte{batch}})
	wantEffects(t, begin(), began.Add(leaseTime), ReportLateHandover{"g2"}, Activate{Term: 4})
}

// After an isolated daemon, the address keeps its lifetime until the other gateway reports that it has not taken over.
func TestInheritedIsolation(t *testing.T) {
	m := newStateless(InheritedState{HasAddress: true, Lifetime: time.Second})
	wantEffects(t, m, began, SetLifetime{Lifetime(leaseTime)})
	m.SetPeerReport(began, "g2", ShardReport{})
	wantEffects(t, m, began, SetLifetime{Unlimited})
}

// A predecessor withdraws its successor's name before it relinquishes the address. The overlap still counts as planned, once.
func TestPeerPhases(t *testing.T) {
	serves, hasRelinquished := ShardReport{Serving: true}, ShardReport{HasJustServed: true}
	handsOver := ShardReport{Successor: "g1", Serving: true}
	for name, c := range map[string]struct {
		states []ShardReport
		phases []peerAddressState // the phase before each relinquishment
	}{
		"standby":  {[]ShardReport{{}, {}}, nil},
		"handover": {[]ShardReport{serves, handsOver, serves, hasRelinquished, hasRelinquished, {}}, []peerAddressState{peerHandsOver}},
		"split":    {[]ShardReport{handsOver, hasRelinquished, serves, hasRelinquished}, []peerAddressState{peerHandsOver, peerServes}},
		"restart":  {[]ShardReport{serves, {}, {}}, []peerAddressState{peerServes}},
	} {
		var phase peerAddressState
		var phases []peerAddressState
		for _, s := range c.states {
			next := phase.next(s, "g1")
			if phase.relinquishesIn(next) {
				phases = append(phases, phase)
			}
			phase = next
		}
		if !slices.Equal(phases, c.phases) {
			t.Errorf("%s: relinquishes after %v, want %v", name, phases, c.phases)
		}
	}
}

// A successor does not know the voters' ballots, so its first request is refused. Its clients must not wait for the next tick.
func TestOutbidRequestIsRepeatedAtOnce(t *testing.T) {
	nodes := []string{"g1", "g2", "w1"}
	m := New(Config{
		Self: "g1", Gateways: nodes, NeedsLease: true, Heartbeat: heartbeat, Timeout: leaseTime, LeaseLength: leaseTime,
		Lease: lease.Config{Node: "g1", Voters: nodes},
	}, InheritedState{HasAddress: true}, began)
	nextRequest := func() (request RequestLease) {
		for effect := m.Step(began); effect != nil; effect = m.Step(began) {
			if r, isRequest := effect.(RequestLease); isRequest {
				request = r
			}
		}
		return request
	}
	first := nextRequest().Request.Ballot
	m.HandleReply(began, "w1", lease.Reply{Ballot: first, Promised: 2 * first, NeedsHigherBallot: true})
	if second := nextRequest().Request.Ballot; second <= 2*first {
		t.Errorf("the ballot after %v is %v, want a higher one than the voter's", first, second)
	}
}
