package proxy

import (
	"context"
	"time"

	"sttcp/proxy/conn"
	"sttcp/proxy/join"
	"sttcp/proxy/status"
)

// surveyed is a connection with all that an order needs to know about it.
type surveyed struct {
	conn.Conn
	service *status.ServiceState
	joins   status.JoinReport // a moment younger than Connection
}

// tapDelay is the time that a tap may need to reach the Joiner on a busy host.
const tapDelay = time.Second

// mayBeFollowedSoon reports whether the connection's first tap may still be on its way to the Joiner.
func (c surveyed) mayBeFollowedSoon() bool {
	return c.joins.HasSession && !c.joins.IsFollowed && c.Idle < tapDelay
}

// explain returns the sentence of a risk, and why no join has removed it. It returns "" if there is no risk.
func (c surveyed) explain(risk status.Risk) string {
	hasNewsOfJoins := c.joins.HasSession && (c.joins.Stage != join.NeedsNothing || c.joins.WhyCannotJoin() != "")
	if risk.Exists() && hasNewsOfJoins && !risk.Kind.ExplainsJoins() {
		return risk.Sentence() + "; " + c.joins.WhyNotJoined()
	}
	return risk.Sentence()
}

// selector returns why a connection keeps an order from its aim, as a phrase for operators, or "" if it does not.
type selector func(surveyed) (why string)

// statesOf returns a copy of the state of some services, by their IDs.
func (c *Controller) statesOf(services []*service) (map[uint16]*status.ServiceState, error) {
	states := map[uint16]*status.ServiceState{}
	err := c.call(func() error {
		for _, s := range services {
			state := s.state()
			states[s.ID] = &state
		}
		return nil
	})
	return states, err
}

// eachSurveyed calls do for the connections of some services.
func (c *Controller) eachSurveyed(services []*service, do func(surveyed)) error {
	states, err := c.statesOf(services)
	if err != nil || len(services) == 0 {
		return err
	}
	return c.eachConnectionWith(c.surveyFor(services), func(connection conn.Conn) {
		if s := states[connection.Service]; s != nil && len(connection.Legs) > 0 {
			do(surveyed{Conn: connection, service: s, joins: status.ReportOf(c.joiner, s.Service, connection)})
		}
	})
}

// survey returns the selected connections of some services.
func (c *Controller) survey(services []*service, why selector) (selected status.Remainder, err error) {
	err = c.eachSurveyed(services, func(conn surveyed) {
		if reason := why(conn); reason != "" {
			selected.Add(conn.service.Name, reason, conn.Client)
		}
	})
	return selected, err
}

// pauseAfterWalk waits before the next walk through all connections, so long that many connections leave time for other
// work. It returns false if ctx has ended before.
func pauseAfterWalk(ctx context.Context, walkBegan time.Time) bool {
	return sleep(ctx, max(pollEvery, 2*time.Since(walkBegan)))
}
