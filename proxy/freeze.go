package proxy

import (
	"context"
	"errors"
	"fmt"
	"time"

	"sttcp/proxy/conn"
	"sttcp/proxy/join"
	"sttcp/proxy/protocol/session"
)

// This file contains the orders about services.

// freeze freezes a service. If it has a session, its connections first stop at their next boundaries.
func (e *execution) freeze(ctx context.Context) error {
	s := e.group.services[e.command.Target]
	isFrozen := e.c.inLoop(func() bool { return e.group.state.Frozen(s.Index) })
	if s.Config.HasSession() && !isFrozen() {
		release, err := e.c.request(s, request{settles: true})
		if err != nil {
			return err
		}
		defer release()
		rest, err := e.waitFor(ctx, "until all connections are at a boundary", []*service{s}, whyUnsettled)
		if err != nil && !e.overrides(err) {
			e.conclude(rest, "Service %s is not frozen, and its clients continue. These connections have not reached a boundary. "+
				"With --yes, the freeze stops them where they are.", s.Name)
			return fmt.Errorf("freeze %s: %w", s.Name, err)
		}
	}
	if err := e.enforce(); err != nil {
		return err
	}
	if err := wait(ctx, "until all requests are answered", e.c.isQuiet(s)); err != nil || !s.Config.HasSession() {
		return e.unfinished(err)
	}
	rest, err := e.c.survey([]*service{s}, whyStuck)
	if rest.Count() > 0 {
		e.conclude(rest, "No other server can join these connections during the freeze.")
	}
	return e.unfinished(err)
}

// whyUnsettled selects the connections for which a freeze must wait.
func whyUnsettled(c surveyed) string {
	if c.State == conn.StateOpening || c.joins.IsSettled || !c.joins.IsFollowed && !c.mayBeFollowedSoon() {
		return ""
	}
	return c.joins.WhyUnsettled()
}

// whyStuck selects the connections of a frozen service that cannot get a new leg.
func whyStuck(c surveyed) string {
	switch {
	case c.State != conn.StateOpen || c.mayBeFollowedSoon():
		return ""
	case c.joins.WhyCannotJoin() == "" && c.joins.Position == session.NeedsClient:
		return c.joins.WhyUnsettled()
	}
	return c.joins.WhyCannotJoin()
}

// thaw ends a freeze. If the service has a session and one leg, its connections first move to servers that are up.
func (e *execution) thaw(ctx context.Context) error {
	s := e.group.services[e.command.Target]
	if !s.Config.HasSession() || s.Config.Stateful || s.Config.Legs != 1 {
		return e.enforce()
	}
	if err := e.confirmHealth(ctx, s); err != nil && !e.overrides(err) {
		return fmt.Errorf("thaw %s: %w; a freeze stays in force: repeat the command, or add --yes", s.Name, err)
	}
	release, err := e.c.request(s, request{order: join.Order{Kind: join.OrderMove}})
	if err != nil {
		return err
	}
	defer release()
	e.restartTimeout()
	_, err = e.waitFor(ctx, "until the connections have moved", []*service{s}, whyJoiningInFreeze)
	if err != nil && !errors.Is(err, errTimeout) {
		return fmt.Errorf("thaw %s: %w; a freeze stays in force", s.Name, err)
	}
	rest, surveyErr := e.c.survey([]*service{s}, whyNotMoved)
	if err := e.enforce(); err != nil {
		return err
	}
	if rest.Count() > 0 {
		e.conclude(rest, "Service %s continues, but these connections stay at a server that is not up, or that has closed them.", s.Name)
		return e.unfinished(fmt.Errorf("%d connections %w", rest.Count(), errNotMoved))
	}
	return e.unfinished(surveyErr)
}

var errNotMoved = errors.New("have not moved")

// confirmHealth has a service's servers checked, and waits until a new check has confirmed the state of each one. The
// operator may just have changed their roles.
func (e *execution) confirmHealth(ctx context.Context, s *service) error {
	since := time.Now()
	for server := range s.Servers {
		s.health.CheckNow(server)
	}
	for server := range s.Servers {
		isConfirmed := func() bool { return s.health.IsConfirmed(server, since) }
		if err := e.waitUntil(ctx, "until the health checks of "+s.Servers[server].Name+" agree", isConfirmed); err != nil {
			return err
		}
	}
	return nil
}

// whyJoiningInFreeze selects the connections that may get the leg that they need while their clients are stopped.
func whyJoiningInFreeze(c surveyed) string {
	needsClient := c.service.IsFrozen && c.joins.Position == session.NeedsClient
	if c.joins.IsUnderWay() && !needsClient {
		return c.joins.WhyNotJoined()
	}
	return ""
}

// whyNotMoved selects the connections with one leg that should be at another server.
func whyNotMoved(c surveyed) string {
	if c.State != conn.StateOpen || c.joins.Stage == join.NeedsNothing && c.service.IsUp(c.Legs[c.Primary]) {
		return ""
	}
	return c.joins.WhyNotJoined()
}
