package inventory

import (
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/types/conn"
)

// JoinReader is the part of join.Joiner that inventories and the status read.
type JoinReader interface {
	Report(conn.ID) (join.Report, bool)
	Counters(service uint16) (join.Counters, bool)
}

// JoinReport describes the joins of a connection.
type JoinReport struct {
	join.Report
	HasSession bool // its service has session settings
	IsFollowed bool // the joiner tracks the connection; otherwise Report is empty
}

// Report returns the JoinReport for a service's connection.
func (source ConnSources) Report(s *state.Service, id conn.ID) JoinReport {
	r := JoinReport{HasSession: s.Config.HasSession()}
	if r.HasSession {
		r.Report, r.IsFollowed = source.Joins.Report(id)
	}
	return r
}

// NoSession is the reason why a connection of a service without a session cannot join.
const NoSession = "its service has no session settings, so the client must reconnect to get another server"

// WhyCannotJoin returns why no server can join the connection now, or "" if no obstacle is known.
func (r JoinReport) WhyCannotJoin() string {
	switch {
	case !r.HasSession:
		return NoSession
	case !r.IsFollowed:
		return "the gateway does not follow its stream"
	case r.Obstacle != "":
		return string(r.Obstacle)
	case r.Stage == join.CannotJoin && r.Failure != "":
		return join.Reasons[r.Failure]
	case r.Stage == join.CannotJoin:
		return "no remaining server can take over its session"
	}
	return ""
}

// WhyNotJoined returns why a connection that is missing a leg has not received a new one yet.
func (r JoinReport) WhyNotJoined() string {
	switch why := r.WhyCannotJoin(); {
	case why != "":
		return why
	case r.Stage == join.NoServer:
		return "no other server is up"
	case r.Stage == join.NeedsNothing:
		return "no server is available to join it"
	case r.Position != session.AtBoundary:
		return r.WhyBusy()
	case r.Failure != "":
		return join.Reasons[r.Failure]
	}
	return "its join is not complete"
}

// WhyBusy returns why a connection is not idle at a boundary.
func (r JoinReport) WhyBusy() string {
	switch {
	case !r.IsFollowed:
		return "it is busy, and the gateway does not follow its stream"
	case r.Position == session.NeedsClient:
		return "it is in the middle of a request, a login or a transaction"
	case r.Position == session.AwaitsResponse:
		return "it is waiting for a response"
	}
	return "it has not become idle"
}

// IsUnderWay reports whether the connection needs a leg, and may get one without operator action.
func (r JoinReport) IsUnderWay() bool {
	return r.Stage == join.Waiting || r.Stage == join.Connecting || r.Stage == join.InReplay || r.Stage == join.Replayed
}
