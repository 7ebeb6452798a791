package role

import (
	"bytes"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"sttcp/cluster/election"
	"sttcp/cluster/lease"
)

// The simulation runs the real StateMachine and lease.Voter on three to five hosts, with clocks that drift, and disks and a network
// that can be slow. What a host's kernel has outlasts the daemon: the address with its lifetime, and the data plane's lease.
//
// There are two stateful services. The decisions about a service are a number that increases with each decision.

const (
	heartbeat = 200 * time.Millisecond
	leaseTime = time.Second
	step      = heartbeat / 4 // simulated time between two steps, and the usual delay of a message
	forever   = time.Hour
	services  = 2
)

// shardConfig is a virtual IP in a configuration file.
type shardConfig struct {
	name     string
	address  int
	services []int
}

// files are the configurations between which edits change: they rename a virtual IP, split it, and exchange services.
var files = [][]shardConfig{
	{{"front", 0, []int{0, 1}}},
	{{"renamed", 0, []int{0, 1}}},
	{{"front", 0, []int{0}}, {"back", 1, []int{1}}},
	{{"front", 0, []int{1}}, {"back", 1, []int{0}}},
}

func serverOf(service int) string { return fmt.Sprint("server ", service) }

func (c shardConfig) scope() lease.AddressScope {
	scope := lease.AddressScope{fmt.Sprint("address ", c.address)}
	for _, service := range c.services {
		scope = append(scope, serverOf(service))
	}
	return scope
}

// merge is a lease.MergeFunc for decisions that have one byte for each service.
func merge(values iter.Seq2[[]string, []byte]) []byte {
	merged := make([]byte, services)
	var isKnown [services]bool
	for scope, data := range values {
		for service := range data {
			if !isKnown[service] && slices.Contains(scope, serverOf(service)) {
				merged[service], isKnown[service] = data[service], true
			}
		}
	}
	return merged
}

// host is a node's machine. Its durations are times of the world.
type host struct {
	name      string
	index     int
	isWitness bool
	speed     float64 // of its clock
	boot      time.Time
	file      []shardConfig

	isOff       bool
	cutUntil    time.Duration // it reaches nobody
	pausedUntil time.Duration // its daemon gets no processor
	startsAt    time.Duration // if it has no daemon
	fsync       time.Duration
	disk        lease.VoterState

	kernel
	*daemon
}

// kernel is what a host loses with its power.
type kernel struct {
	addressUntil [2]time.Time
	leaseUntil   [services]time.Time
	turn         [services]int // world.turns when the data plane last served; 0: it will recover the sequence numbers
	servedAt     [services]int // the address at which it did
	terms        map[string]uint64
}

type daemon struct {
	shards     []*shard
	voter      *lease.Voter
	writing    *lease.VoterState
	writtenAt  time.Duration
	inbox      []message
	lastSeenAt map[*host]time.Duration
	heardSince map[*host]time.Duration // when the present stream from a gateway has opened
	reload     *reload
}

// reload is a reload that waits for its long leases.
type reload struct{ deadline, takes time.Duration }

type shard struct {
	*StateMachine
	shardConfig
	decided  []byte // nil unless the gateway leads
	proposal *QuorumWrite
}

// message is delivered by a call in the receiver's daemon.
type message struct {
	at      time.Duration
	deliver func()
}

type world struct {
	*rand.Rand
	now        time.Duration
	hosts      []*host
	names      []string
	splitUntil [5][5]time.Duration // the first host's messages do not reach the second host, but the addresses reply
	isLossy    bool                // requests and replies are lost or reordered
	snapshot   time.Duration       // how long a new stream takes to carry all connections

	decisions  byte           // the number of the last decision
	stored     [services]byte // the last decision that Store has reported as stored
	turns      [services]int  // how often a data plane has begun to serve
	moves      int            // number of Activate effects
	blindLeads int            // number of Lead effects that make the backups stale
	lastLeader *host          // its table has the connections, even after a restart of its daemon
	standBys   int            // number of StandBy effects
	pauses     int            // number of steps in which a service was not served
	log        []string
	broken     error
}

func newWorld(seed uint64) *world {
	w := &world{Rand: rand.New(rand.NewPCG(seed, 0))}
	w.names = [][]string{{"g1", "g2", "w1"}, {"g1", "g2", "w1"}, {"g1", "g2", "g3"}, {"g1", "g2", "g3", "w1", "w2"}}[w.IntN(4)]
	for i, name := range w.names {
		w.hosts = append(w.hosts, &host{
			name: name, index: i, isWitness: name[0] == 'w', speed: 0.97 + 0.06*w.Float64(), boot: time.Unix(1+w.Int64N(1e6), 0),
			file: files[0], terms: map[string]uint64{},
		})
	}
	return w
}

func (w *world) record(format string, args ...any) {
	w.log = append(w.log, fmt.Sprint(w.now, " ")+fmt.Sprintf(format, args...))
}

// require records the first broken invariant.
func (w *world) require(holds bool, otherwise string) {
	if !holds && w.broken == nil {
		w.broken = fmt.Errorf("invariant broken: %s, at %v after\n%s", otherwise, w.now, strings.Join(w.log, "\n"))
	}
}

func (w *world) upTo(longest time.Duration) time.Duration {
	return step * time.Duration(w.IntN(int(longest/step)+1))
}

func (w *world) clock(h *host) time.Time { return h.boot.Add(time.Duration(float64(w.now) * h.speed)) }

func (w *world) isOnline(h *host) bool { return !h.isOff && w.now >= h.cutUntil }

func (w *world) reaches(from, to *host) bool {
	return from == to || w.isOnline(from) && w.isOnline(to) && w.now >= w.splitUntil[from.index][to.index]
}

func (w *world) isRunning(h *host) bool { return h.daemon != nil && w.now >= h.pausedUntil }

func (w *world) hasAddress(h *host, address int) bool {
	return w.clock(h).Before(h.addressUntil[address])
}

func (w *world) serves(h *host, service int) bool { return w.clock(h).Before(h.leaseUntil[service]) }

func (d *daemon) shard(name string) *shard {
	for _, s := range d.shards {
		if s.name == name {
			return s
		}
	}
	return nil
}

// start starts a daemon. It keeps only those addresses and leases of its predecessor for which it is active.
func (w *world) start(h *host) {
	w.record("%s starts with %v", h.name, h.file)
	now := w.clock(h)
	h.isOff = false
	h.daemon = &daemon{
		voter: lease.NewVoter(w.names, h.disk, now.UnixNano()), lastSeenAt: map[*host]time.Duration{},
		heardSince: map[*host]time.Duration{},
	}
	if h.isWitness {
		return
	}
	kept := kernel{terms: map[string]uint64{}}
	for _, c := range h.file {
		left := InheritedState{HasAddress: w.hasAddress(h, c.address), Lifetime: h.addressUntil[c.address].Sub(now), Term: h.terms[c.name]}
		if left.Lifetime > forever/2 {
			left.Lifetime = Unlimited
		}
		m := New(Config{
			Self: h.name, Gateways: w.names, NeedsLease: true, Heartbeat: heartbeat, Timeout: leaseTime, LeaseLength: leaseTime * 72 / 100,
			Lease: lease.Config{Node: h.name, Daemon: lease.DaemonID(w.Uint32()), Shard: c.name, Scope: c.scope(), Voters: w.names, Merge: merge},
		}, left, now)
		for _, other := range w.hosts {
			m.SetWitness(other.name, other.isWitness)
		}
		h.shards = append(h.shards, &shard{StateMachine: m, shardConfig: c})
		kept.terms[c.name] = left.Term
		if left.HasAddress {
			kept.addressUntil[c.address] = h.addressUntil[c.address]
			for _, service := range c.services {
				kept.leaseUntil[service] = h.leaseUntil[service]
				if h.servedAt[service] == c.address { // a connection cannot follow its service to another address
					kept.turn[service], kept.servedAt[service] = h.turn[service], c.address
				}
			}
		}
	}
	h.kernel = kept
}

// kill ends a daemon, and plans the next start. A write in progress may have reached the disk.
func (w *world) kill(h *host, absence time.Duration) {
	if h.daemon != nil && h.writing != nil && w.IntN(2) == 0 {
		h.disk = *h.writing
	}
	h.daemon = nil
	h.startsAt = w.now + absence
}

// send makes the present daemon of another host call a function soon, unless the message is lost.
func (w *world) send(from, to *host, deliver func()) {
	if to.daemon == nil || !w.reaches(from, to) {
		return
	}
	at := w.now
	if w.isLossy && from != to {
		if w.IntN(10) == 0 {
			return
		}
		at += w.upTo(heartbeat)
	}
	to.inbox = append(to.inbox, message{at, deliver})
}

func (w *world) sendReply(voter, to *host, a lease.Reply) {
	w.send(voter, to, func() {
		if s := to.shard(a.Shard); s != nil {
			s.HandleReply(w.clock(to), voter.name, a)
		}
	})
}

// pass lets some time pass.
func (w *world) pass(d time.Duration) {
	for end := w.now + d; w.now < end && w.broken == nil; w.now += step {
		first := w.IntN(len(w.hosts))
		for i := range w.hosts {
			h := w.hosts[(first+i)%len(w.hosts)]
			if h.daemon == nil && w.now >= h.startsAt {
				w.start(h)
			}
			if w.isRunning(h) {
				w.run(h)
			}
		}
		if !w.isServed() {
			w.pauses++
		}
	}
}

// isServed reports whether each service has a data plane that serves it.
func (w *world) isServed() bool {
	for service := range services {
		if !slices.ContainsFunc(w.hosts, func(h *host) bool { return w.serves(h, service) }) {
			return false
		}
	}
	return true
}

// run does for one step what a cluster.LocalNode does.
func (w *world) run(h *host) {
	inbox := h.inbox
	h.inbox = nil
	for _, m := range inbox {
		if m.at <= w.now {
			m.deliver()
		} else {
			h.inbox = append(h.inbox, m)
		}
	}
	w.writeVotes(h)
	if (int(w.now/step)+h.index)%2 == 0 {
		w.receiveReports(h)
		for _, s := range h.shards {
			w.check(h, s)
		}
	}
	for _, s := range h.shards {
		w.carryOutAll(h, s)
		w.recordStored(s)
	}
	w.continueReload(h)
}

func (w *world) writeVotes(h *host) {
	if record, isNeeded := h.voter.BeginWrite(); isNeeded {
		h.writing = new(record)
		h.writtenAt = w.now + h.fsync
	}
	if h.writing == nil || w.now < h.writtenAt {
		return
	}
	h.disk, h.writing = *h.writing, nil
	replies := h.voter.EndWrite()
	for _, to := range w.hosts {
		for _, a := range replies[to.name] {
			w.sendReply(h, to, a)
		}
	}
}

// receiveReports passes the other gateways' reports to a host's machines. A silent gateway is removed after half a lease, or at once
// if its kernel closes the stream.
func (w *world) receiveReports(h *host) {
	now := w.clock(h)
	for _, other := range w.hosts {
		if other == h || other.isWitness || h.isWitness {
			continue
		}
		hasResponded := w.isRunning(other) && w.reaches(other, h)
		if hasResponded {
			h.lastSeenAt[other] = w.now
		}
		isClosed := w.reaches(other, h) && (other.daemon == nil || hasResponded)
		if !hasResponded && (isClosed || w.now-h.lastSeenAt[other] >= leaseTime) {
			h.heardSince[other] = w.now
		}
		for _, s := range h.shards {
			if hasResponded && other.shard(s.name) != nil {
				s.SetPeerReport(now, other.name, other.shard(s.name).Report(w.clock(other)))
				if w.now-h.heardSince[other] >= w.snapshot {
					s.SetPeerSentAll(now, other.name)
				}
			} else if isClosed || w.now-h.lastSeenAt[other] >= leaseTime/2 {
				s.RemovePeer(now, other.name)
			}
		}
	}
}

// check makes the checks of the servers and of the address.
func (w *world) check(h *host, s *shard) {
	now := w.clock(h)
	defer s.Tick(now)
	if !w.isOnline(h) {
		s.SetEligibility(now, election.Impaired, nil)
		return
	}
	s.SetEligibility(now, election.Eligible, nil)
	if s.MustCheckAddress() {
		replies := func(other *host) bool { return w.isOnline(other) && w.hasAddress(other, s.address) }
		s.SetAddressReply(now, slices.ContainsFunc(w.hosts, replies))
	}
}

// carryOutAll carries out a machine's effects. In a lossy world it may stop halfway, so that faults also hit between two effects.
func (w *world) carryOutAll(h *host, s *shard) {
	for range 2 * len(rules) {
		effect := s.Step(w.clock(h))
		if effect == nil {
			return
		}
		w.carryOut(h, s, effect)
		if w.isLossy && w.IntN(4) == 0 {
			return
		}
	}
	w.require(false, "the effects do not end")
}

func (w *world) carryOut(h *host, s *shard, effect Effect) {
	switch effect := effect.(type) {
	case Activate:
		w.record("%s takes %s in term %d", h.name, s.name, effect.Term)
		w.moves++
		h.addressUntil[s.address] = w.clock(h).Add(forever)
	case StandBy:
		w.record("%s relinquishes %s: %s", h.name, s.name, effect.Reason)
		h.addressUntil[s.address] = time.Time{}
		w.standBys++
		s.decided = nil
		for _, service := range s.services {
			h.leaseUntil[service], h.turn[service] = time.Time{}, 0
		}
	case SetLifetime:
		w.require(w.hasAddress(h, s.address) || w.serves(h, s.services[0]), "an expired address comes back without the lease")
		h.addressUntil[s.address] = w.clock(h).Add(effect.Lifetime)
	case SaveTerm:
		h.terms[s.name] = effect.Term
	case RequestHandover:
		from := w.hosts[slices.Index(w.names, effect.From)]
		w.send(h, from, func() { w.send(from, h, func() { s.AddHandoverPart(effect.Term, nil) }) })
	case RequestLease:
		for _, voter := range w.hosts {
			w.send(h, voter, func() {
				if a, hasReply := voter.voter.Vote(w.clock(voter).UnixNano(), h.name, effect.Request); hasReply {
					w.sendReply(voter, h, a)
				}
			})
		}
	case Lead:
		w.record("%s leads %s with ballot %d and decisions %v", h.name, s.name, effect.Ballot>>32, effect.Decisions)
		if !effect.InSync && w.lastLeader != h {
			w.blindLeads++
		}
		w.lastLeader = h
		s.decided = make([]byte, services)
		copy(s.decided, effect.Decisions)
	case SetLease:
		for _, service := range s.services {
			w.beginToServe(h, s, service)
			h.leaseUntil[service] = effect.Until
		}
	}
}

// beginToServe checks the invariants of safety, before a data plane gets a lease.
func (w *world) beginToServe(h *host, s *shard, service int) {
	for _, other := range w.hosts {
		w.require(other == h || !w.serves(other, service), "two holders")
	}
	w.require(s.decided[service] >= w.stored[service], "a lost decision")
	if h.turn[service] == 0 {
		w.turns[service]++
		h.turn[service], h.servedAt[service] = w.turns[service], s.address
	}
	w.require(h.turn[service] == w.turns[service], "old sequence numbers")
}

// decide makes each gateway that leads store a new decision.
func (w *world) decide() {
	for _, h := range w.hosts {
		if !w.isRunning(h) {
			continue
		}
		for _, s := range h.shards {
			if s.decided != nil {
				w.decisions++
				s.decided = bytes.Clone(s.decided)
				s.decided[s.services[w.IntN(len(s.services))]] = w.decisions
				s.proposal = s.Propose(w.clock(h), s.decided)
			}
		}
	}
}

func (w *world) recordStored(s *shard) {
	if s.proposal == nil || s.proposal.Result == Pending {
		return
	}
	if s.proposal.Result == Stored {
		w.record("decisions %v about %s are stored", s.proposal.decisions, s.name)
		for _, service := range s.services {
			w.stored[service] = max(w.stored[service], s.proposal.decisions[service])
		}
	}
	s.proposal = nil
}

// beginReload makes a daemon ask for long leases. The next daemon takes some time to start.
func (w *world) beginReload(h *host, takes time.Duration) {
	if h.daemon == nil {
		return
	}
	w.record("%s reloads in %v", h.name, takes)
	h.reload = &reload{deadline: w.now + 3*leaseTime, takes: takes}
	for _, s := range h.shards {
		s.PrepareRestart()
	}
}

func (w *world) continueReload(h *host) {
	if h.reload == nil {
		return
	}
	mustWait := slices.ContainsFunc(h.shards, func(s *shard) bool { return !s.IsReadyForRestart(w.clock(h)) })
	if !mustWait || w.now >= h.reload.deadline {
		w.kill(h, h.reload.takes)
	}
}
