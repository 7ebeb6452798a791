package cluster

import (
	"context"
	"sync"
	"time"

	"sttcp/cluster/link"
)

// This file is the active gateway's side of pledges: it gives them, and keeps them. Package insync explains what they are for,
// and trust.go is the standby's side.

const (
	pledgeHeartbeats = 2 // the length of a pledge
	// settleTime is how long after Replication.Pledge a packet on another processor may still act on the former value.
	settleTime = 10 * time.Millisecond
)

func (m *Member) pledgeLength() time.Duration { return pledgeHeartbeats * m.timing().Heartbeat }

// endOfPledge returns until when this gateway must keep a pledge that it gives now. As for the lease, the margin for clock
// drift is a tenth.
func (m *Member) endOfPledge() time.Time { return time.Now().Add(m.pledgeLength() * 11 / 10) }

// givenPledge is the last pledge that this gateway has given to another gateway.
type givenPledge struct {
	until     time.Time
	request   *link.PledgeRequest // nil once it is answered
	settledAt time.Time           // the answer must wait until then
}

// inheritPledges assumes that the former daemon has given a pledge to every other node, just before it ended. Only gossip can
// tell which of these nodes are witnesses.
func (m *Member) inheritPledges() {
	for _, node := range m.cfg.Cluster.Voters {
		if node != m.cfg.Node.Name {
			m.pledges[node] = givenPledge{until: m.endOfPledge()}
		}
	}
}

// planePledge is what the data plane knows of the pledges to all standbys. Its method may be called concurrently.
type planePledge struct {
	mu        sync.Mutex
	until     time.Time
	settledAt time.Time
}

// extend makes the data plane keep a pledge until a time. It returns from when no packet can open a gate without a confirmation.
func (p *planePledge) extend(plane Replication, until time.Time) (settledAt time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	former := p.until
	if until.After(former) {
		p.until = until
		plane.Pledge(until)
	}
	if settled := time.Now().Add(settleTime); former.Before(settled) {
		p.settledAt = settled
	}
	return p.settledAt
}

// givePledge handles a standby's request. sendUpdates answers it after the changes that it collects from now on, which include
// every gate that has opened without this standby.
func (m *Member) givePledge(node string, request *link.PledgeRequest) {
	until := m.endOfPledge()
	settledAt := m.planePledge.extend(m.replication, until)
	m.mu.Lock()
	m.pledges[node] = givenPledge{until: until, request: request, settledAt: settledAt}
	m.mu.Unlock()
	if wait := time.Until(settledAt); wait > 0 {
		time.AfterFunc(wait, func() { signal(m.unsent) })
	} else {
		signal(m.unsent)
	}
}

// takePledge returns the answer that is due to a node's request, or nil, and marks it as sent. The caller holds mu.
func (m *Member) takePledge(node string) *link.Update {
	given := m.pledges[node]
	if given.request == nil || time.Now().Before(given.settledAt) {
		return nil
	}
	m.pledges[node] = givenPledge{until: given.until}
	return &link.Update{Kind: &link.Update_Pledge{Pledge: &link.Pledge{AskedAt: given.request.AskedAt, Length: int64(m.pledgeLength())}}}
}

// AwaitPledged returns when each gateway that holds a pledge has applied all changes of connections that happened before the
// call, or its pledge has expired. Then a gate may open. It also returns when ctx ends, and then guarantees nothing.
//
// Unlike AwaitStandbys, it also waits for a gateway that seems dead, because that gateway may be about to take over. It need not
// wait for a pledge that is given after the call, because such a pledge follows the changes in the stream.
func (m *Member) AwaitPledged(ctx context.Context) {
	holders := m.pledgeHolders()
	if len(holders) == 0 {
		return
	}
	barrier := m.requestBarrier()
	for _, h := range holders {
		inForce, cancel := context.WithDeadline(ctx, h.until)
		_ = m.mu.await(inForce, func() bool { return m.hasConfirmed(h.node, barrier) || m.isWitness(h.node) })
		cancel()
	}
}

// pledgeHolder is a gateway whose pledge is in force.
type pledgeHolder struct {
	node  string
	until time.Time
}

func (m *Member) pledgeHolders() (holders []pledgeHolder) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for node, given := range m.pledges {
		if time.Now().Before(given.until) && !m.isWitness(node) {
			holders = append(holders, pledgeHolder{node, given.until})
		}
	}
	return holders
}
