package proxy

import (
	"context"
	"fmt"
	"slices"

	"sttcp/proxy/datapath"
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
	awaited := slices.DeleteFunc(slices.Clone(all), func(s *service) bool { return e.order.Timeout == 0 && !s.hasSession() })
	_, waitErr := e.waitFor(ctx, "until no connection needs "+e.order.Name, func() (status.Remainder, error) { return e.needing(awaited) })
	rest, err := e.needing(all)
	switch {
	case err != nil:
		return e.unfinished(err)
	case rest.Count() == 0 && waitErr == nil:
		e.conclude(rest, "No connection needs %s: it is safe to stop it.", e.order.Name)
	case rest.Count() > 0:
		e.conclude(rest, "It is not safe to stop %s yet: these connections would be lost. "+
			"To wait for them, repeat the command with --timeout.", e.order.Name)
	}
	return e.unfinished(waitErr)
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

// needing returns those connections of some services that would be lost with the order's server.
func (e *execution) needing(services []*service) (rest status.Remainder, err error) {
	states := map[uint16]*status.ServiceState{}
	err = e.c.call(func() error {
		for _, s := range services {
			state := s.state()
			states[s.ID] = &state
		}
		return nil
	})
	if err != nil || len(services) == 0 {
		return rest, err
	}
	err = e.c.eachConnection(func(conn datapath.Connection) {
		if s := states[conn.Service]; s != nil {
			if why := s.WhyNeeds(conn, e.command.Target); why != "" {
				rest.Add(s.Name, why, conn.Client)
			}
		}
	})
	return rest, err
}

// bringIn carries out ready or promote as far as the group decides about it.
func (e *execution) bringIn(ctx context.Context) error {
	if err := e.enforce(); err != nil {
		return err
	}
	isInSync := e.c.inLoop(func() bool { return !e.group.isStale(e.command) })
	return e.unfinished(wait(ctx, "until "+e.order.Name+" is in sync", isInSync))
}

func (e *execution) ready(ctx context.Context) error { return e.bringIn(ctx) }

func (e *execution) freeze(ctx context.Context) error {
	if err := e.enforce(); err != nil {
		return err
	}
	return e.unfinished(wait(ctx, "until all requests are answered", e.c.isQuiet(e.group.services[e.command.Target])))
}

func (e *execution) thaw(context.Context) error { return e.enforce() }

func (s *service) hasSession() bool { return false }
