package lease

import (
	"slices"
	"time"
)

// VoterState is what a voter keeps on disk. Each address is in at most one promise and one value. The slices are copied on write,
// so a copy of a VoterState never changes. Addresses are never removed, because a voter cannot tell an address that has left the
// configuration from an address whose gateways are down.
type VoterState struct {
	Promises []promise `json:"promises"`
	Values   []Value   `json:"values"`
}

// promise is the highest ballot that a voter has granted for some addresses.
type promise struct {
	Scope   AddressScope  `json:"scope"`
	Ballot  Ballot        `json:"ballot"`
	Grantee string        `json:"grantee"`
	Length  time.Duration `json:"length"` // upper bound of any grant's remaining time; a restarted voter waits this long

	until      int64    // when the last grant expires
	unanswered *Request // the last request, to be answered again after the pending disk write
}

func (p promise) isFor(node string, b Ballot) bool { return p.Grantee == node && p.Ballot == b }

// isHeldAgainst reports whether another node's grant is still valid.
func (p promise) isHeldAgainst(now int64, node string) bool {
	return p.Grantee != node && now < p.until
}

// outbids reports whether this promise forces the voter to refuse ballot b of node as too low.
func (p promise) outbids(node string, b Ballot) bool { return b <= p.Ballot && !p.isFor(node, b) }

// find returns the index of the promise of a ballot to a node, or -1.
func (s VoterState) find(node string, b Ballot) int {
	return slices.IndexFunc(s.Promises, func(p promise) bool { return p.isFor(node, b) })
}

// valuesOf returns the values that concern a scope, the newest first.
func (s VoterState) valuesOf(scope AddressScope) []Value { return scope.valuesIn(s.Values) }

// valuesIn returns the values in all that overlap the scope, the newest first.
func (s AddressScope) valuesIn(all []Value) (values []Value) {
	for _, value := range all {
		if value.Scope.overlaps(s) {
			values = append(values, value)
		}
	}
	slices.SortStableFunc(values, newestFirst)
	return values
}

// Voter votes on all leases for one node. It never waits for the disk: the caller writes what BeginWrite returns, and until that write
// completes, replies report only what is already on disk. A slow disk therefore delays new ballots and decisions, but never a renewal.
type Voter struct {
	configured []string // cluster.voters, sorted
	state      VoterState
	stored     VoterState  // the state that is known to be on disk
	writing    *VoterState // the write in progress, or nil
	isDirty    bool        // state has changed and must be written
}

// NewVoter returns a voter with the record that its node read from disk. It treats each promise as just renewed; otherwise a restart could
// grant a second lease while the first is still valid. It also writes the record again before its first grant: after a failed write, the
// record may have come from the page cache, and not be on disk.
func NewVoter(configured []string, read VoterState, now int64) *Voter {
	v := &Voter{configured: sorted(configured), state: VoterState{Values: read.Values}, isDirty: len(read.Promises) > 0}
	for _, p := range read.Promises {
		p.until = now + int64(p.Length)
		p.unanswered = nil
		v.state.Promises = append(v.state.Promises, p)
	}
	return v
}

// Begin sets the initial value of a scope that has no value yet. The gateway passes the decisions that it made before it used
// this lease, so that the first holder does not forget which servers are stale.
func (v *Voter) Begin(scope AddressScope, first []byte) {
	if first != nil && len(v.state.valuesOf(scope)) == 0 {
		v.accept(Value{Version: 1, Scope: scope, Data: first})
	}
}

// Vote handles a node's request. A relinquishment gets no reply. A new ballot is promised at once, but granted only when it is on
// disk, so that a restart cannot forget it; EndWrite returns that second reply.
func (v *Voter) Vote(now int64, node string, r Request) (a Reply, hasReply bool) {
	v.state.Promises = slices.Clone(v.state.Promises)
	if r.Relinquish {
		v.release(now, node, r.Ballot)
		return Reply{}, false
	}
	var isHeld, isOutbid bool
	for _, p := range v.state.Promises {
		if p.Scope.overlaps(r.Scope) {
			isHeld = isHeld || p.isHeldAgainst(now, node)
			isOutbid = isOutbid || p.outbids(node, r.Ballot)
		}
	}
	if isHeld || len(r.Scope) == 0 {
		return v.reply(r, 0), true
	}
	if isOutbid {
		refusal := v.reply(r, 0)
		refusal.NeedsHigherBallot = true
		return refusal, true
	}
	if v.state.find(node, r.Ballot) < 0 {
		v.promise(now, node, r)
	}
	p := &v.state.Promises[v.state.find(node, r.Ballot)]
	v.renew(now, p, r.Length)
	if r.Value != nil && r.Value.compare(newest(v.state.valuesOf(r.Scope))) > 0 {
		v.accept(*r.Value)
	}
	if v.isDirty || v.writing != nil {
		p.unanswered = &r
	}
	return v.grant(node, r), true
}

// release ends the lease that a node obtained with a ballot.
func (v *Voter) release(now int64, node string, b Ballot) {
	if i := v.state.find(node, b); i >= 0 {
		v.state.Promises[i].until = now
		v.state.Promises[i].unanswered = nil
	}
}

// promise records a new ballot for the request's addresses, replacing their previous promises. The new promise expires no earlier than the
// ones it replaces. After a reload, the node's data plane may still be using the previous daemon's long lease, and an earlier expiry would
// let a second gateway serve at the same time.
func (v *Voter) promise(now int64, node string, r Request) {
	next := promise{Scope: r.Scope, Ballot: r.Ballot, Grantee: node}
	var others []promise
	for _, p := range v.state.Promises {
		if p.Scope.overlaps(r.Scope) {
			next.until = max(next.until, p.until)
			next.Length = max(next.Length, p.Length)
			p.Scope = p.Scope.without(r.Scope)
			p.unanswered = nil
		}
		if len(p.Scope) > 0 {
			others = append(others, p)
		}
	}
	v.state.Promises = append(others, next)
	v.isDirty = true
}

// renew extends a promise to length from now. It never shortens the promise, because the holder may still rely on an earlier,
// longer grant.
func (v *Voter) renew(now int64, p *promise, length time.Duration) {
	until := now + int64(length)
	if until < p.until {
		return
	}
	p.until = until
	if p.Length != length {
		p.Length = length
		v.isDirty = true
	}
}

// accept stores value for the addresses of its scope, replacing their previous values.
func (v *Voter) accept(value Value) {
	var others []Value
	for _, prev := range v.state.Values {
		prev.Scope = prev.Scope.without(value.Scope)
		if len(prev.Scope) > 0 {
			others = append(others, prev)
		}
	}
	v.state.Values = append(others, value)
	v.isDirty = true
}

// grant returns the reply to a request whose ballot the voter has promised. It grants no more than the length on disk, because after a
// restart the voter would honour only that length. So it grants nothing while the ballot is not on disk.
func (v *Voter) grant(node string, r Request) Reply {
	i := v.stored.find(node, r.Ballot)
	if i < 0 {
		return v.reply(r, 0)
	}
	return v.reply(r, min(r.Length, v.stored.Promises[i].Length))
}

func (v *Voter) reply(r Request, granted time.Duration) Reply {
	a := Reply{
		Shard: r.Shard, Ballot: r.Ballot, SentAt: r.SentAt, Granted: granted,
		Values: v.stored.valuesOf(r.Scope), Configured: v.configured,
	}
	for _, p := range v.state.Promises {
		if p.Scope.overlaps(r.Scope) {
			a.Promised = max(a.Promised, p.Ballot)
		}
	}
	if mayBeAdopted := granted > 0 && r.Value == nil; !mayBeAdopted {
		for i := range a.Values {
			a.Values[i].Scope = nil
			a.Values[i].Data = nil
		}
	}
	return a
}

// BeginWrite returns the record to write to disk, unless the disk is up to date or busy. The caller reports the result by calling EndWrite
// or FailWrite.
func (v *Voter) BeginWrite() (next VoterState, isNeeded bool) {
	if !v.isDirty || v.writing != nil {
		return VoterState{}, false
	}
	v.isDirty = false
	v.writing = new(v.state)
	v.stored.Promises = slices.Clone(v.stored.Promises)
	for _, p := range v.state.Promises { // from now on, a restart may find a shorter length
		if i := v.stored.find(p.Grantee, p.Ballot); i >= 0 {
			v.stored.Promises[i].Length = min(v.stored.Promises[i].Length, p.Length)
		}
	}
	return v.state, true
}

// FailWrite records that the write failed and must be repeated. The disk may now have the old or the new record.
func (v *Voter) FailWrite() {
	v.writing = nil
	v.isDirty = true
}

// EndWrite records that the record is on disk. It returns the replies that were waiting for the disk, by node.
func (v *Voter) EndWrite() map[string][]Reply {
	v.stored = *v.writing
	v.writing = nil
	v.state.Promises = slices.Clone(v.state.Promises)
	replies := map[string][]Reply{}
	for i, p := range v.state.Promises {
		if p.unanswered == nil {
			continue
		}
		if a := v.grant(p.Grantee, *p.unanswered); a.Granted > 0 {
			replies[p.Grantee] = append(replies[p.Grantee], a)
		}
		if !v.isDirty {
			v.state.Promises[i].unanswered = nil
		}
	}
	return replies
}
