package cluster

import (
	"cmp"
	"net/netip"
	"slices"
	"sync"
	"time"

	"sttcp/cluster/role"
)

// A check with a fixed timeout fails at a distance. A standby that is far from the servers would consider itself isolated, and never take
// over. A standby that is far from the active gateway would displace that gateway. So each gateway measures its round trips with a long
// timeout, in the background, and its checks wait accordingly.

const (
	measuringTimeout = 2 * time.Second
	measuringLeases  = 5 // the time between two measurements
	// firstReplyWait is how long a standby waits for its first measurement of a virtual IP before it checks with the usual timeout.
	firstReplyWait = 750 * time.Millisecond
	// nearby is a round trip that lengthens no check.
	nearby = 5 * time.Millisecond
)

// distance is the measured round trip to a virtual IP, or to its servers. Its methods may be called concurrently.
type distance struct {
	gateway      string    // the gateway that has the virtual IP; "" if unknown, and for servers
	awaitedUntil time.Time // see isAwaited

	mu          sync.Mutex
	roundTrip   time.Duration // 0: no measurement has had a reply
	isConfirmed bool          // the last measurement had a reply, and no check has failed since
	isMeasuring bool
	measuredAt  time.Time // when the last measurement began; zero if the next one is urgent
}

// forgetDistance starts afresh if another gateway has become active, or "" for an unknown gateway.
func (e *ShardElection) forgetDistance(active string) {
	if active == "" || active != e.toAddress.Load().gateway {
		e.toAddress.Store(&distance{gateway: active, awaitedUntil: time.Now().Add(firstReplyWait)})
	}
}

// timeout returns the time that a reply needs: one round trip for ARP, one for the SYN, and a margin.
func (d *distance) timeout() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	return min(d.roundTrip*5/2, measuringTimeout)
}

// isAwaited reports whether the first reply may still be on its way.
func (d *distance) isAwaited() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.roundTrip == 0 && time.Now().Before(d.awaitedUntil)
}

// doubt requests a measurement, because a check had no reply.
func (d *distance) doubt() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.isConfirmed, d.measuredAt = false, time.Time{}
}

// begin reports whether a measurement is due. If so, the caller must call measure. A confirmed round trip is measured again only
// with repeats.
func (d *distance) begin(interval time.Duration, repeats bool) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.isMeasuring || time.Since(d.measuredAt) < interval || d.isConfirmed && !repeats {
		return false
	}
	d.isMeasuring, d.measuredAt = true, time.Now()
	return true
}

// measure updates the round trip. sample returns 0 without a reply.
//
// A long round trip takes two samples. Otherwise a stall of this daemon, or a SYN that has waited for the end of an outage, would
// delay the next takeover.
func (d *distance) measure(sample func() time.Duration) {
	roundTrip := sample()
	if roundTrip > nearby {
		d.mu.Lock()
		d.roundTrip = cmp.Or(d.roundTrip, roundTrip)
		d.mu.Unlock()
		roundTrip = min(roundTrip, sample())
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.roundTrip, d.isConfirmed, d.isMeasuring = cmp.Or(roundTrip, d.roundTrip), roundTrip > 0, false
}

// measureDistances starts the measurements that are due. Only the virtual IP is measured regularly, because a wrong distance to it
// can displace a gateway. The servers have enough checks already.
func (e *ShardElection) measureDistances() {
	l := e.node
	interval := measuringLeases * l.timing().Lease
	if d := e.toAddress.Load(); !query(e, (*role.StateMachine).IsServing) && d.begin(interval, true) {
		l.running.Go(func() { d.measure(l.sampleOf(e.hasAddressReply)) })
	}
	if e.toServers.begin(interval, false) {
		l.running.Go(func() { e.toServers.measure(l.sampleOf(e.anyServerReplies)) })
	}
}

// sampleOf returns a function that runs a check with a long timeout, and returns the round trip of its reply, or 0.
func (l *LocalNode) sampleOf(check func(*probeRound) bool) func() time.Duration {
	return func() time.Duration {
		round := l.newRound(measuringTimeout)
		check(round)
		return time.Duration(round.roundTrip.Load())
	}
}

// measureVoters finds the voters whose grant would arrive too late to be of use, so that the status does not count on this gateway.
func (l *LocalNode) measureVoters() {
	l.mu.Lock()
	links := map[string]string{}
	for name, node := range l.peers {
		links[name] = node.Link
	}
	l.mu.Unlock()
	var distant []string
	limit := toleratedOutage(l.timing()) * 3 / 4
	for _, voter := range l.cfg.Cluster.Voters {
		at, err := netip.ParseAddrPort(links[voter])
		if err != nil {
			continue
		}
		sample := l.sampleOf(func(round *probeRound) bool { return round.anySucceeds([]dialAttempt{{0, at, round.ask}}) })
		if first := sample(); first > limit && sample() > limit { // one slow sample may be this daemon's own delay
			distant = append(distant, voter)
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !slices.Equal(distant, l.distantVoters) {
		l.distantVoters = distant
		l.sendStates()
	}
}

// canGetVote reports whether a voter could grant this gateway a lease. The caller holds mu.
func (l *LocalNode) canGetVote(voter string) bool {
	return l.isConnected(voter) && !slices.Contains(l.distantVoters, voter)
}
