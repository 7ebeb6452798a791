package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"sttcp/proxy/servers"
	"sttcp/proxy/status"
)

// ErrUnknown means that the configuration has no service or server with the given name.
var ErrUnknown = errors.New("not configured")

var (
	errAmbiguous = errors.New("several services have a server with this name")
	errTimeout   = errors.New("timed out")
)

// Order is an operator's command about a service or a server.
type Order struct {
	Action    servers.Action
	Name      string // of the service or the server; a server's name can be SERVICE/SERVER
	Confirmed bool
	// Timeout limits how long the order waits for connections to settle, join, move or end. With 0 it is DefaultTimeout,
	// and the order does not wait for the connections of a service without a session, because they may stay for days.
	Timeout  time.Duration
	Progress func(status.Progress) // is called by the goroutine that calls Controller.Order; may be nil
}

// LongestDefaultTimeout is the highest result of DefaultTimeout.
const LongestDefaultTimeout = 30 * time.Second

// DefaultTimeout returns the default of Order.Timeout. It is shorter for orders during which clients wait.
func DefaultTimeout(action servers.Action) time.Duration {
	if action == servers.FreezeService || action == servers.ThawService {
		return 10 * time.Second
	}
	return LongestDefaultTimeout
}

// execution is an order that is being carried out. Its methods run in the caller of Controller.Order.
type execution struct {
	c        *Controller
	order    Order
	group    *group
	command  servers.Command
	deadline time.Time // for waitFor and waitUntil
	outcome  status.Outcome
}

// Order carries out an order, and waits until it has reached its aim. If the order needs a confirmation and lacks it,
// Order changes nothing, and the error contains the consequences. After an error, Outcome.Unfinished says whether the
// order is in force.
func (c *Controller) Order(ctx context.Context, o Order) (status.Outcome, error) {
	e, err := c.newExecution(o)
	if err != nil {
		return status.Outcome{}, err
	}
	switch o.Action {
	case servers.FreezeService:
		err = e.freeze(ctx)
	case servers.ThawService:
		err = e.thaw(ctx)
	case servers.DrainServer:
		err = e.drain(ctx)
	case servers.MaintServer:
		err = e.takeOut(ctx)
	case servers.ReadyServer:
		err = e.ready(ctx)
	case servers.PromoteServer:
		err = e.promote(ctx)
	}
	return e.outcome, err
}

func (c *Controller) newExecution(o Order) (e *execution, err error) {
	e = &execution{c: c, order: o, command: servers.Command{Action: o.Action, Name: o.Name, Confirmed: o.Confirmed}}
	e.restartTimeout()
	if o.Action == servers.FreezeService || o.Action == servers.ThawService {
		e.group, e.command.Target, err = c.findService(o.Name)
	} else {
		e.group, e.command.Target, err = c.findServer(e.command)
	}
	if err != nil {
		return nil, err
	}
	if e.group.vip.isStandby.Load() {
		return nil, fmt.Errorf("%s %s: this gateway is a standby: %s", o.Action, o.Name, e.group.vip.whereToOrder())
	}
	return e, nil
}

// restartTimeout gives the following waits the order's whole timeout. An order does that at most twice.
func (e *execution) restartTimeout() {
	e.deadline = time.Now().Add(cmp.Or(e.order.Timeout, DefaultTimeout(e.order.Action)))
}

// overrides reports whether the operator wants to go on although a wait has failed.
func (e *execution) overrides(err error) bool { return e.order.Confirmed && errors.Is(err, errTimeout) }

// enforce passes the command to the group, and reports its cost.
func (e *execution) enforce() error {
	survey := e.c.surveyFor(e.group.services)
	if err := survey.Err(); err != nil && !e.order.Confirmed {
		return fmt.Errorf("%s %s: the cost for SSH connections is unknown: %w. Use --yes to go on", e.order.Action, e.order.Name, err)
	}
	census := e.c.censusWith(survey)
	loads := e.c.loadsIn(census, e.group, &tally{})
	cost, closesConnections := e.costOfMaint(census, loads)
	err := e.c.call(func() error {
		costForServers, err := e.c.command(e.group, e.command, loads, closesConnections)
		cost = append(costForServers, cost...)
		return err
	})
	switch {
	case errors.Is(err, servers.ErrUnconfirmed):
		return fmt.Errorf("%w. %s Use --yes to confirm", err, strings.Join(cost, " "))
	case err != nil:
		return err
	}
	e.outcome.Cost = cost
	e.report(status.Progress{Cost: cost})
	return nil
}

func (e *execution) report(p status.Progress) {
	if e.order.Progress != nil {
		e.order.Progress(p)
	}
}

// unfinished marks the order as unfinished if err is not nil, and returns err with this fact.
func (e *execution) unfinished(err error) error {
	if err == nil {
		return nil
	}
	e.outcome.Unfinished = true
	return fmt.Errorf("the command is in force; %w", err)
}

// command passes a command to a group, unless it needs a confirmation, and returns its cost. It runs in the loop.
func (c *Controller) command(g *group, command servers.Command, loads [][]servers.Load, closesConnections bool) (cost []string, err error) {
	if cost, err = g.state.Cost(command, loads); err != nil {
		return nil, err
	}
	if closesConnections && !command.Confirmed {
		return cost, fmt.Errorf("%s %s: %w", command.Action, command.Name, servers.ErrUnconfirmed)
	}
	effects, err := g.state.Do(time.Now(), command)
	c.carryOut(g, effects)
	return cost, err
}

// stepTimeout limits a wait for something that does not depend on clients, such as a decision.
const stepTimeout = 20 * time.Second

// wait waits until done returns true, at most for stepTimeout. `what` describes this condition for the error.
func wait(ctx context.Context, what string, done func() bool) error {
	ctx, cancel := context.WithTimeoutCause(ctx, stepTimeout, errTimeout)
	defer cancel()
	if poll(ctx, done) != nil {
		return fmt.Errorf("wait %s: %w", what, context.Cause(ctx))
	}
	return nil
}

// waitUntil waits until done returns true, at most until the order's deadline. `what` describes this condition. After the
// deadline, the error wraps errTimeout.
func (e *execution) waitUntil(ctx context.Context, what string, done func() bool) error {
	if done() {
		return nil
	}
	e.report(status.Progress{Waiting: what})
	ctx, cancel := context.WithDeadlineCause(ctx, e.deadline, errTimeout)
	defer cancel()
	if poll(ctx, done) != nil {
		return fmt.Errorf("wait %s: %w", what, context.Cause(ctx))
	}
	return nil
}

// progressEvery is the minimum time between two reports of progress.
const progressEvery = time.Second

// waitFor waits until no connection of some services is pending, at most until the order's deadline, and reports the
// progress. `what` describes this condition. It returns the pending connections. After the deadline, the error wraps errTimeout.
func (e *execution) waitFor(ctx context.Context, what string, services []*service, pending selector) (status.Remainder, error) {
	ctx, cancel := context.WithDeadlineCause(ctx, e.deadline, errTimeout)
	defer cancel()
	var reportedAt time.Time
	for reported := 0; ; {
		began := time.Now()
		rest, err := e.c.survey(services, pending)
		switch {
		case err != nil:
			return rest, fmt.Errorf("wait %s: %w", what, err)
		case e.group.vip.isStandby.Load(): // its connections are no longer listed here
			return rest, fmt.Errorf("wait %s: this gateway has become a standby: %s", what, e.group.vip.whereToOrder())
		case rest.Count() == 0:
			return rest, nil
		case rest.Count() != reported && time.Since(reportedAt) >= progressEvery:
			reported, reportedAt = rest.Count(), time.Now()
			e.report(status.Progress{Waiting: fmt.Sprintf("%s: %d to go", what, reported)})
		}
		if !pauseAfterWalk(ctx, began) {
			return rest, fmt.Errorf("wait %s: %w", what, context.Cause(ctx))
		}
	}
}

// conclude adds a sentence to the summary of the outcome, and the connections that it mentions.
func (e *execution) conclude(rest status.Remainder, format string, args ...any) {
	e.outcome.Remaining = append(e.outcome.Remaining, rest.List()...)
	e.outcome.Summary = strings.TrimSpace(e.outcome.Summary + " " + fmt.Sprintf(format, args...))
}

// inLoop returns a function that has the loop check a condition. After Close the condition counts as false.
func (c *Controller) inLoop(condition func() bool) func() bool {
	return func() (holds bool) {
		_ = c.call(func() error { holds = condition(); return nil })
		return holds
	}
}

// isStale reports whether the server that a command names is stale. It runs in the loop.
func (g *group) isStale(command servers.Command) bool {
	for _, s := range g.services {
		if command.Names(s.Name, s.Servers[command.Target].Name) && g.state.Status(s.Index, command.Target).State == servers.Stale {
			return true
		}
	}
	return false
}

func (c *Controller) findService(name string) (*group, int, error) {
	for _, s := range c.services {
		if s.Name == name {
			return s.group, s.Index, nil
		}
	}
	return nil, 0, fmt.Errorf("service %q: %w", name, ErrUnknown)
}

// findServer returns the group of the server that a command names, and the server's index in it.
func (c *Controller) findServer(command servers.Command) (found *group, server int, err error) {
	for _, s := range c.services {
		for i, each := range s.Servers {
			if command.Names(s.Name, each.Name) {
				if found != nil && (found != s.group || server != i) {
					return nil, 0, fmt.Errorf("server %q: %w; use SERVICE/%[1]s", command.Name, errAmbiguous)
				}
				found, server = s.group, i
			}
		}
	}
	if found == nil {
		return nil, 0, fmt.Errorf("server %q: %w", command.Name, ErrUnknown)
	}
	return found, server, nil
}
