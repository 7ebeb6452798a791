package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sttcp/proxy/conn"
	"sttcp/proxy/join"
	"sttcp/proxy/servers"
	"sttcp/proxy/status"
)

// This file contains the orders about servers.

// takeOut carries out drain or maint as far as the group decides about it.
func (e *execution) takeOut(ctx context.Context) error {
	if err := e.enforce(); err != nil {
		return err
	}
	hasDecided := e.c.inLoop(func() bool { return !e.group.state.Deciding() })
	if err := wait(ctx, "until another server has replaced "+e.order.Name, hasDecided); err != nil {
		return e.unfinished(err)
	}
	return e.c.call(func() error {
		if e.group.state.ConcernsData(e.command) && !e.group.isStale(e.command) {
			return fmt.Errorf("%s %s: the order was cancelled: %w", e.order.Action, e.order.Name, servers.ErrLastServer)
		}
		return nil
	})
}

// drain takes a server out, and waits until no connection needs it.
func (e *execution) drain(ctx context.Context) error {
	if err := e.takeOut(ctx); err != nil {
		return err
	}
	all := e.concerned()
	if err := e.leaveIdle(ctx, all); err != nil {
		return e.unfinished(err)
	}
	awaited := slices.DeleteFunc(slices.Clone(all), func(s *service) bool { return e.order.Timeout == 0 && !s.Config.HasSession() })
	_, waitErr := e.waitFor(ctx, "until no connection needs "+e.order.Name, awaited, e.whyNeedsServer)
	if waitErr != nil && !errors.Is(waitErr, errTimeout) {
		return e.unfinished(waitErr)
	}
	rest, err := e.c.survey(all, e.whyNeedsServer)
	switch {
	case err != nil:
		return e.unfinished(err)
	case rest.Count() == 0:
		e.conclude(rest, "No connection needs %s: it is safe to stop it.", e.order.Name)
		return nil
	case waitErr == nil && len(awaited) == len(all):
		waitErr = errors.New("a connection has just begun to need the server")
	}
	e.conclude(rest, "It is not safe to stop %s yet: these connections would be lost. "+
		"To wait for them, repeat the command with --timeout.", e.order.Name)
	return e.unfinished(waitErr)
}

// leaveIdle makes idle connections drop their legs at the order's server if their other server can continue them. Otherwise
// their clients would get the server's goodbye when it stops. Busy connections leave it at their next request. The Joiner
// handles a service with a session and two legs, and the worker one with SSH.
func (e *execution) leaveIdle(ctx context.Context, services []*service) error {
	services = slices.DeleteFunc(slices.Clone(services), func(s *service) bool {
		joinerDropsLegs := s.Config.HasSession() && s.Config.Legs == 2
		return s.Config.Stateful || joinerDropsLegs || s.Config.SSH != nil
	})
	if len(services) > 0 && !sleep(ctx, restFor) { // a connection that has just got its last answer is idle then
		return context.Cause(ctx)
	}
	var sendErr error
	err := e.c.eachSurveyed(services, func(c surveyed) {
		if !c.HasTwoLegs() || !isAtRest(c.Conn) || e.whyNeedsServer(c) != "" {
			return
		}
		state, exists := e.c.datapath.Progress(c.ID)
		for i, leg := range state.Legs {
			if exists && leg.Up && leg.Server == c.service.Servers[e.command.Target].ID {
				sendErr = cmp.Or(sendErr, e.c.datapath.SendCommand(c.ID, conn.Command{Kind: conn.CommandLeave, Leg: i}))
			}
		}
	})
	return cmp.Or(err, sendErr)
}

// toleratedByOperator are the risks that do not keep drain, maint and ready from calling a connection safe. The
// configuration accepts the first, no wait would remove the second, and a closing connection fails over like an open one.
var toleratedByOperator = []status.RiskKind{status.ServiceUnverified, status.DigestsRestarted, status.Closing}

// riskOf returns what a connection risks if the order's server stops now.
func (e *execution) riskOf(s *status.ServiceState, c conn.Conn, joins status.JoinReport) status.Risk {
	return s.Risk(c, joins, s.Servers[e.command.Target].ID, toleratedByOperator...)
}

// whyNeedsServer selects the connections that would be lost with the order's server.
func (e *execution) whyNeedsServer(c surveyed) string {
	return c.explain(e.riskOf(c.service, c.Conn, c.joins))
}

// costOfMaint returns what a maint does to the connections of each stateless service, and whether it closes any. For other
// orders it returns nothing.
func (e *execution) costOfMaint(census status.Census, loads [][]servers.Load) (cost []string, closesConnections bool) {
	if e.order.Action != servers.MaintServer {
		return nil, false
	}
	stateless := slices.DeleteFunc(e.concerned(), func(s *service) bool { return s.Config.Stateful })
	states, err := e.c.statesOf(stateless)
	if err != nil {
		return nil, false // the Controller is closed, so the order's next step fails
	}
	closed := map[uint16]int{}
	census(func(c conn.Conn, n int) {
		if s := states[c.Service]; s != nil && e.riskOf(s, c, status.JoinReport{}).Exists() { // no session can avert a maint
			closed[s.ID] += n
		}
	})
	for _, s := range stateless {
		cost = append(cost, describeMaint(s, e.command.Target, loads[s.Index][e.command.Target].Legs, closed[s.ID]))
	}
	return cost, len(closed) > 0
}

// describeMaint returns the cost of a maint for a service that has so many legs at the server, and loses so many connections.
func describeMaint(s *service, server, legs, closed int) string {
	name := s.Servers[server].Name
	text := fmt.Sprintf("Service %s: %d connections continue without %s; ", s.Name, max(0, legs-closed), name)
	if drainMovesThem := s.Config.Legs == 1 && s.Config.HasSession(); drainMovesThem && closed > 0 {
		return text + fmt.Sprintf("%d are closed, because maint moves none. To move them, first run sttcp server drain %s/%s.", closed, s.Name, name)
	}
	return text + fmt.Sprintf("%d that no other server can continue are closed.", closed)
}

// concerned returns the services that an order about a server concerns.
func (e *execution) concerned() (services []*service) {
	_ = e.c.call(func() error { // after Close there are none, and the order's next step fails
		for _, i := range e.group.state.Concerned(e.command) {
			services = append(services, e.group.services[i])
		}
		return nil
	})
	return services
}

// promote makes a server primary although it lacks data.
func (e *execution) promote(ctx context.Context) error {
	if err := e.enforce(); err != nil {
		return err
	}
	isInSync := e.c.inLoop(func() bool { return !e.group.isStale(e.command) })
	return e.unfinished(wait(ctx, "until "+e.order.Name+" is in sync", isInSync))
}

// ready puts a server into use again, and waits until it has joined the connections that it can join.
func (e *execution) ready(ctx context.Context) (err error) {
	defer func() { err = e.withFrozen(err) }()
	// A server that was started during the freeze may not have been checked yet.
	isChecked := e.c.inLoop(func() bool { return !e.group.state.AwaitsCheck(e.command) })
	if err := e.waitUntil(ctx, "until "+e.order.Name+" passes its health checks", isChecked); err != nil {
		return fmt.Errorf("ready %s: %w", e.order.Name, err)
	}
	if wouldReturn := e.c.inLoop(func() bool { return e.group.state.WouldReturn(e.command) }); wouldReturn() {
		err = e.bringBack(ctx)
	} else {
		err = e.enforce()
	}
	if err != nil {
		return err
	}
	if err := e.confirmUp(ctx); err != nil {
		return e.unfinished(err)
	}
	if err := e.waitForBackups(ctx); err != nil {
		return e.unfinished(err)
	}
	return e.unfinished(e.confirmUp(ctx)) // the servers may have differed meanwhile
}

// withFrozen adds to an error which services of the order's group are frozen, because their clients go on waiting.
func (e *execution) withFrozen(err error) error {
	if err == nil {
		return nil
	}
	_ = e.c.call(func() error { // after Close the error stays as it is
		for _, s := range e.group.services {
			if e.group.state.Frozen(s.Index) {
				err = fmt.Errorf("%w. Service %s is still frozen: its clients wait; to give up, run sttcp service thaw %[2]s", err, s.Name)
			}
		}
		return nil
	})
	return err
}

// readyRemedies say what to do about a stateful server that is not up after the order ready.
var readyRemedies = map[servers.State]string{
	servers.Down:  "Start it, and repeat this command",
	servers.Stale: "Freeze its services, copy the data again, and repeat this command",
	servers.Doubtful: "Remove the cause: for example, the server may still be a replica that refuses writes. " +
		"Then freeze its services, copy the data again, and repeat this command with --yes",
}

// confirmUp returns an error with the reason and a remedy, unless the order's server is up for its stateful services.
func (e *execution) confirmUp(ctx context.Context) error {
	stateful := slices.DeleteFunc(e.concerned(), func(s *service) bool { return !s.Config.Stateful })
	if _, err := e.findFailing(ctx, stateful); err != nil {
		return err
	}
	return e.c.call(func() error {
		for _, s := range stateful {
			if now := e.group.state.Status(s.Index, e.command.Target); now.State != servers.Up {
				return fmt.Errorf("server %s is %s for service %s (%s). %s",
					e.order.Name, now.State, s.Name, now.Reason, readyRemedies[now.State])
			}
		}
		return nil
	})
}

// bringBack makes a stale server return. Its services are frozen, and it has a copy of the data. The server first gets the
// logins of the open connections, which changes nothing that a failure would have to undo.
func (e *execution) bringBack(ctx context.Context) error {
	name, server, stateful := e.order.Name, e.command.Target, e.group.statefulServices()
	withSession := slices.DeleteFunc(slices.Clone(stateful), func(s *service) bool { return !s.Config.HasSession() })
	for _, s := range stateful { // the plane would report a server that still counts as down at the first request
		isUp := e.c.inLoop(func() bool { return !s.health.IsDown(server) && !e.group.state.IsDown(s.Index, server) })
		if err := e.waitUntil(ctx, "until "+name+" passes its health checks", isUp); err != nil {
			return fmt.Errorf("ready %s: %w", name, err)
		}
	}
	for _, s := range withSession {
		release, err := e.c.request(s, request{order: join.Order{Kind: join.OrderReplay, Server: s.Servers[server].ID}})
		if err != nil {
			return err
		}
		defer release()
	}
	rest, err := e.waitFor(ctx, "until "+name+" has the logins of the open connections", withSession, whyNotReplayed)
	if err != nil && !e.overrides(err) {
		e.conclude(rest, "Server %s is still stale, and the freeze goes on. It has not got the sessions of these connections. "+
			"With --yes, the command closes them.", name)
		return fmt.Errorf("ready %s: %w", name, err)
	}
	if err := e.enforce(); err != nil {
		return err
	}
	return e.waitForReturn(ctx)
}

// whyNotReplayed selects the connections whose logins a returning server is still to get.
func whyNotReplayed(c surveyed) string {
	if c.joins.Stage == join.Replayed {
		return ""
	}
	return whyJoiningInFreeze(c)
}

// waitForReturn waits for the end of the return that the order has begun, and lists the connections that it has closed.
func (e *execution) waitForReturn(ctx context.Context) error {
	var r *serverReturn
	if err := e.c.call(func() error { r = e.group.lastReturn; return nil }); err != nil || r == nil {
		return err
	}
	if err := wait(ctx, "until "+e.order.Name+" is in sync", r.hasEnded); err != nil {
		return e.unfinished(err)
	}
	if r.closed.Count() > 0 {
		e.conclude(r.closed, "Server %s could not join %d connections of stateful services, so they were closed.",
			e.order.Name, r.closed.Count())
	}
	if isInSync := e.c.inLoop(func() bool { return !e.group.isStale(e.command) }); !isInSync() {
		return fmt.Errorf("ready %s: its return was cancelled, because it has failed or the freeze has ended; copy the data again",
			e.order.Name)
	}
	if r.closed.Count() == 0 {
		e.conclude(r.closed, "No connection was closed.")
	}
	return nil
}

// waitForBackups waits until the order's server is up for its stateless services, and has joined the connections that it can.
func (e *execution) waitForBackups(ctx context.Context) error {
	name := e.order.Name
	stateless := slices.DeleteFunc(e.concerned(), func(s *service) bool { return s.Config.Stateful })
	awaited := slices.DeleteFunc(slices.Clone(stateless), func(s *service) bool {
		return e.order.Timeout == 0 && !(s.Config.HasSession() && s.Config.Legs == 2)
	})
	if len(stateless) == 0 {
		return nil
	}
	e.restartTimeout()
	if err := e.waitUntilUp(ctx, awaited); err != nil {
		return err
	}
	failing, err := e.findFailing(ctx, stateless)
	if err != nil {
		return err
	}
	if failing != nil {
		e.conclude(status.Remainder{}, "Server %s fails the health checks of service %s, and gets connections when it passes them. "+
			"To wait for that, repeat the command with --timeout.", name, failing.Name)
		return nil
	}
	_, waitErr := e.waitFor(ctx, "until "+name+" has joined the open connections", awaited, whyJoining)
	rest, err := e.c.survey(stateless, whyUnprotected)
	switch {
	case rest.Count() > 0:
		e.conclude(rest, "%d connections have no backup that could continue them, so it is not safe yet to stop their server.",
			rest.Count())
	case waitErr == nil && err == nil && len(awaited) > 0: // only then has a new check found the server up
		e.conclude(rest, "Server %s is up, and no connection waits for it: it is safe to go on.", name)
	}
	return cmp.Or(waitErr, err)
}

// waitUntilUp waits until a new health check has found the order's server up for some services.
func (e *execution) waitUntilUp(ctx context.Context, services []*service) error {
	server, since := e.command.Target, time.Now()
	for _, s := range services {
		s.health.CheckNow(server)
		countsAsUp := e.c.inLoop(func() bool { return e.group.state.Status(s.Index, server).State == servers.Up })
		isUp := func() bool { return s.health.IsConfirmed(server, since) && countsAsUp() }
		if err := e.waitUntil(ctx, "until "+e.order.Name+" passes its health checks for service "+s.Name, isUp); err != nil {
			return err
		}
	}
	return nil
}

// findFailing returns the first service for which the order's server is down, or nil. A server that has just been started
// is still on its way up, so it waits for the checks.
func (e *execution) findFailing(ctx context.Context, services []*service) (*service, error) {
	server, since := e.command.Target, time.Now()
	for _, s := range services {
		isDown := e.c.inLoop(func() bool { return e.group.state.IsDown(s.Index, server) })
		if !isDown() {
			continue
		}
		s.health.CheckNow(server)
		isConfirmed := func() bool { return s.health.IsConfirmed(server, since) }
		if err := e.waitUntil(ctx, "until the health checks of "+e.order.Name+" agree", isConfirmed); err != nil {
			return nil, err
		}
		if isDown() {
			return s, nil
		}
	}
	return nil, nil
}

// whyJoining selects the connections that may get the leg that they need.
func whyJoining(c surveyed) string {
	if c.joins.IsUnderWay() {
		return c.joins.WhyNotJoined()
	}
	hasNewBackup := c.joins.Joins > 0
	if hasNewBackup && c.service.Risk(c.Conn, c.joins, status.AnyServer).Kind == status.Unconfirmed {
		return "its new backup is catching up"
	}
	return ""
}

// whyUnprotected selects the open connections that should have a backup, but would not survive the loss of a server.
func whyUnprotected(c surveyed) string {
	if c.State != conn.StateOpen || c.service.Config.Legs == 1 {
		return ""
	}
	tolerated := []status.RiskKind{status.ServiceUnverified, status.DigestsRestarted, status.Disputed}
	return c.explain(c.service.Risk(c.Conn, c.joins, status.AnyServer, tolerated...))
}
