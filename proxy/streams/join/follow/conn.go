// Package follow maintains the joiner's view of each connection. It reassembles the taps for the session's parser, records why
// a connection is parked, and schedules the connection's next check. It decides nothing about servers.
//
// Package join explains the terms, and its lock guards all state here.
package follow

import (
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/conn"
)

// DataPlane is the part of the data plane that concerns a single connection. Commands are asynchronous: they are delivered in
// order but may be lost.
type DataPlane interface {
	// Progress returns a connection's state as of its last packet, or false if the connection has ended.
	Progress(conn.ID) (conn.StreamState, bool)
	// SendCommand sends a command. An error for CommandJoin means that the connection cannot use this server.
	SendCommand(conn.ID, conn.Command) error
	// Replay sends data to the joining server, at the given offset of its stream.
	Replay(id conn.ID, attempt uint8, offset uint32, data []byte) error
	// Reinject forwards a client segment that the data plane held.
	Reinject(conn.ID, conn.Segment) error
	// Release retransmits response bytes to the client.
	Release(conn.ID, conn.ReleasedData) error
	// Key returns the key of the data plane's digests.
	Key() *conn.DigestKey
}

// Reasons why no server can join a connection, in addition to those of package session.
const (
	missedBeginning session.JoinObstacle = "the gateway has not followed it from its beginning"
	hasUrgentData   session.JoinObstacle = "it has carried urgent data"
)

// Conn is the daemon's view of a connection.
type Conn struct {
	ID      conn.ID
	Plane   DataPlane
	First   [2]uint32 // sequence number of each stream's first byte
	Session *session.Session
	Streams [2]StreamReassembler // by session.Direction
	Held    SegmentQueue         // the client's segments that the data plane is holding back
	Parking ParkState

	HasFailed bool // its only server had failed at the last check
	Joins     int  // number of legs that have joined so far

	isUntapped bool      // the data plane was told that the daemon needs no more taps
	probes     int       // number of Probe commands
	probeAt    time.Time // earliest time of the next probe

	scheduler  *Scheduler
	queueState checkQueueState
	wakeAt     time.Time // zero: it is not in Scheduler.timers
	timer      int       // index in Scheduler.timers
}

// New begins to follow a connection whose streams start at the sequence numbers in first.
func New(id conn.ID, first [2]uint32, rules *session.Config, plane DataPlane, scheduler *Scheduler) *Conn {
	c := &Conn{ID: id, Plane: plane, First: first, Session: session.New(rules), scheduler: scheduler}
	c.startStreams(first)
	return c
}

// BeginAt handles the first tap that this daemon sees of a connection. If earlier bytes were missed, the session cannot be
// followed. The exception is an HTTP connection that was marked idle, because it has no state between requests (H2). The
// previous daemon's last command may have set that mark after the tap, so the connection's current state is checked too.
func (c *Conn) BeginAt(t *conn.Tap, st *conn.StreamState) {
	switch {
	case t.WasIdle:
		c.startStreams(t.Acked)
	case st.IsIdle:
		c.startStreams(st.Ends)
	case t.HasAcked:
		c.Session.Abandon(missedBeginning)
	}
}

func (c *Conn) startStreams(at [2]uint32) {
	for d := range c.Streams {
		c.Streams[d].Next = at[d]
	}
}

// Read passes a tap's requests or responses to the session.
func (c *Conn) Read(t *conn.Tap) {
	requests, responses := &c.Streams[session.Requests], &c.Streams[session.Responses]
	requests.catchUp(c.Session, session.Requests, t.Acked[session.Requests])
	responses.catchUp(c.Session, session.Responses, t.Acked[session.Responses])
	switch {
	case t.Urgent && t.Kind != conn.TapJoining:
		c.Session.Abandon(hasUrgentData) // the gateway cannot know whether the program reads such a byte inline
	case t.Kind == conn.TapRequest:
		requests.readTap(c.Session, session.Requests, t)
	case t.Kind == conn.TapResponse:
		responses.readTap(c.Session, session.Responses, t)
	}
}

// skipKinds maps each direction to the command that skips its taps.
var skipKinds = [2]conn.CommandKind{session.Requests: conn.CommandSkipRequests, session.Responses: conn.CommandSkipResponses}

// LimitTaps tells the data plane to omit what the session does not need: a long body, or everything once the session cannot be
// followed.
func (c *Conn) LimitTaps() {
	if c.Session.Position() == session.Unknown {
		c.DropOutOfOrder()
		if !c.isUntapped {
			c.isUntapped = c.Send(conn.Command{Kind: conn.CommandEndTaps})
			c.MarkDue()
		}
		return
	}
	for d := range c.Streams {
		if st := &c.Streams[d]; st.planSkip(c.Session, session.Direction(d)) {
			c.Send(conn.Skip(skipKinds[d], st.skipTo))
		}
	}
}

// DropOutOfOrder frees the segments queued behind a gap.
func (c *Conn) DropOutOfOrder() {
	c.Streams[session.Requests].Ahead = SegmentQueue{}
	c.Streams[session.Responses].Ahead = SegmentQueue{}
}

// Size returns the size of the connection's journal and queues in bytes.
func (c *Conn) Size() int {
	return c.Session.Size() + c.Streams[session.Requests].Ahead.Size() + c.Streams[session.Responses].Ahead.Size() + c.Held.Size()
}

// Ends returns how far the session has followed both streams.
func (c *Conn) Ends() [2]uint32 { return [2]uint32{c.Streams[0].Next, c.Streams[1].Next} }

// IsBehind reports whether the data plane has forwarded bytes that the session has yet to parse. The session's position is then
// outdated, and no decision may be based on it.
func (c *Conn) IsBehind(st *conn.StreamState) bool {
	for d, end := range st.Ends {
		if c.Lacks(session.Direction(d), end) {
			return c.Session.Position() != session.Unknown
		}
	}
	return false
}

// Lacks reports whether the session has yet to receive bytes that it needs before the sequence number end.
func (c *Conn) Lacks(d session.Direction, end uint32) bool {
	unseen := int(int32(end - c.Streams[d].Next))
	return unseen > 0 && unseen >= c.Session.Opaque(d)
}

// Activity returns what the servers are doing for a connection, given that the client's bytes were forwarded up to
// requestEnd. Forwarded bytes that the daemon has not seen yet count as a running request. Bytes after a gap do not, because
// the server cannot read them yet.
func (c *Conn) Activity(requestEnd uint32) session.ServerActivity {
	activity := c.Session.Activity()
	if activity == session.Unframed || !c.Lacks(session.Requests, requestEnd) {
		return activity
	}
	if !c.Streams[session.Requests].Ahead.IsEmpty() {
		return session.Blocking
	}
	return session.Executing
}

// CanJoinNow reports whether the session is at a boundary at which a new leg could continue it.
func (c *Conn) CanJoinNow() bool {
	return c.Session.Position() == session.AtBoundary && c.Session.Obstacle() == ""
}

// IsUnanswered reports whether the end of the connection would cut an exchange short.
func (c *Conn) IsUnanswered() bool {
	return c.Session.Position() == session.AwaitsResponse && !c.Session.EndsWithClose()
}

// HasHeldRequest reports whether the daemon is holding data from the client.
func (c *Conn) HasHeldRequest() bool { return !c.Held.IsEmpty() && len(c.Held.First().Data) > 0 }

// HoldsOnlyFIN reports whether the client has closed the connection without another request.
func (c *Conn) HoldsOnlyFIN(st *conn.StreamState) bool {
	return !c.Held.IsEmpty() && c.Held.First().FIN && c.Held.First().End() == st.Ends[session.Requests]
}

// Send sends a command to the data plane and reports whether it was sent. Most callers ignore the result, because the next
// check repeats a command that had no effect.
func (c *Conn) Send(command conn.Command) bool {
	return c.Plane.SendCommand(c.ID, command) == nil
}

// Probe makes the data plane probe the endpoints again, with backoff, while their sequence numbers are unknown after a
// takeover. If the first probe was lost, an idle connection sends no packet that would reveal the numbers.
func (c *Conn) Probe(now time.Time) {
	if !now.Before(c.probeAt) {
		c.Send(conn.Command{Kind: conn.CommandProbe})
		c.probeAt = now.Add(Backoff(c.probes, MaxConnPause))
		c.probes++
	}
	c.WakeAt(c.probeAt)
}
