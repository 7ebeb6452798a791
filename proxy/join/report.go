package join

import (
	"maps"
	"slices"
	"time"

	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
)

// Reason is why a join has failed. Its value is the label in the metrics.
type Reason string

// The reasons why a join fails.
const (
	ServerRefuses        Reason = "refused"
	TimedOut             Reason = "timeout"
	OptionsDiffer        Reason = "tcp_options"
	NoPath               Reason = "no_path"
	ServerEnded          Reason = "server_closed"
	ResponseDiffers      Reason = "response_differs"
	TooSlow              Reason = "too_slow"
	NoBoundary           Reason = "no_boundary"
	Interrupted          Reason = "interrupted"
	FirstResponseDiffers Reason = "first_response_differs"
)

// Reasons explains each Reason to an operator.
var Reasons = map[Reason]string{
	ServerRefuses:        "the server refuses connections",
	TimedOut:             "the server has not answered in time",
	OptionsDiffer:        "the server lacks TCP timestamps or SACK, or has a smaller MSS",
	NoPath:               "the connection's addresses or its MSS do not fit the way to the server",
	ServerEnded:          "the server has closed the new leg",
	ResponseDiffers:      "the server has answered a replayed request differently",
	TooSlow:              "the server has not caught up with a response without Content-Length, which may be a live feed",
	NoBoundary:           "the connection has not come to rest between two requests",
	Interrupted:          "the session or the gateway has changed during the join",
	FirstResponseDiffers: "the first response of the new leg has differed",
}

// Result is the outcome of a join.
type Result struct {
	conn.ID
	Service, Server uint16
	Failure         Reason // empty if the join has succeeded
	Difference      string // if a resume has failed with ResponseDiffers: "body", "status", or "header" and a name
	IsBalancing     bool   // the leg was for the next request of an HTTP connection, and nothing has failed
}

// Counters are a service's join statistics since the daemon started.
type Counters struct {
	Joined       uint64
	Failed       map[Reason]uint64
	Saved        map[uint16]uint64 // requests that another server has answered or continued, by the former server's ID
	Differences  Differences
	Sessions     int              // connections that are followed now
	JournalBytes int              // memory that these sessions use
	Standings    map[Standing]int // with one leg: number of sessions that could not move now, by reason

	Responses []session.ResponseCounts // only with HTTP: for each server, in the order of the service
}

// Differences describes the resumes that have failed because another server has responded differently.
type Differences struct {
	Count  uint64    `json:"count"`
	Last   string    `json:"last"` // see Result.Difference
	LastAt time.Time `json:"last_at"`
}

// count counts and reports the end of a join.
func (j *Joiner) count(c *tracked, server uint16, failure Reason) {
	if failure == "" {
		c.service.counters.Joined++
	} else {
		c.service.counters.Failed[failure]++
	}
	result := Result{ID: c.id, Service: c.service.ID, Server: server, Failure: failure, IsBalancing: c.isBalancing()}
	if r := c.resume(); r != nil {
		result.Difference = r.difference
	}
	if j.config.OnResult != nil {
		j.config.OnResult(result)
	}
}

// Counters returns the counters of a service. It reports whether the service has a session. Its cost does not
// depend on the number of connections.
func (j *Joiner) Counters(serviceID uint16) (Counters, bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	s := j.services[serviceID]
	if s == nil {
		return Counters{}, false
	}
	counters := s.counters
	counters.Sessions = len(s.conns)
	counters.Failed = maps.Clone(counters.Failed)
	counters.Saved = maps.Clone(counters.Saved)
	counters.Standings = maps.Clone(counters.Standings)
	counters.Responses = slices.Clone(counters.Responses)
	return counters, true
}

// Stage is the progress of a connection towards the new leg that it needs.
type Stage uint8

// The stages of a connection.
const (
	NeedsNothing Stage = iota
	CannotJoin         // Report.Obstacle or Report.Failure says why
	NoServer           // no other server is up
	Waiting            // in a queue, or backing off after Report.Failure
	Connecting
	InReplay
	Replayed // waiting for a boundary, or for an operator's command to reach the switch-on
)

// Report describes whether a connection could move to another server, and how far its join is. It contains no payload.
type Report struct {
	conn.ID
	Stage    Stage
	Position session.Position
	Obstacle session.Obstacle // why no other server could continue the session; if empty, only Position matters
	// Resumable means that the connection has open requests, and that another server may repeat them.
	Resumable bool
	// HasBegunResponse means that the client has part of a response, which another server would have to reproduce exactly.
	HasBegunResponse bool
	Failure          Reason // of the last join, if that has failed
	// SuitsNoOther means that other servers are up, but none is known to have the TCP options that the connection uses.
	SuitsNoOther bool
	// IsSettled means that a freeze need not wait for this connection: all its requests are answered, and it is parked if it
	// can be. A connection whose session cannot be followed counts as settled.
	IsSettled bool
	// NeedsNoLeg means that the idle HTTP connection has left its server or is about to. Its next request is balanced anew.
	NeedsNoLeg   bool
	Joins        int // number of legs that have joined since this daemon follows it
	JournalBytes int
}

// Report describes a connection. It returns false if the Joiner does not follow it: its service has no session, or its
// first tap has not arrived.
func (j *Joiner) Report(id conn.ID) (Report, bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if c := j.find(id); c != nil {
		return j.report(c)
	}
	return Report{}, false
}

func (j *Joiner) report(c *tracked) (Report, bool) {
	st, exists := j.config.Plane.Progress(c.id)
	if exists {
		c.noteState(&st)
		c.noteSuitability(&st)
	}
	r := c.describe(st.Ends[session.Responses], hasGap(&st))
	r.Stage = c.stage(&st)
	r.NeedsNoLeg = c.canJoinNow() && c.need(&st).detaches
	r.JournalBytes = c.session.Size()
	isParked := st.Phase.IsSuspended() && !c.parking.isEnding
	rests := r.Position == session.AtBoundary && st.Ends == c.ends() && (isParked || !c.mustPark(&st))
	awaitsServer := isParked && !st.PrimaryLeg().IsOpen()
	r.IsSettled = rests || awaitsServer || r.Position == session.Unknown || st.IsClosing
	return r, exists
}

// describe returns the part of a Report that says whether a new leg could continue the connection if its server failed now.
// The arguments are those of resumeObstacle.
func (c *tracked) describe(end uint32, hasGap bool) Report {
	r := Report{ID: c.id, Position: c.session.Position(), Obstacle: c.session.Obstacle(), Failure: c.retry.reason, Joins: c.joins}
	r.SuitsNoOther = c.suitsNoOther
	if !c.hasOpenRequests() {
		return r
	}
	foreseen := c.foreseenObstacle(end, hasGap)
	r.Resumable = foreseen == ""
	r.HasBegunResponse = c.hasBegunResponse()
	if r.Position != session.AtBoundary {
		r.Obstacle = foreseen
	}
	return r
}

func (c *tracked) stage(st *conn.Progress) Stage {
	switch n := c.need(st); {
	case !n.isWanted:
		return NeedsNothing
	case !c.mayJoin(st), c.isRefusedEverywhere(n):
		return CannotJoin
	case c.attempt != nil:
		return c.attempt.stage
	case len(n.servers) == 0:
		return NoServer
	}
	return Waiting
}
