package inventory

import (
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/types/conn"
)

// This file answers the questions that operator commands ask about one connection: is it idle, is a request still running, and
// can a server join it?
//
// The answers combine two sources. The data plane knows each connection's packets and sequence numbers (conn.Conn). The joiner
// (package join) adds servers to open connections. To do so it parses copies of a connection's payload, called taps, and thus
// knows whether the connection is at a boundary, that is, between requests and outside any transaction. A connection that the
// joiner parses is "followed". Only services with the `session` key have followed connections.
//
// For example, suppose that a database client has sent BEGIN and received the response. IsAtRest is true a moment later, and
// AwaitsResponse is false. But no server can join until the client sends COMMIT, which a freeze holds back, so
// WhyJoiningInFreeze does not select the connection while its service is frozen.

// Connection combines the data plane's view of a connection with its service's state and the joiner's report.
type Connection struct {
	conn.Conn
	Service *state.Service // shadows Conn.Service, which is only an ID
	Joins   JoinReport     // read just after Conn, so it may be slightly newer
}

// withBridge shows the source of a bridge as the connection's primary. The data plane still has the leg that was given up, but the
// client now depends on that source.
func (c Connection) withBridge() Connection {
	if c.Joins.HasBridge && c.HasPrimary() {
		c.Legs, c.Primary = []conn.Leg{{Server: c.Joins.BridgeSource, Up: true}}, 0
	}
	return c
}

const (
	// RestFor is how long a connection must go without packets to be considered idle.
	RestFor = 100 * time.Millisecond
	// tapDelay is how long a tap may take to travel from the data plane to the joiner on a busy host.
	tapDelay = time.Second
)

// IsAtRest reports whether the connection is idle and its primary has acknowledged everything that the client sent.
func (c Connection) IsAtRest() bool {
	return c.Silence >= RestFor && c.HasPrimary() && !conn.Before(c.Legs[c.Primary].Acked, c.RequestEnd)
}

// MayBeFollowedSoon reports whether the joiner does not follow the connection yet, but may be about to: the connection was
// active so recently that its first tap may still be on the way. Commands wait for such a connection instead of treating it as
// one that no server can join.
func (c Connection) MayBeFollowedSoon() bool {
	return c.Joins.HasSession && !c.Joins.IsFollowed && c.Silence < tapDelay
}

// WhyJoiningInFreeze is a Selector for the connections whose pending join is worth waiting for during a freeze. It skips a
// connection that needs more data from its client to reach a boundary, because the freeze holds that data back.
func WhyJoiningInFreeze(c Connection) string {
	needsClient := c.Service.IsFrozen && c.Joins.Position == session.NeedsClient
	if c.Joins.IsUnderWay() && !needsClient {
		return c.Joins.WhyNotJoined()
	}
	return ""
}

// Explain describes a risk of the connection for operators, followed by the reason why no join has removed the risk, if there
// is one. An example is "it has only one server; no other server is up". Explain returns "" if there is no risk.
func (c Connection) Explain(risk Risk) string {
	hasNewsOfJoins := c.Joins.HasSession && (c.Joins.Stage != join.NeedsNothing || c.Joins.WhyCannotJoin() != "")
	if risk.Exists() && hasNewsOfJoins && !risk.Kind.ExplainsJoins() {
		return risk.Sentence() + "; " + c.Joins.WhyNotJoined()
	}
	return risk.Sentence()
}

// AwaitsResponse reports whether the primary may still be working on the client's last request. The data plane only sees that no
// response has followed the client's last data. If the joiner has found the connection at a boundary, no response is due.
func (c Connection) AwaitsResponse() bool {
	isAtBoundary := c.Joins.IsFollowed && c.Joins.Position == session.AtBoundary
	return c.Unanswered && !isAtBoundary && c.HasPrimary() && c.Legs[c.Primary].IsOpen()
}
