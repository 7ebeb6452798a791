package join

import (
	"math"
	"slices"

	"sttcp/proxy/protocol/codec"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/streams/join/resume"
)

// Checkpoint is a session's serialized state, from which another daemon or gateway can keep following the connection. An
// outdated checkpoint is always detected, because the next payload does not continue at its position.
type Checkpoint struct {
	Slot  uint32
	First [2]uint32 // sequence number of each stream's first byte; distinguishes connections that reuse a slot
	State []byte    // contains passwords; empty: the connection has ended
}

// CheckpointVersion is the version of the encoding of Checkpoint.State. Increase it with each change.
const CheckpointVersion = 2

// unreadable is the reason why a connection cannot move if Import could not decode its checkpoint.
const unreadable session.JoinObstacle = "the session keys or the gateway's version have changed since it began"

// checkpointState is the content of Checkpoint.State. It omits any running join, which the importer cancels.
type checkpointState struct {
	session []byte
	streams [2]follow.StreamReassembler
	held    follow.SegmentQueue
	noRetry []string // locations of servers, because each gateway has its own IDs
	reason  FailureReason
	isTrial bool
	joins   int

	failedServers resume.FailedServers
	balancedOn    uint32 // the service's PoolHash when the connection was last balanced; 0: a server has returned since

	layouts []byte // see session.Session.MarshalLayouts; may be empty
}

func (s *checkpointState) transcode(c *codec.Codec) {
	version := CheckpointVersion
	c.Int(&version)
	c.Require(version == CheckpointVersion)
	c.Bytes(&s.session)
	for d := range s.streams {
		codec.Number(c, &s.streams[d].Next, math.MaxUint32)
		s.streams[d].Ahead.Transcode(c)
	}
	s.held.Transcode(c)
	codec.List(c, &s.noRetry, func(name *string) { codec.String(c, name) })
	codec.String(c, &s.reason)
	c.Bool(&s.isTrial)
	c.Int(&s.joins, &s.failedServers.Count)
	codec.Number(c, &s.failedServers.At, math.MaxUint32)
	codec.Number(c, &s.balancedOn, math.MaxUint32)
	c.Rest(&s.layouts)
}

// checkpoint returns the connection's checkpoint. layouts is the result of MarshalLayouts, or nil to omit them.
func (c *trackedConn) checkpoint(layouts []byte) Checkpoint {
	e := checkpointState{
		session: c.conn.Session.Marshal(), streams: c.conn.Streams, held: c.conn.Held, reason: c.failure,
		isTrial: c.isTrial, joins: c.conn.Joins, failedServers: c.requests.FailedServers, layouts: layouts,
	}
	if !c.choice.MustRebalance {
		e.balancedOn = c.service.PoolHash()
	}
	defer clear(e.session)
	for _, id := range c.choice.Retry.NoRetry {
		if i := c.service.Find(id); i >= 0 {
			e.noRetry = append(e.noRetry, c.service.LocationOf(i).String())
		}
	}
	c.isExported = true
	c.exportedNoRetry = len(c.choice.Retry.NoRetry)
	return Checkpoint{Slot: c.conn.ID.Slot, First: c.conn.First, State: codec.Encode(e.transcode)}
}

func (c *trackedConn) restore(state []byte) error {
	var e checkpointState
	if err := codec.Decode(state, e.transcode); err != nil {
		return err
	}
	defer clear(e.session)
	restored, err := session.Unmarshal(c.service.Session, e.session)
	if err != nil {
		return err
	}
	if err := restored.UnmarshalLayouts(e.layouts); err != nil {
		return err
	}
	c.conn.Session = restored
	c.meter.Log.Follow(restored)
	c.conn.Streams = e.streams
	c.conn.Held = e.held
	c.isTrial = e.isTrial
	c.conn.Joins = e.joins
	c.requests.FailedServers = e.failedServers
	c.choice.MustRebalance = e.balancedOn != c.service.PoolHash()
	if _, isKnown := Reasons[e.reason]; isKnown {
		c.failure = e.reason
	}
	for i, each := range c.service.Servers {
		if slices.Contains(e.noRetry, c.service.LocationOf(i).String()) {
			c.choice.Retry.StopRetrying(each.ID)
		}
	}
	c.exportedNoRetry = len(c.choice.Retry.NoRetry)
	return nil
}
