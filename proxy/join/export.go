package join

import (
	"fmt"
	"math"
	"slices"

	"sttcp/proxy/conn"
	"sttcp/proxy/panics"
	"sttcp/proxy/protocol/codec"
	"sttcp/proxy/protocol/session"
)

// Checkpoint is a session's serialized state, from which another daemon or gateway can keep following the connection. An
// outdated checkpoint is always detected, because the next payload does not continue at its position.
type Checkpoint struct {
	Slot  uint32
	First [2]uint32 // sequence number of each stream's first byte; distinguishes connections that reuse a slot
	State []byte    // contains passwords; empty: the connection has ended
}

// change records whether a connection needs a new checkpoint, and whether it has been idle long enough to take one.
type change uint8

const (
	unchanged change = iota // it is not in Joiner.changed
	stirred                 // it has changed since the last call of Changed
	resting                 // it changed before the last call of Changed, and has been idle since
)

// CheckpointVersion is the version of the encoding of Checkpoint.State. Increase it with each change, unless the change only
// appends an optional field.
const CheckpointVersion = 2

// unreadable is the reason why a connection cannot move if Import could not decode its checkpoint.
const unreadable session.Obstacle = "the session keys or the gateway's version have changed since it began"

// exported is the content of Checkpoint.State. It lacks a running join, which the importer cancels.
type exported struct {
	session []byte
	streams [2]stream
	held    queue
	noRetry []string // locations of servers, because each gateway has its own IDs
	reason  Reason
	isTrial bool
	joins   int

	casualties casualties
	balancedOn uint32 // the service's poolHash when the connection was last balanced; 0: a server has returned since
}

func (e *exported) transcode(c *codec.Codec) {
	version := CheckpointVersion
	c.Int(&version)
	c.Require(version == CheckpointVersion)
	c.Bytes(&e.session)
	for d := range e.streams {
		codec.Number(c, &e.streams[d].next, math.MaxUint32)
		e.streams[d].ahead.transcode(c)
	}
	e.held.transcode(c)
	codec.List(c, &e.noRetry, func(name *string) { codec.String(c, name) })
	codec.String(c, &e.reason)
	c.Bool(&e.isTrial)
	c.Int(&e.joins, &e.casualties.count)
	codec.Number(c, &e.casualties.at, math.MaxUint32)
	if c.HasMore() {
		codec.Number(c, &e.balancedOn, math.MaxUint32)
	}
}

func (q *queue) transcode(c *codec.Codec) {
	q.size = 0
	codec.List(c, &q.segments, func(s *conn.Segment) {
		codec.Number(c, &s.Seq, math.MaxUint32)
		c.Bytes(&s.Data)
		c.Bool(&s.FIN)
		q.size += len(s.Data)
	})
	c.Require(q.size <= maxQueued && len(q.segments) <= maxSegments)
}

func (c *tracked) checkpoint() Checkpoint {
	e := exported{
		session: c.session.Marshal(), streams: c.streams, held: c.held, reason: c.retry.reason, isTrial: c.isTrial, joins: c.joins,
		casualties: c.casualties,
	}
	if !c.mustRebalance {
		e.balancedOn = c.service.poolHash()
	}
	defer clear(e.session)
	for _, id := range c.retry.noRetry {
		if i := c.service.Find(id); i >= 0 {
			e.noRetry = append(e.noRetry, c.service.LocationOf(i).String())
		}
	}
	c.isExported = true
	c.exportedNoRetry = len(c.retry.noRetry)
	return Checkpoint{Slot: c.id.Slot, First: c.first, State: codec.Encode(e.transcode)}
}

// Export calls yield with a current checkpoint of each connection of one service and shard. It holds no lock during these
// calls.
func (j *Joiner) Export(part conn.Part, yield func(Checkpoint)) {
	for _, c := range j.connsOf(part) {
		var checkpoint Checkpoint
		j.mu.Lock()
		if !c.isRemoved {
			checkpoint = c.checkpoint()
		}
		j.mu.Unlock()
		if checkpoint.State != nil {
			yield(checkpoint)
		}
	}
}

func (j *Joiner) connsOf(part conn.Part) (all []*tracked) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if s := j.services[part.Service()]; s != nil {
		for c := range s.conns {
			if c.shard == part.Shard() {
				all = append(all, c)
			}
		}
	}
	return all
}

// Import starts following a connection from its checkpoint. It does not retain checkpoint.State, and ignores a service
// without a session. After an error the connection keeps working, but no server can join it.
func (j *Joiner) Import(id conn.ID, serviceID uint16, checkpoint Checkpoint) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	s := j.services[serviceID]
	if s == nil {
		return nil
	}
	c := j.add(id, s, checkpoint.First)
	defer panics.Contain(func() { j.giveUpAfterPanic(c) })
	c.isExported = true
	j.markDue(c)
	if err := c.restore(checkpoint.State); err != nil {
		c.session.Abandon(unreadable)
		return fmt.Errorf("continue the session in slot %d: %w", id.Slot, err)
	}
	st, _ := j.config.Plane.Progress(id)
	c.notePeers(&st)
	if st.IsUnsure {
		c.held = queue{} // the data plane must learn the client's numbers from the client's own segments
		c.dropDigests()
	}
	j.keepWithinBudget(c)
	c.noteStanding()
	return nil
}

func (c *tracked) restore(state []byte) error {
	var e exported
	if err := codec.Decode(state, e.transcode); err != nil {
		return err
	}
	defer clear(e.session)
	restored, err := session.Unmarshal(c.service.Session, e.session)
	if err != nil {
		return err
	}
	c.session = restored
	c.requests.follow(restored)
	c.streams = e.streams
	c.held = e.held
	c.isTrial = e.isTrial
	c.joins = e.joins
	c.casualties = e.casualties
	c.mustRebalance = e.balancedOn != c.service.poolHash()
	if _, isKnown := Reasons[e.reason]; isKnown {
		c.retry.reason = e.reason
	}
	for i, each := range c.service.Servers {
		if slices.Contains(e.noRetry, c.service.LocationOf(i).String()) {
			c.retry.stopRetrying(each.ID)
		}
	}
	c.exportedNoRetry = len(c.retry.noRetry)
	return nil
}

// noteChange marks the connection's checkpoint as outdated. Changed returns a new checkpoint once the connection is idle.
func (j *Joiner) noteChange(c *tracked) {
	if !j.config.TracksChanges {
		return
	}
	if c.change == unchanged {
		j.changed = append(j.changed, c)
	}
	c.change = stirred
}

// Changed returns new checkpoints for the connections that have changed, and have been idle since the previous call. Busy
// connections are skipped, because their checkpoints would be outdated at once. Changed stops after maxCount checkpoints or
// maxBytes, and continues there at the next call. It also returns an empty checkpoint for each exported connection that has
// ended.
func (j *Joiner) Changed(maxCount, maxBytes int) (checkpoints []Checkpoint) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.changed = slices.DeleteFunc(j.changed, func(c *tracked) (isDone bool) {
		switch {
		case c.isRemoved && c.isExported:
			checkpoints = append(checkpoints, Checkpoint{Slot: c.id.Slot, First: c.first})
		case c.isRemoved:
		case c.change == stirred || maxCount <= 0 || maxBytes <= 0:
			c.change = resting
			return false
		default:
			checkpoint := c.checkpoint()
			checkpoints = append(checkpoints, checkpoint)
			maxCount--
			maxBytes -= len(checkpoint.State)
		}
		c.change = unchanged
		return true
	})
	return checkpoints
}
