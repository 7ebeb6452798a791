package lease

import "time"

// saved is the state that a voter must keep on disk.
type saved struct {
	Promised Ballot `json:"promised"` // highest ballot that the voter has granted
	Grantee  string `json:"grantee"`  // node to which it has granted this ballot
	Value    Value  `json:"value"`
}

// disk keeps the state of one voter.
type disk interface {
	// write returns when the state is safe. After an error, the disk has the old state or the new one.
	write(saved) error
}

// Voter votes on one lease.
type Voter struct {
	lease      time.Duration
	configured []string // cluster.voters, sorted
	disk       disk
	until      int64 // when the lease that it has granted expires
	state      saved
	dirty      bool // the disk may not have state
}

// newVoter returns a voter with the state that it has read from its disk. At first it grants a lease only to the node
// that got the last one, because that lease may still be valid. It writes the state again before its first reply,
// because after a failed write the state may have come from the kernel's cache.
func newVoter(lease time.Duration, configured []string, d disk, state saved, now int64) *Voter {
	return &Voter{lease: lease, configured: sorted(configured), disk: d, state: state, until: now + int64(lease), dirty: true}
}

// Reply replies to the request of a node. It replies only if the disk has the voter's ballot and value. So after a
// failed write, each request fails until a write succeeds.
func (v *Voter) Reply(now int64, node string, r Request) (Reply, error) {
	sameNode := node == v.state.Grantee
	sameBallot := sameNode && r.Ballot == v.state.Promised
	free := sameNode || now >= v.until || v.state.Promised == 0
	granted := false
	switch {
	case r.Relinquish:
		if sameBallot {
			v.until = now
		}
	case sameBallot || r.Ballot > v.state.Promised && free:
		granted = true
		v.until = now + int64(v.lease)
		if !sameBallot {
			v.state.Promised = r.Ballot
			v.state.Grantee = node
			v.dirty = true
		}
		if r.Value != nil && r.Value.compare(v.state.Value) > 0 {
			v.state.Value = *r.Value
			v.dirty = true
		}
	}
	if err := v.save(); err != nil {
		return Reply{}, err
	}
	return Reply{
		Ballot: r.Ballot, SentAt: r.SentAt, Granted: granted,
		Promised: v.state.Promised, Value: v.state.Value, Configured: v.configured,
	}, nil
}

// save makes sure that the disk has the voter's state.
func (v *Voter) save() error {
	if !v.dirty {
		return nil
	}
	if err := v.disk.write(v.state); err != nil {
		return err
	}
	v.dirty = false
	return nil
}
