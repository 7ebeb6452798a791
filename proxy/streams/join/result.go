package join

import (
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/conn"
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

// Standing is the reason why a session could not move to another server now. The zero value means that it could. There are
// few distinct values, so each service keeps a count per value, and the status need not visit every session.
type Standing struct {
	Obstacle session.Obstacle
	IsBound  bool   // a request is under way that another server could not repeat
	Failure  Reason // of the last join, if that has failed, or of the next join, if that is expected to fail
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

// countStanding adds change to the number of sessions with this standing. Sessions that can move are not counted.
func (c *Counters) countStanding(standing Standing, change int) {
	if standing == (Standing{}) {
		return
	}
	c.Standings[standing] += change
	if c.Standings[standing] == 0 {
		delete(c.Standings, standing)
	}
}
