package join

import (
	"fmt"
	"math"
	"slices"

	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/codec"
	"sttcp/proxy/protocol/session"
)

// Checkpoint is what another daemon or gateway needs to go on following a connection. If the connection has gone on
// since, the next tap shows a gap, so an old checkpoint is never taken for a current one.
type Checkpoint struct {
	Slot  uint32
	First [2]uint32 // number of each stream's first byte; it tells the connections of a slot apart
	State []byte    // contains passwords; empty: the connection has ended
}

// change is how far a connection is from its next checkpoint.
type change uint8

const (
	unchanged change = iota // it is not in Joiner.changed
	stirred                 // it has changed since the last call of Changed
	resting                 // it has changed before that call
)

// CheckpointVersion is the version of the encoding of exported. Increase it with each change, except for a further
// variable at the end that a gateway can do without.
const CheckpointVersion = 2

// unreadable is the obstacle of a connection whose checkpoint Import has refused.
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

// Export passes the current checkpoints of a part's connections to yield. It holds no lock during these calls.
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

// Import continues a connection from its checkpoint, of which it keeps no reference. It ignores a service without a
// session. After an error the connection cannot join.
func (j *Joiner) Import(id conn.ID, serviceID uint16, checkpoint Checkpoint) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	s := j.services[serviceID]
	if s == nil {
		return nil
	}
	c := j.add(id, s, checkpoint.First)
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

// noteChange makes Changed return the connection's checkpoint when it rests.
func (j *Joiner) noteChange(c *tracked) {
	if !j.config.TracksChanges {
		return
	}
	if c.change == unchanged {
		j.changed = append(j.changed, c)
	}
	c.change = stirred
}

// Changed returns the checkpoints of connections that have changed, but not since the previous call. The others would be
// out of date before anybody needs them. It returns at most maxCount of them, and no further one after maxBytes; the rest
// comes first at the next call. It also returns an empty checkpoint for each exported connection that has ended.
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
