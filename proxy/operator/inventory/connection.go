package inventory

import (
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/types/conn"
)

// Connection is a connection with all that the gateway knows about it.
type Connection struct {
	conn.Conn
	Service *state.Service // in place of its ID
	Joins   JoinReport     // a moment younger than the rest
}

const (
	// RestFor is the time without packets after which a connection counts as idle.
	RestFor = 100 * time.Millisecond
	// tapDelay is the time that a tap may need to reach the joiner on a busy host.
	tapDelay = time.Second
)

// IsAtRest reports whether the connection is idle, and its primary has acknowledged all data of the client.
func (c Connection) IsAtRest() bool {
	return c.Silence >= RestFor && c.HasPrimary() && !conn.Before(c.Legs[c.Primary].Acked, c.RequestEnd)
}

// MayBeFollowedSoon reports whether the connection's first tap may still be on its way to the joiner.
func (c Connection) MayBeFollowedSoon() bool {
	return c.Joins.HasSession && !c.Joins.IsFollowed && c.Silence < tapDelay
}

// WhyJoiningInFreeze is a Selector for the connections whose pending join can complete during a freeze, because it needs no
// further data from the client.
func WhyJoiningInFreeze(c Connection) string {
	needsClient := c.Service.IsFrozen && c.Joins.Position == session.NeedsClient
	if c.Joins.IsUnderWay() && !needsClient {
		return c.Joins.WhyNotJoined()
	}
	return ""
}

// Explain returns the sentence of a risk of the connection, and why no join has removed it. It returns "" if there is no risk.
func (c Connection) Explain(risk Risk) string {
	hasNewsOfJoins := c.Joins.HasSession && (c.Joins.Stage != join.NeedsNothing || c.Joins.WhyCannotJoin() != "")
	if risk.Exists() && hasNewsOfJoins && !risk.Kind.ExplainsJoins() {
		return risk.Sentence() + "; " + c.Joins.WhyNotJoined()
	}
	return risk.Sentence()
}

// AwaitsResponse reports whether the last request may still be running. A session that is followed knows that better than
// the data plane.
func (c Connection) AwaitsResponse() bool {
	isAtBoundary := c.Joins.IsFollowed && c.Joins.Position == session.AtBoundary
	return c.Unanswered && !isAtBoundary && c.HasPrimary() && c.Legs[c.Primary].IsOpen()
}
