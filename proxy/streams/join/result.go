package join

import (
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/conn"
)

// FailureReason is the reason why a join failed. Its value is the label in the metrics.
type FailureReason string

// The reasons why a join fails.
const (
	ServerRefuses        FailureReason = "refused"
	TimedOut             FailureReason = "timeout"
	OptionsDiffer        FailureReason = "tcp_options"
	NoPath               FailureReason = "no_path"
	ServerEnded          FailureReason = "server_closed"
	ResponseDiffers      FailureReason = "response_differs"
	TooSlow              FailureReason = "too_slow"
	NoBoundary           FailureReason = "no_boundary"
	Interrupted          FailureReason = "interrupted"
	FirstResponseDiffers FailureReason = "first_response_differs"
)

// Reasons maps each FailureReason to an explanation for operators.
var Reasons = map[FailureReason]string{
	ServerRefuses:        "the server refuses connections",
	TimedOut:             "the server did not answer in time",
	OptionsDiffer:        "the server lacks TCP timestamps or SACK, or has a smaller MSS",
	NoPath:               "the connection's addresses or its MSS are incompatible with the path to the server",
	ServerEnded:          "the server closed the new leg",
	ResponseDiffers:      "the server answered a replayed request differently",
	TooSlow:              "the server did not catch up with a response without Content-Length, ETag or Last-Modified, which may be a live feed",
	NoBoundary:           "the connection never paused between two requests",
	Interrupted:          "the session or the gateway changed during the join",
	FirstResponseDiffers: "the first response of the new leg differed",
}

// Result is the outcome of a join.
type Result struct {
	conn.ID
	Service, Server uint16
	Failure         FailureReason // empty if the join succeeded
	Difference      string        // if a resume failed with ResponseDiffers: "body", "status", or "header" and a name
	IsBalancing     bool          // the leg was for the next request of an HTTP connection, and nothing has failed
}

// JoinStage is the progress of a connection towards the new leg that it needs.
type JoinStage uint8

// The stages of a connection.
const (
	NeedsNothing JoinStage = iota
	CannotJoin             // Report.Obstacle or Report.Failure gives the reason
	NoServer               // no other server is up
	Waiting                // in a queue, or backing off after Report.Failure
	Connecting
	InReplay
	Replayed // waiting for a boundary, or for an operator's command to reach the point where the new leg is activated
)

// RiskReason is the reason why a session could not move to another server now. The zero value means that it could. There are
// few distinct values, so each service keeps a count per value, and the status need not visit every session.
type RiskReason struct {
	Obstacle session.JoinObstacle
	IsBound  bool          // a request is in flight that another server could not retry
	Failure  FailureReason // of the last join if it failed, or of the next join if it is expected to fail
}

// Counters are a service's join statistics since the daemon started.
type Counters struct {
	Joined        uint64
	Failed        map[FailureReason]uint64
	SavedRequests map[uint16]uint64 // requests that another server answered or continued, by the original server's ID
	Differences   ResumeMismatches
	Sessions      int                // connections currently tracked
	JournalBytes  int                // memory that these sessions use
	ConnsByStage  map[RiskReason]int // with one leg: number of sessions that could not move now, by reason

	Responses []session.ResponseCounts // only with HTTP: for each server, in the order of the service
}

// ResumeMismatches describes the resumes that failed because another server responded differently.
type ResumeMismatches struct {
	Count  uint64    `json:"count"`
	Last   string    `json:"last"` // see Result.Difference
	LastAt time.Time `json:"last_at"`
}

// countStanding adds change to the number of sessions with this RiskReason. Sessions that can move are not counted.
func (c *Counters) countStanding(riskReason RiskReason, change int) {
	if riskReason == (RiskReason{}) {
		return
	}
	c.ConnsByStage[riskReason] += change
	if c.ConnsByStage[riskReason] == 0 {
		delete(c.ConnsByStage, riskReason)
	}
}
